//! `breccia`: serve a node, ask it, fill it, measure it. And the toolkit: a [`Program`] is the same command with
//! services of your own, whose functions run beside their rows.

mod args;
mod exit;
mod program;

mod commands;
mod serve;

mod client;
mod once;

mod exported;
mod field;
mod payload;
mod units;

mod output;
mod progress;
mod table_view;

pub mod testing;

use std::process::ExitCode;

/// The Rust client, for programs that call services.
pub use breccia_client;
pub use breccia_toolkit::{
    Alone, CalledBy, Cluster, Combine, Down, Index, Later, Merged, Partition, PartitionError,
    Plain, Replies, Result, Rows, Service, Snapshot, StartsWith, Status, Tables, Transaction,
    Version, Versioned, View, caller, instant, monoids,
};
pub use program::Program;
pub use serve::sample::Sample;

/// For Rust and for RocksDB's C++ alike: under mixed load it keeps memory nearer to what is
/// in use than the system's allocator does, so that the memory budget holds.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's settings. What is free goes back to the system within a second, by threads of
/// jemalloc's own: else only threads that allocate give back, and an idle node keeps what it had
/// under load. No huge pages: one that is half in use is resident as a whole, which took a node
/// 40 % beyond its memory budget, and made nothing faster.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 53] = b"thp:never,dirty_decay_ms:1000,background_thread:true\0";

/// Does what the command line says.
#[must_use]
pub fn main() -> ExitCode {
    Program::new().run()
}

/// Includes what `breccia-build` has made of a package, such as `breccia::include_proto!("shop.v1")`.
#[macro_export]
macro_rules! include_proto {
    ($package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
    };
}
