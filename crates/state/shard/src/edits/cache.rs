//! Keeps recently decoded programs, because a prepared statement sends the same ones every time.

use std::cell::RefCell;
use std::sync::Arc;

use breccia_types::wire::DecodeError;
use bytes::Bytes;

use super::Programs;

const ENTRIES_MAX: usize = 16;
const ENCODED_BYTES_MAX: usize = 256;

struct Entry {
    encoded: Bytes,
    programs: Arc<Programs>,
}

thread_local! {
    static RECENT: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
}

/// The result depends only on the bytes, so replicas agree whatever their caches hold.
pub(super) fn decoded(encoded: &Bytes) -> Result<Arc<Programs>, DecodeError> {
    if encoded.len() > ENCODED_BYTES_MAX {
        return Programs::decode(encoded).map(Arc::new);
    }
    RECENT.with_borrow_mut(|recent| {
        if let Some(entry) = recent.iter().find(|entry| entry.encoded == *encoded) {
            return Ok(Arc::clone(&entry.programs));
        }
        // A slice would keep its whole log entry in memory.
        let encoded = Bytes::copy_from_slice(encoded);
        let programs = Arc::new(Programs::decode(&encoded)?);
        recent.truncate(ENTRIES_MAX - 1);
        recent.insert(0, Entry { encoded, programs: Arc::clone(&programs) });
        Ok(programs)
    })
}
