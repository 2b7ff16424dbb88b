//! The methods of [`Node`](crate::Node) for backups, recoveries, splits and inspections.
//!
//! They check permissions, and delegate to the types of `backup`, `cut`, `recovery`, `split` and
//! `inspect`. Those types do not know the node: `wiring.rs` gives each the parts that it needs.

mod audit;
mod backup_sources;
mod backups;
mod recovery;
mod requests;
mod splits;
mod tables;
mod wiring;
