//! The PostgreSQL protocol: connections, prepared statements, portals and settings.
//!
//! A [`Front`] serves byte streams, and reaches its node through a [`Backend`]. Statements are
//! parsed and analyzed by `breccia-postgres-dialect`. [`Standalone`] runs the statements of other
//! protocols in the same way.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod backend;
mod front;
pub mod limits;
mod objects;
mod standalone;

mod request;
mod response;
mod scram;
mod socket;
mod startup;

mod connection;
mod copy;
mod execution;
mod parameters;
mod plans;
mod portal;
mod prepared;
mod sequences;
mod session;
mod settings;
mod transaction;

mod cancel;
mod interrupts;
mod memory;
mod metrics;
mod statistics;
mod workers;

pub use backend::{
    Backend, CatalogFuture, Change, Database, Derivation, Login, Proved, QueryEvent, QueryMode,
    QueryOptions, Results, StatementRecord, Stream, WriteRequest,
};
pub use cancel::CancelKey;
pub use front::{Front, TOO_MANY_CONNECTIONS};
pub use metrics::Metrics;
pub use objects::Objects;
pub use standalone::{Argument, Call, CallResult, QueryCall, QueryResult, Standalone};
