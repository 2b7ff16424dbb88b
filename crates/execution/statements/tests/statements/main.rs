//! Statements on real nodes.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

mod abandoned;
mod answers;
mod blocks;
mod bounds;
mod cluster;
mod columns;
mod conflicts;
mod ddl;
mod explain;
mod extensions;
mod interactions;
mod isolation;
mod joins;
mod large;
mod loads;
mod locking_queries;
mod locks;
mod migrations;
mod overlay;
mod own;
mod reader;
mod reads;
mod references;
mod renames;
mod scripts;
mod seeded;
mod shard_keys;
mod small;
mod transactions;
mod writes;
