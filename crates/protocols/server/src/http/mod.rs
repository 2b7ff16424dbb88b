//! gRPC and REST on one port, with health, reflection and metrics.
//!
//! Both protocols convert their requests to the same commands and scans, so an operation means the
//! same in each. [`crate::status`] maps errors to their status codes.

pub mod limits;
mod server;

mod access;
mod activity;
mod admission;
mod app;
mod connection;
mod cors;
mod deadline;
mod listener;
mod response;
mod starting;

mod admin;
mod backups;
mod changes;
mod clients;
mod command;
mod consistency;
mod importer;
mod indexes;
mod maintenance;
#[cfg(feature = "sql")]
mod parameters;
#[cfg(feature = "sql")]
mod passes;
mod reduction;
mod scanner;
mod service_admin;
mod services;
mod splits;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod statements;
mod statistics;
mod table_schema;
mod trace;
mod transactions;
mod versions;

mod console;
mod grpc;
mod metrics;
mod middleware;
mod rest;

pub use backups::backup_list;
pub use cors::{Origin, OriginError};
pub use rest::openapi_document;
pub use server::{Config, Server};
pub use starting::{answer_while_starting, answer_while_starting_with_cors};
