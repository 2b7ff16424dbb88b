//! gRPC and REST on one port, with health, reflection and metrics.
//!
//! Both protocols turn their requests into the same commands and scans, so that a verb
//! means the same in each. What they answer if something goes wrong is in
//! [`crate::status`].

pub mod limits;
mod server;

mod access;
mod admission;
mod app;
mod connection;
mod deadline;
mod listener;
mod response;

mod admin;
mod command;
mod consistency;
mod importer;
mod reduction;
mod scanner;
mod services;
#[cfg(feature = "sql")]
mod sql;
mod versions;

mod grpc;
mod metrics;
mod rest;

pub use server::{Config, Server};
