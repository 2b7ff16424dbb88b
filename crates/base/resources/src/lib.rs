//! Shares the memory and the file descriptors of a process among its clients, so that no client can
//! take what the others, or the storage engine, need. Also observes the process's usage of those
//! resources, and its background tasks, and replaces small files atomically.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod atomic_file;
pub mod budget;
pub mod descriptors;
pub mod memory;
pub mod read_window;
pub mod tasks;
pub mod usage;
