//! Tests of the protocol, through in-memory connections to a mock node.

#![cfg(test)]

mod client;
mod node;

mod fuzz;
mod interruptions;
mod plans;
mod resources;
mod startup;
mod tables;
mod transactions;
mod transcript;
mod writes;
