//! Runs modules within their limits.
//!
//! A module can access only what `host` offers: the rows that its call may touch, and the timestamp
//! of the call. Its inputs are placed in memory that it allocates with `breccia_alloc`, and that it
//! owns afterward.

mod abi;
mod call;
mod engine;
mod host;
mod instance;
mod module;
mod reducer;

pub use abi::Batch;
pub use call::{Call, Change, Shard, Visit, Written};
pub use module::Module;
pub use reducer::Reducer;

/// The export that the host calls to allocate memory in a function.
const ALLOC: &str = "breccia_alloc";
/// The export of a function's memory.
const MEMORY: &str = "memory";

#[cfg(test)]
mod tests;
