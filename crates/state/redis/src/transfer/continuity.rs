//! Detects the collections that lose their earlier parts during an import.

use std::collections::HashMap;
use std::hash::BuildHasher;

use breccia_types::Timestamp;
use parking_lot::Mutex;

use crate::reply::Reply;

/// The number of collections after which an import forgets those that it has begun.
const COLLECTIONS_MAX: usize = 1 << 16;

const DISTURBED: &str = "ERR another client changed or deleted this collection during the import, \
    so its earlier parts are lost: stop the clients that write to it, and import it again";

/// The collections of which one import has stored parts.
#[derive(Debug, Default)]
pub struct Continuity {
    /// By the hash value of the key.
    begun: Mutex<HashMap<u64, Begun>>,
}

#[derive(Debug)]
struct Begun {
    version: Timestamp,
    /// When the last of the stored members expires.
    end_micros: i64,
}

impl Continuity {
    /// Records the reply to an [`import_command`](super::import_command). Returns `OK` for a stored
    /// part, or an error if the part did not find the unexpired members of earlier ones. Any other
    /// reply is returned unchanged.
    pub fn check(&self, key: &[u8], version: Timestamp, reply: Reply) -> Reply {
        let Reply::Array(numbers) = &reply else {
            if matches!(reply, Reply::Text(_)) {
                self.forget(key);
            }
            return reply;
        };
        let &[Reply::Integer(found), Reply::Integer(now), Reply::Integer(end)] = numbers.as_slice()
        else {
            return reply;
        };
        let mut begun = self.begun.lock();
        let digest = begun.hasher().hash_one(key);
        let earlier = begun.remove(&digest).filter(|earlier| earlier.version == version);
        let earlier_end = earlier.map_or(i64::MIN, |earlier| earlier.end_micros);
        if begun.len() >= COLLECTIONS_MAX {
            begun.clear();
        }
        begun.insert(digest, Begun { version, end_micros: end.max(earlier_end) });
        if found == 0 && earlier_end > now {
            return Reply::Error(DISTURBED.to_owned());
        }
        Reply::Text("OK".into())
    }

    /// Records that the import itself replaces or deletes a key.
    pub fn forget(&self, key: &[u8]) {
        let mut begun = self.begun.lock();
        let digest = begun.hasher().hash_one(key);
        begun.remove(&digest);
    }
}
