//! gRPC, REST and the Redis protocol as their clients see them: a real node behind a real socket.

#![allow(clippy::expect_used, clippy::indexing_slicing, clippy::panic)]

mod access;
mod cluster;
mod connections;
mod console;
#[cfg(feature = "sql")]
mod copy;
#[cfg(feature = "functions")]
mod functions;
mod grpc;
mod import;
#[cfg(feature = "sql")]
mod indexed_writes;
mod indexes;
mod maintenance;
mod manual;
mod members;
mod multiplex;
mod openapi;
#[cfg(feature = "sql")]
mod postgres;
mod readiness;
mod resp;
mod resp_cluster;
mod rest;
mod scan;
mod service_admin;
#[cfg(feature = "sql")]
mod snapshots;
#[cfg(feature = "sql")]
mod sql;
mod standard;
#[cfg(feature = "sql")]
mod statements;
mod statistics;
mod support;
mod tls;
mod transactions;
mod web;
