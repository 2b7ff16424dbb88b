//! The methods of [`Node`](crate::Node) for the features that have their own types.
//!
//! They delegate to `backup`, `cut`, `feeds`, `inspect`, `recovery`, `replace` and `split`. Those
//! types do not know the node: `wiring.rs` gives each the parts that it needs. Permissions are
//! checked here, either before the delegation or through `catalog.rs`.

mod audit;
mod backup_sources;
mod backups;
mod catalog;
mod load;
pub(crate) mod maintenance;
mod passes;
mod recovery;
mod requests;
mod splits;
mod tables;
mod wiring;
