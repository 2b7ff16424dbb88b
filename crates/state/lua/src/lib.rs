//! Runs Redis's Lua scripts deterministically, with limits on fuel and memory.
//!
//! Every replica runs the same script and must get the same result, including the point at which a
//! limit stops the script. Each call therefore gets a fresh interpreter, whose objects are numbered
//! in allocation order, and nothing that a script can observe depends on a clock, an address or
//! the cache. A change to a cost or to a library function changes the results of logged calls, so
//! it needs a new [`Dialect`].

mod dialect;
mod limits;

mod compiler;
mod complexity;
mod digest;
mod folding;
mod script;

mod run;

mod concatenation;
mod corrections;
mod frozen;
mod hashing;
mod hook;
mod meter;
mod receivers;

mod arithmetic;
mod frame;
mod number;
mod strings;
mod tables;

mod globals;
mod library;

mod from_resp;
mod to_resp;

pub use dialect::Dialect;
pub use digest::Digest;
pub use limits::{FUEL_MAX, MEMORY_BYTES_MAX, SOURCE_BYTES_MAX};
pub use run::{Aborted, Call, Finished, Host, Stopped, run};
pub use script::{CompileError, Script};
