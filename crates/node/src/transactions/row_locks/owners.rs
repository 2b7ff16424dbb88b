//! Lists the transactions of this node that lock rows, and those that each of them waits for.

use std::collections::HashMap;

use breccia_types::Timestamp;
use breccia_types::lock::{Lock, LockKey, LockKind, LockMode};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::storage::row_locks::Owner;

#[derive(Default)]
pub(crate) struct Owners(Mutex<HashMap<u64, Entry>>);

struct Entry {
    own: Lock,
    wait: Option<Wait>,
}

struct Wait {
    token: u64,
    since: Timestamp,
    blockers: Vec<u64>,
    deadlocked: CancellationToken,
}

/// Shows an owner as waiting until it is dropped.
pub(super) struct Waiting<'a> {
    owners: &'a Owners,
    id: u64,
    pub(super) deadlocked: CancellationToken,
}

impl Owners {
    /// Adds an owner. It must be listed before any leader knows it, or it would lose its locks.
    pub(super) fn add(&self, Owner { node, id }: Owner, process_id: i32, since: Timestamp) {
        // The search for deadlocks must distinguish the calls that have no connection.
        let process_id = if process_id == 0 { rand::random_range(i32::MIN..0) } else { process_id };
        let key = key_of(id);
        let mode = LockMode::Exclusive;
        let own = Lock { token: id, node, process_id, key, mode, since, is_granted: true };
        self.0.lock().insert(id, Entry { own, wait: None });
    }

    pub(super) fn remove(&self, owner: Owner) {
        self.0.lock().remove(&owner.id);
    }

    pub(super) fn wait(&self, owner: Owner, blockers: Vec<u64>, since: Timestamp) -> Waiting<'_> {
        let deadlocked = CancellationToken::new();
        let wait = Wait { token: rand::random(), since, blockers, deadlocked: deadlocked.clone() };
        self.0.lock().entry(owner.id).and_modify(|entry| entry.wait = Some(wait));
        Waiting { owners: self, id: owner.id, deadlocked }
    }

    pub(crate) fn locks(&self) -> Vec<Lock> {
        let mut locks = Vec::new();
        for Entry { own, wait } in self.0.lock().values() {
            locks.push(*own);
            if let Some(Wait { token, since, blockers, .. }) = wait {
                let token = *token;
                let since = *since;
                let mode = LockMode::Shared;
                let request = Lock { token, since, mode, is_granted: false, ..*own };
                locks.extend(blockers.iter().map(|id| Lock { key: key_of(*id), ..request }));
            }
        }
        locks
    }

    pub(crate) fn report_deadlock(&self, token: u64) {
        let entries = self.0.lock();
        let waits = entries.values().filter_map(|entry| entry.wait.as_ref());
        waits.filter(|wait| wait.token == token).for_each(|wait| wait.deadlocked.cancel());
    }
}

impl Waiting<'_> {
    pub(super) fn set_blockers(&self, blockers: Vec<u64>) {
        if let Some(Entry { wait: Some(wait), .. }) = self.owners.0.lock().get_mut(&self.id) {
            wait.blockers = blockers;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.owners.0.lock().entry(self.id).and_modify(|entry| entry.wait = None);
    }
}

const fn key_of(bits: u64) -> LockKey {
    LockKey { bits, kind: LockKind::Transaction }
}
