//! The cursors of SCAN.
//!
//! Redis's cursors are numbers, but a scan in key order resumes at a key. Each cursor is therefore
//! stored here as a random number and the last key of its page. An entry is kept after use, because
//! a client may request a page again. The least recently used entries are evicted when there are
//! too many.
//!
//! An unknown cursor (evicted, or from before a restart) results in an error. Redis accepts any
//! number as a cursor, but neither alternative is safe here: reporting the end would make the
//! client believe that it saw every key, and restarting could make it loop forever.

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;

/// Some clients read a cursor as a floating-point number, which is exact up to here.
const CURSOR_END: u64 = 1 << 53;

/// Remembers where scans go on.
#[derive(Debug)]
pub(crate) struct Cursors {
    most: usize,
    /// The key after which each goes on.
    known: Mutex<LruCache<u64, Bytes>>,
}

impl Cursors {
    pub(crate) fn new(most: usize) -> Self {
        // A bounded cache would allocate all its memory at once.
        Self { most, known: Mutex::new(LruCache::unbounded()) }
    }

    /// A cursor that goes on after a key. Never 0.
    pub(crate) fn give_out(&self, after: Bytes) -> u64 {
        let mut known = self.known.lock();
        if known.len() >= self.most {
            known.pop_lru();
        }
        loop {
            let cursor = rand::random_range(1..CURSOR_END);
            if !known.contains(&cursor) {
                known.put(cursor, after);
                return cursor;
            }
        }
    }

    /// The key after which a cursor goes on; `None` if it is not known.
    pub(crate) fn look_up(&self, cursor: u64) -> Option<Bytes> {
        self.known.lock().get(&cursor).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_cursor_is_forgotten_first() {
        let cursors = Cursors::new(2);
        let a = cursors.give_out(Bytes::from_static(b"a"));
        let b = cursors.give_out(Bytes::from_static(b"b"));
        assert_eq!(cursors.look_up(a).as_deref(), Some(&b"a"[..]));
        let c = cursors.give_out(Bytes::from_static(b"c"));
        assert_eq!(cursors.look_up(b), None);
        assert_eq!(cursors.look_up(a).as_deref(), Some(&b"a"[..]));
        assert_eq!(cursors.look_up(c).as_deref(), Some(&b"c"[..]));
        assert_eq!(cursors.look_up(0), None);
    }

    #[test]
    fn a_cursor_that_went_through_a_floating_point_number_is_still_known() {
        let cursors = Cursors::new(100);
        for _ in 0..100 {
            let cursor = cursors.give_out(Bytes::from_static(b"a"));
            let text = (cursor as f64).to_string();
            assert!(cursors.look_up(text.parse().expect("an integer")).is_some(), "{cursor}");
        }
    }
}
