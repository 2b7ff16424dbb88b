//! Stops a runaway recursion before it overflows the stack inside RocksDB or the allocator.
//!
//! A recursion reaches the end of the stack in its deepest callee. If that callee held one of the
//! node's locks, the thread could not be suspended, so the way into such code checks the stack
//! first.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use super::crash::{self, Cause};
use crate::limits::STACK_BYTES;

/// The stack that the storage engine, or the allocator, may need.
const RESERVE_BYTES: usize = 512 << 10;
/// The size of a thread's stack: the function's part, and a reserve for each of those two.
pub(super) const ALLOCATED_BYTES: usize = STACK_BYTES + 2 * RESERVE_BYTES;

thread_local! {
    /// The address at which the allocator's reserve starts, or 0 if the thread runs no user code.
    static FLOOR: Cell<usize> = const { Cell::new(0) };
}

/// Records the extent of a new thread's stack.
pub(super) fn mark_top() {
    FLOOR.set(position().saturating_sub(STACK_BYTES + RESERVE_BYTES));
}

#[inline]
fn position() -> usize {
    let local = 0_u8;
    (&raw const local).addr()
}

/// Whether an address is within `reach` of the floor. A library can move a function to a stack of
/// its own, which may lie anywhere, so a lower address does not imply an overflow.
#[inline]
fn is_near_floor(address: usize, reach: usize) -> bool {
    address.abs_diff(FLOOR.get()) < reach
}

/// Whether an invalid access to this address is an overflow of the current thread's stack.
pub(super) fn is_overflow(address: usize) -> bool {
    is_near_floor(address, 2 * RESERVE_BYTES)
}

/// Unwinds a function that has used up its stack, which fails its call as any panic does.
pub(crate) fn check_stack() {
    assert!(
        !is_near_floor(position(), RESERVE_BYTES) || std::thread::panicking(),
        "stack overflow: the function has used more than {} MiB",
        STACK_BYTES >> 20
    );
}

/// An allocator that a service's function cannot enter with too little stack.
#[doc(hidden)]
#[derive(Debug)]
pub struct StackChecked<A>(pub A);

#[inline]
fn check_reserve() {
    if FLOOR.get().wrapping_sub(position()) < RESERVE_BYTES {
        // An allocator must not unwind.
        crash::suspend(Cause::StackOverflow);
    }
}

// SAFETY: Every method passes its arguments and its caller's obligations on to `A`. The check
// neither allocates nor unwinds.
unsafe impl<A: GlobalAlloc> GlobalAlloc for StackChecked<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        check_reserve();
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        check_reserve();
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        check_reserve();
        unsafe { self.0.realloc(block, layout, bytes) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        check_reserve();
        unsafe { self.0.dealloc(block, layout) }
    }
}
