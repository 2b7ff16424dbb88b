//! A library for writing Breccia functions in Rust.
//!
//! A function is a WebAssembly module that runs on the nodes that store a table's rows. Each
//! function is a crate of type `cdylib`, in which a macro turns an ordinary Rust function into the
//! entry point:
//!
//! ```
//! use breccia_guest::{get, put, write_function, Call};
//!
//! /// Counts the calls on a key, and returns how many there were.
//! fn visits(call: &Call) -> Result<Vec<u8>, String> {
//!     let before = match get(call.key()) {
//!         None => 0,
//!         Some(text) => String::from_utf8_lossy(&text).parse::<u64>().map_err(|e| e.to_string())?,
//!     };
//!     let now = (before + 1).to_string().into_bytes();
//!     put(call.key(), &now);
//!     Ok(now)
//! }
//!
//! write_function!(visits);
//!
//! // In a native build, the function uses a thread-local table, so it can be tested:
//! use breccia_guest::testing;
//! assert_eq!(visits(&testing::call(["alice"], [""; 0])), Ok(b"1".to_vec()));
//! assert_eq!(visits(&testing::call(["alice"], [""; 0])), Ok(b"2".to_vec()));
//! assert_eq!(testing::row("alice"), Some(b"2".to_vec()));
//! ```
//!
//! To build and deploy the function, run:
//!
//! ```text
//! cargo build --release --target wasm32-unknown-unknown
//! breccia fn deploy visits target/wasm32-unknown-unknown/release/visits.wasm
//! ```
//!
//! If a function returns an error or panics, the caller receives the message, and all writes of the
//! call are discarded.
//!
//! A write function runs on every replica of a shard, so it must be deterministic: its result may
//! depend only on the rows, the call and [`now`]. In particular, the iteration order of a `HashMap`
//! can differ between replicas unless its hasher is deterministic.
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.

mod host;
mod reduce;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;
mod wire;

pub use host::{delete, get, log, merge, now, put, scan};
pub use reduce::Reduce;
pub use wire::{Call, Row};

#[doc(hidden)]
pub mod entry;

/// Defines the entry point of a read function, given a `fn(&Call) -> Result<Vec<u8>, String>`. A
/// crate can define only one function.
#[macro_export]
macro_rules! read_function {
    ($function:path) => {
        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        extern "C" fn breccia_read(at: u32, length: u32) -> u64 {
            $crate::entry::call($function, at, length)
        }
    };
}

/// Defines the entry point of a write function, given a `fn(&Call) -> Result<Vec<u8>, String>`. A
/// crate can define only one function.
#[macro_export]
macro_rules! write_function {
    ($function:path) => {
        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        extern "C" fn breccia_write(at: u32, length: u32) -> u64 {
            $crate::entry::call($function, at, length)
        }
    };
}

/// Defines the entry points of a reduce function, given a type that implements [`Reduce`]. A crate
/// can define only one function.
#[macro_export]
macro_rules! reduce_function {
    ($reduce:ty) => {
        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        extern "C" fn breccia_step(
            state: u32,
            state_length: u32,
            rows: u32,
            rows_length: u32,
            arg: u32,
            arg_length: u32,
        ) -> u64 {
            let (state, rows) = ((state, state_length), (rows, rows_length));
            $crate::entry::step::<$reduce>(state, rows, (arg, arg_length))
        }

        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        extern "C" fn breccia_combine(
            left: u32,
            left_length: u32,
            right: u32,
            right_length: u32,
        ) -> u64 {
            $crate::entry::combine::<$reduce>((left, left_length), (right, right_length))
        }

        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        extern "C" fn breccia_present(state: u32, state_length: u32) -> u64 {
            $crate::entry::present::<$reduce>((state, state_length))
        }
    };
}
