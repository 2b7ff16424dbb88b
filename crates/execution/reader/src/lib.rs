//! Reads the rows of small SQL statements, with the permissions and the transaction of their client.
//!
//! The row executor describes each read by a condition on one table. [`open`] returns the `reader`
//! of one execution, which finds each read's `route`, and turns it into a selection for the shards
//! (`plan`). What depends only on the statement is `prepared` once. The reader reports few errors:
//! in any rare situation, it leaves the statement to the analytical engine.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod reader;

mod conditions;
mod plan;
mod prepared;
mod route;

mod errors;
pub mod overlay;

pub use breccia_lookup::Skipper;
pub use errors::{error_of, lock_timeout};
pub use reader::{Options, open};
pub use route::only_key;
