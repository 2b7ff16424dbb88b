//! The `breccia` command, which runs nodes and is their command-line client, and the toolkit for
//! your own services. A [`Program`] is the same command with your services added, whose functions
//! run on the nodes that store their rows.
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.

mod args;
mod help;
mod program;

mod commands;
mod once;
mod serve;

pub mod testing;

pub mod key {
    //! The traits of table keys, for code that is generic over the type of a key.

    pub use breccia_toolkit::{AsFirst, AsKey, AsPart, AsPrefix, First, Key, Part};
}

use std::process::ExitCode;

/// The Rust client, for programs that call services.
pub use breccia_client;
pub use breccia_toolkit::{
    Alone, AloneClient, AloneMocks, AnyService, CalledBy, Cluster, Combine, Down, Effect,
    EffectPolicy, Index, JoinedSends, Later, Merged, Outgoing, Partition, PartitionError, Plain,
    Replies, Result, Rows, Sent, Service, Snapshot, StartsWith, Status, StepResult, StepResults,
    Tables, Timer, Trace, Transaction, Version, Versioned, View, caller, instant, monoids, trace,
};
pub use program::Program;
pub use serve::sample::Sample;

/// The allocator for both Rust and RocksDB's C++. Under mixed load, jemalloc keeps resident memory
/// closer to the memory in use than the system allocator does, so that the memory budget holds.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: breccia_toolkit::StackChecked<tikv_jemallocator::Jemalloc> =
    breccia_toolkit::StackChecked(tikv_jemallocator::Jemalloc);

/// The jemalloc settings. Background threads return free memory to the system within a second.
/// Without them only allocating threads return memory, so an idle node would keep what it used
/// under load. Huge pages are disabled because a half-used one is fully resident: they put a node
/// 40 % over its memory budget and made nothing faster.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 53] = b"thp:never,dirty_decay_ms:1000,background_thread:true\0";

/// Runs the `breccia` command with the arguments of this process, and returns its exit code.
pub fn main() -> ExitCode {
    Program::new().run()
}

/// Includes the code that `breccia-build` generated for a protobuf package, as in
/// `breccia::include_proto!("shop.v1")`.
#[macro_export]
macro_rules! include_proto {
    ($package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
    };
}
