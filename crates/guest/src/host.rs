//! The host functions that a function can call.

use crate::Row;

#[cfg(target_arch = "wasm32")]
use self::wasm as host;
#[cfg(not(target_arch = "wasm32"))]
use crate::testing as host;

/// Returns the value of the row with this key, or `None` if the row does not exist. The key must be
/// in the same slot as the call's keys.
#[must_use]
pub fn get(key: &[u8]) -> Option<Vec<u8>> {
    host::get(key)
}

/// Returns rows whose keys start with `prefix` and are greater than `after`, in key order. Pass an
/// empty `after` to start at the first row.
///
/// The result has at most `limit` rows, and fewer if the rows are large, but at least one if any
/// row matches. The prefix must contain the whole partition key, as defined by the table's
/// partition rule.
///
/// To visit all rows, call `scan` again with the last key:
///
/// ```
/// # use breccia_guest::{scan, testing};
/// # for key in ["a/1", "a/2", "a/3"] { testing::set_row(key, "value"); }
/// let (mut count, mut after) = (0, Vec::new());
/// loop {
///     let rows = scan(b"a/", &after, 2);
///     let Some(last) = rows.last() else { break };
///     after = last.key.clone();
///     count += rows.len();
/// }
/// assert_eq!(count, 3);
/// ```
#[must_use]
pub fn scan(prefix: &[u8], after: &[u8], limit: u32) -> Vec<Row> {
    host::scan(prefix, after, limit)
}

/// Writes a row. Available only to write functions.
pub fn put(key: &[u8], value: &[u8]) {
    host::put(key, value);
}

/// Deletes a row. Available only to write functions.
pub fn delete(key: &[u8]) {
    host::delete(key);
}

/// Merges an operand, in its text form, into a row of a monoid table. Available only to write
/// functions. The same call cannot read the row afterward.
pub fn merge(key: &[u8], operand: &[u8]) {
    host::merge(key, operand);
}

/// Returns the timestamp of the call, in microseconds since 1970. In a write function, it is the
/// same on every replica.
#[must_use]
pub fn now() -> i64 {
    host::now()
}

/// Writes a line to the node's log, at level `debug`.
pub fn log(line: &str) {
    host::log(line);
}

#[cfg(target_arch = "wasm32")]
pub(crate) mod wasm {
    //! The host functions that a WebAssembly module imports.

    use crate::{wire, Row};

    mod imports {
        #[link(wasm_import_module = "breccia")]
        extern "C" {
            pub(super) fn get(at: *const u8, length: usize) -> u64;
            pub(super) fn scan(
                prefix: *const u8,
                prefix_length: usize,
                after: *const u8,
                after_length: usize,
                limit: u32,
            ) -> u64;
            pub(super) fn put(at: *const u8, length: usize, value: *const u8, value_length: usize);
            pub(super) fn delete(at: *const u8, length: usize);
            pub(super) fn merge(at: *const u8, length: usize, by: *const u8, by_length: usize);
            pub(super) fn now() -> i64;
            pub(super) fn fail(at: *const u8, length: usize);
            pub(super) fn log(at: *const u8, length: usize);
        }
    }

    // SAFETY, for all calls below: the host reads only the bytes given by a pointer and a length,
    // which outlive the call, and writes only to memory that it got from `breccia_alloc`.

    pub(crate) fn get(key: &[u8]) -> Option<Vec<u8>> {
        let found = unsafe { imports::get(key.as_ptr(), key.len()) };
        (found != u64::MAX).then(|| crate::entry::taken(found))
    }

    pub(crate) fn scan(prefix: &[u8], after: &[u8], limit: u32) -> Vec<Row> {
        let (prefix, after) = ((prefix.as_ptr(), prefix.len()), (after.as_ptr(), after.len()));
        let found = unsafe { imports::scan(prefix.0, prefix.1, after.0, after.1, limit) };
        let mut rows = Vec::new();
        let read = wire::rows(&crate::entry::taken(found), |key, value| {
            rows.push(Row { key: key.to_vec(), value: value.to_vec() });
        });
        if read.is_none() {
            fail("cannot decode the rows of a scan");
        }
        rows
    }

    pub(crate) fn put(key: &[u8], value: &[u8]) {
        unsafe { imports::put(key.as_ptr(), key.len(), value.as_ptr(), value.len()) }
    }

    pub(crate) fn delete(key: &[u8]) {
        unsafe { imports::delete(key.as_ptr(), key.len()) }
    }

    pub(crate) fn merge(key: &[u8], operand: &[u8]) {
        unsafe { imports::merge(key.as_ptr(), key.len(), operand.as_ptr(), operand.len()) }
    }

    pub(crate) fn now() -> i64 {
        unsafe { imports::now() }
    }

    pub(crate) fn log(line: &str) {
        unsafe { imports::log(line.as_ptr(), line.len()) }
    }

    /// Aborts the call with an error message.
    pub(crate) fn fail(message: &str) -> ! {
        unsafe { imports::fail(message.as_ptr(), message.len()) }
        core::arch::wasm32::unreachable()
    }
}
