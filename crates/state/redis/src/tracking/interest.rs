//! The keys of one database that the clients of a node have cached, and when those keys expire.

use std::collections::{BTreeSet, HashMap};
use std::sync::Weak;

use breccia_types::Timestamp;
use breccia_types::redis::Database;
use bytes::Bytes;

use super::inbox::Invalidation;
use crate::connection::clients::Client;
use crate::limits::TRACKED_BYTES_MAX;

/// The memory that a key takes in either table apart from its content, in bytes.
const KEY_BYTES: usize = 128;

/// A tracking client.
#[derive(Debug, Clone)]
pub(crate) struct Listener {
    pub(crate) owner: Weak<Client>,
    /// The id and the connection of the client that receives the invalidations instead.
    pub(crate) redirect: Option<(u64, Weak<Client>)>,
    /// Empty unless the client is in broadcast mode.
    pub(crate) prefixes: Vec<Bytes>,
}

impl Listener {
    pub(crate) fn send(&self, invalidation: Invalidation) {
        let (client, invalidation) = match &self.redirect {
            None => (self.owner.upgrade(), invalidation),
            Some((id, target)) => match target.upgrade() {
                None => (self.owner.upgrade(), Invalidation::BrokenRedirect(*id)),
                target => (target, invalidation),
            },
        };
        if let Some(client) = client {
            client.invalidations.push(invalidation);
        }
    }
}

/// The tracking clients of a database, and their keys.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    pub(super) database: Database,
    pub(super) listeners: HashMap<u64, Listener>,
    /// The listeners that have read each key since it last changed.
    readers: HashMap<Bytes, Vec<u64>>,
    /// The times at which keys change without a write, because they or their fields expire.
    deadlines: HashMap<Bytes, Timestamp>,
    by_deadline: BTreeSet<(Timestamp, Bytes)>,
    bytes: usize,
    /// The number of times that all keys were forgotten.
    pub(super) flushes: u64,
}

impl Interest {
    pub(super) fn new(database: Database) -> Self {
        Self { database, ..Self::default() }
    }

    /// The prefixes of all clients in broadcast mode.
    pub(super) fn prefixes(&self) -> BTreeSet<Bytes> {
        self.listeners.values().flat_map(|listener| listener.prefixes.clone()).collect()
    }

    /// Records that a listener is about to read a key.
    pub(crate) fn add_reader(&mut self, listener: u64, key: &[u8]) {
        self.flush_if_full();
        let readers = self.readers.entry(Bytes::copy_from_slice(key)).or_insert_with(|| {
            self.bytes += key.len() + KEY_BYTES;
            Vec::new()
        });
        if !readers.contains(&listener) {
            self.bytes -= size_of_val(readers.as_slice());
            readers.retain(|other| self.listeners.contains_key(other));
            readers.push(listener);
            self.bytes += size_of_val(readers.as_slice());
        }
    }

    /// Whether a listener will be told of the next change of a key.
    pub(crate) fn has_reader(&self, listener: u64, key: &[u8]) -> bool {
        self.readers.get(key).is_some_and(|readers| readers.contains(&listener))
    }

    /// Invalidates a key at a time, unless that happens earlier anyway.
    pub(crate) fn add_deadline(&mut self, key: &[u8], at: Timestamp) {
        self.flush_if_full();
        let at = self.remove_deadline(key).map_or(at, |earlier| earlier.min(at));
        let key = Bytes::copy_from_slice(key);
        self.bytes += key.len() + KEY_BYTES;
        self.deadlines.insert(key.clone(), at);
        self.by_deadline.insert((at, key));
    }

    fn remove_deadline(&mut self, key: &[u8]) -> Option<Timestamp> {
        let (key, at) = self.deadlines.remove_entry(key)?;
        self.bytes -= key.len() + KEY_BYTES;
        self.by_deadline.remove(&(at, key));
        Some(at)
    }

    /// The keys whose deadlines are not after `now`.
    pub(super) fn due(&self, now: Timestamp) -> impl Iterator<Item = &Bytes> {
        self.by_deadline.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }

    /// Tells the clients about keys that have changed, and forgets those keys.
    pub(super) fn invalidate(&mut self, keys: &BTreeSet<Bytes>) {
        for key in keys {
            self.remove_deadline(key);
            let Some((key, readers)) = self.readers.remove_entry(key) else { continue };
            self.bytes -= key.len() + KEY_BYTES + size_of_val(readers.as_slice());
            for listener in readers.iter().filter_map(|id| self.listeners.get(id)) {
                listener.send(Invalidation::Keys(self.database, vec![key.clone()]));
            }
        }
        for listener in self.listeners.values().filter(|_| !keys.is_empty()) {
            for prefix in &listener.prefixes {
                let matching = keys.range(prefix.clone()..).take_while(|it| it.starts_with(prefix));
                let matching: Vec<_> = matching.map(|key| Bytes::copy_from_slice(key)).collect();
                if !matching.is_empty() {
                    listener.send(Invalidation::Keys(self.database, matching));
                }
            }
        }
    }

    /// Tells the clients that have a prefix to flush.
    pub(super) fn flush_prefix(&self, prefix: &Bytes) {
        let listeners = self.listeners.values().filter(|it| it.prefixes.contains(prefix));
        listeners.for_each(|listener| listener.send(Invalidation::All));
    }

    /// Tells all clients to flush, and forgets all keys.
    pub(super) fn flush(&mut self) {
        self.listeners.values().for_each(|listener| listener.send(Invalidation::All));
        let (listeners, flushes) = (std::mem::take(&mut self.listeners), self.flushes + 1);
        *self = Self { listeners, flushes, ..Self::new(self.database) };
    }

    fn flush_if_full(&mut self) {
        if self.bytes > TRACKED_BYTES_MAX {
            self.flush();
        }
    }
}
