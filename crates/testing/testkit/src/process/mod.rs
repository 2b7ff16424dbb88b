//! Nodes that run as separate processes, and client commands that run against them.

mod cluster;
mod disk;
mod namespace;
mod node;
mod program;
mod resources;
mod running;

pub use rustix::process::Signal;

pub use cluster::{Cluster, shards, start, start_again, wait_until_balanced, wait_until_whole};
pub use disk::SmallDisk;
pub use namespace::Namespace;
pub use node::{Node, breccia, kill_together, run_with, serve};
pub use program::{Said, in_folder, preload, program, run};
pub use resources::{allow_many_files, peak_resident_bytes, reset_peak_resident_bytes};
pub use running::Process;
