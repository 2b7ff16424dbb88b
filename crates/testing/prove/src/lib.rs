//! Tests a cluster of real processes under injected faults.
//!
//! Clients of all protocols work on the same keys while faults are injected into the nodes. Their
//! requests and responses form a [`history`]. The [`checker`] searches for an order of each key's
//! operations that explains all responses. If there is none, the cluster has violated its
//! guarantees.
//!
//! This crate is only for the development of Breccia. See "API stability" in `docs/rust.md`.

pub mod history;

pub mod register;

pub mod checker;

pub mod clients;

pub mod cluster;

pub mod workload;

mod example;

mod bank;

mod wallet;

mod tickets;

mod redis;

mod pipelines;

mod transactions;

mod statements;

pub mod gauges;

pub mod nemesis;

pub mod run;

pub mod report;

pub mod signals;

mod retry;
