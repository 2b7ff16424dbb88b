//! The cursors of SCAN.
//!
//! Redis's cursors are numbers, and those of a scan in key order are keys. So each cursor
//! given out is an entry here: a random number and the last key of its page. Entries stay
//! when they are used, because clients may ask for a page again; the least recently used go
//! first when there are too many.
//!
//! A cursor that is not known (it went, or the node was restarted) is answered with an
//! error. Redis takes any number for a cursor, but here neither alternative is harmless: to
//! say "done" would let a client believe that it saw every key, and to start again would
//! let it turn in circles.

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
        // A bounded one would take all its memory at once.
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
