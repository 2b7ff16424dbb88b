//! The implementation of the entry points that the macros define. Do not use it directly.

#![cfg(target_arch = "wasm32")]

use std::cell::RefCell;
use std::sync::Once;

use crate::host::wasm::fail;
use crate::{wire, Call, Reduce};

/// A region of memory: its address and its length.
type Place = (u32, u32);

thread_local! {
    /// The most recent return value. The host reads it before its next call.
    static RETURNED: RefCell<Vec<u8>> = RefCell::new(Vec::new());
}

/// Allocates memory for the host. The function takes ownership of it when the host passes it back.
#[no_mangle]
extern "C" fn breccia_alloc(length: u32) -> *mut u8 {
    let place = vec![0_u8; length as usize].into_boxed_slice();
    Box::into_raw(place).cast()
}

/// Takes ownership of memory that the host has allocated and filled.
fn owned((at, length): Place) -> Vec<u8> {
    let place = std::ptr::slice_from_raw_parts_mut(at as *mut u8, length as usize);
    // SAFETY: the host passes each allocation from `breccia_alloc` once, with its exact length.
    unsafe { Box::from_raw(place) }.into_vec()
}

/// Like [`owned`], for a pointer and a length packed into one value.
pub(crate) fn taken(packed: u64) -> Vec<u8> {
    owned(((packed >> 32) as u32, packed as u32))
}

fn returned(output: Vec<u8>) -> u64 {
    RETURNED.with(|returned| {
        let mut returned = returned.borrow_mut();
        *returned = output;
        ((returned.as_ptr() as u64) << 32) | returned.len() as u64
    })
}

/// Installs a hook that reports the message of a panic to the caller.
fn tell_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| std::panic::set_hook(Box::new(|panic| fail(&panic.to_string()))));
}

/// Runs a read or write function.
pub fn call(function: fn(&Call) -> Result<Vec<u8>, String>, at: u32, length: u32) -> u64 {
    tell_panics();
    let call = Call::read(&owned((at, length)));
    match function(&call.unwrap_or_else(|| fail("cannot decode the input of the call"))) {
        Ok(reply) => returned(reply),
        Err(message) => fail(&message),
    }
}

fn state<R: Reduce>(place: Place) -> R {
    match owned(place).as_slice() {
        [] => R::default(),
        state => R::read(state),
    }
}

/// Adds rows to a state.
pub fn step<R: Reduce>(place: Place, rows: Place, arg: Place) -> u64 {
    tell_panics();
    let (mut state, rows, arg) = (state::<R>(place), owned(rows), owned(arg));
    let read = wire::rows(&rows, |key, value| {
        if let Err(message) = state.step(key, value, &arg) {
            fail(&message);
        }
    });
    match read {
        Some(()) => returned(state.write()),
        None => fail("cannot decode the rows"),
    }
}

/// Combines two states.
pub fn combine<R: Reduce>(left: Place, right: Place) -> u64 {
    tell_panics();
    let mut both = state::<R>(left);
    both.combine(state::<R>(right));
    returned(both.write())
}

/// Returns the readable form of a state.
pub fn present<R: Reduce>(place: Place) -> u64 {
    tell_panics();
    returned(state::<R>(place).present())
}
