//! Shares the memory and the file descriptors of a process among its clients, so that no client can
//! take what the others, or the storage engine, need.
//!
//! This crate is internal to Breccia: its API can change in any release.

pub mod budget;
pub mod descriptors;
pub mod memory;
pub mod read_window;
