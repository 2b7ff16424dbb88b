//! Request handling: reads, writes, scans, reductions, route methods, functions and tables.

pub(crate) mod advisory;
pub(crate) mod check;
mod columns;
mod disabled;
mod feeds;
mod fences;
pub(crate) mod functions;
pub(crate) mod loads;
pub(crate) mod local;
pub(crate) mod members;
pub(crate) mod memory;
mod multi_get;
pub(crate) mod named;
mod pending;
pub(crate) mod read;
mod records;
pub(crate) mod reduce;
pub(crate) mod route;
mod row_locks;
pub(crate) mod scan;
pub(crate) mod schemas;
pub(crate) mod selections;
mod sequences;
pub(crate) mod snapshots;
pub(crate) mod spills;
mod start;
pub(crate) mod strings;
pub(crate) mod tables;
pub(crate) mod tenures;
pub(crate) mod transactions;
mod unique;
pub(crate) mod workers;
pub(crate) mod write;

pub(crate) use start::{Handle, Options, start};
