//! The claims of this node's connections, and the epoch under which they are valid.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_types::limits::NODE_LOCKS_MAX;
use breccia_types::lock::Lock;
use breccia_types::{NodeId, RequestError, Slot};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Host, LockError, LockHost, rows, watch};
use crate::transactions::TableStep;

/// How long a node may wait for a claim to end before it responds to a probe.
pub(super) const PROBE_WAIT: Duration = Duration::from_secs(1);
/// How long a stopping node tries to end its epoch.
const RESIGN_WITHIN: Duration = Duration::from_secs(1);
const TURNS: usize = 1_024;

/// The advisory locks of one node.
pub(crate) struct Registry {
    state: Mutex<State>,
    /// Held while an epoch is being started.
    starting: tokio::sync::Mutex<()>,
    turns: Box<[tokio::sync::Mutex<()>; TURNS]>,
}

#[derive(Default)]
struct State {
    epoch: Option<Epoch>,
    generation: u16,
    claims: HashMap<u64, Entry>,
    is_watched: bool,
    host: Option<Weak<dyn LockHost>>,
}

/// Ends the epoch when it is dropped, unless the outcome of its commit is known by then. Otherwise
/// that commit could take effect after the connection has released its locks.
pub(crate) struct Fence<'a> {
    registry: &'a Registry,
    epoch: Option<Epoch>,
}

impl Fence<'_> {
    pub(crate) fn on_outcome_known(mut self) {
        self.epoch = None;
    }
}

impl Drop for Fence<'_> {
    fn drop(&mut self) {
        if let Some(epoch) = self.epoch {
            self.registry.lose(epoch);
        }
    }
}

/// A period in which no other node has taken this one for dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch {
    /// The random value of the node's row.
    pub(super) id: u64,
    /// A short name, for the contexts of requests.
    pub(super) generation: NonZeroU16,
    /// The number of banned nodes. A recovery adds some, and may have lost claims.
    pub(super) bans: usize,
}

struct Entry {
    lock: Lock,
    /// Whether the claim is known to be in its queue.
    is_queued: bool,
    ended: CancellationToken,
    deadlocked: CancellationToken,
}

/// A question about a claim, for the node that has made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(super) epoch: u64,
    pub(super) token: u64,
    /// Whether the response may wait for the end of the claim.
    pub(super) waits: bool,
}

/// The response to a [`Probe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClaimState {
    Open,
    Ended,
    /// The claim's epoch is over. Its commits may be under way until the node's row has changed.
    Void,
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            turns: Box::new(std::array::from_fn(|_| tokio::sync::Mutex::default())),
        }
    }
}

impl Registry {
    pub(super) async fn turn(&self, slot: Slot) -> Option<MutexGuard<'_, ()>> {
        Some(self.turns.get(usize::from(slot.get()) % TURNS)?.lock().await)
    }

    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.state.lock().epoch
    }

    /// Returns the present epoch, or starts one, which also ends that of an earlier process.
    pub(super) async fn join_epoch(&self, node: &Host) -> Result<Epoch, RequestError> {
        let _starting = self.starting.lock().await;
        if let Some(epoch) = self.epoch() {
            let is_watched = self.state.lock().is_watched;
            if is_watched || watch::confirm(node, epoch).await? {
                return Ok(epoch);
            }
        }
        node.check_available().await?;
        let id = rand::random();
        let bans = watch::bans(node);
        rows::update(node, rows::epoch_key(node.id()), |_| Ok(Some(rows::epoch_value(id)))).await?;
        let mut state = self.state.lock();
        let generation =
            NonZeroU16::new(state.generation.wrapping_add(1)).unwrap_or(NonZeroU16::MIN);
        state.generation = generation.get();
        Ok(*state.epoch.insert(Epoch { id, generation, bans }))
    }

    /// Forgets an epoch that has ended, and closes the connections that have claims.
    pub(super) fn lose(&self, epoch: Epoch) {
        let mut state = self.state.lock();
        if state.epoch.take_if(|present| *present == epoch).is_none() || state.claims.is_empty() {
            return;
        }
        tracing::warn!(locks = state.claims.len(), "this node has lost its advisory locks");
        let Some(host) = state.host.as_ref().and_then(Weak::upgrade) else { return };
        for entry in state.claims.values() {
            host.evict(entry.lock.process_id);
        }
    }

    /// Ends the epoch of a stopping node, so that others need not wait for its silence.
    pub(crate) async fn resign(&self, node: &Host) {
        let Some(epoch) = self.epoch() else { return };
        let _best_effort = timeout(RESIGN_WITHIN, rows::end_epoch(node, node.id(), epoch.id)).await;
        self.state.lock().epoch = None;
    }

    /// Returns the step with which a connection of this generation proves that it has its locks.
    pub(crate) fn fence(
        &self,
        node: NodeId,
        generation: NonZeroU16,
    ) -> Option<(TableStep, Fence<'_>)> {
        let epoch = self.epoch().filter(|epoch| epoch.generation == generation)?;
        Some((rows::epoch_check(node, epoch.id), Fence { registry: self, epoch: Some(epoch) }))
    }

    /// Adds a claim. Returns the token that is canceled if it is in a deadlock.
    pub(super) fn add(
        &self,
        node: &Host,
        epoch: Epoch,
        lock: Lock,
    ) -> Result<CancellationToken, LockError> {
        let mut state = self.state.lock();
        if state.epoch != Some(epoch) {
            return Err(LockError::Lost);
        }
        if state.claims.len() >= NODE_LOCKS_MAX {
            return Err(LockError::TooMany("the node"));
        }
        let (ended, deadlocked) = (CancellationToken::new(), CancellationToken::new());
        let entry = Entry { lock, is_queued: false, ended, deadlocked: deadlocked.clone() };
        state.claims.insert(lock.token, entry);
        if !std::mem::replace(&mut state.is_watched, true) {
            state.host = Some(Arc::downgrade(node));
            tokio::spawn(watch::run(Arc::clone(node)));
        }
        Ok(deadlocked)
    }

    /// Records that a claim is in its queue.
    pub(super) fn note_queued(&self, lock: Lock) {
        if let Some(entry) = self.state.lock().claims.get_mut(&lock.token) {
            entry.lock = lock;
            entry.is_queued = true;
        }
    }

    pub(super) fn remove(&self, token: u64) {
        if let Some(entry) = self.state.lock().claims.remove(&token) {
            entry.ended.cancel();
        }
    }

    pub(crate) fn report_deadlock(&self, token: u64) {
        if let Some(entry) = self.state.lock().claims.get(&token) {
            entry.deadlocked.cancel();
        }
    }

    /// Returns whether there are claims. Otherwise the next one starts another watcher.
    pub(super) fn needs_watcher(&self) -> bool {
        let mut state = self.state.lock();
        state.is_watched = !state.claims.is_empty();
        state.is_watched
    }

    /// Returns the locks that this node's connections hold or wait for.
    pub(crate) fn locks(&self) -> Vec<Lock> {
        let state = self.state.lock();
        state.claims.values().filter(|it| it.is_queued).map(|it| it.lock).collect()
    }

    pub(crate) async fn serve(&self, probe: Probe) -> ClaimState {
        let ended = self.state.lock().claims.get(&probe.token).map(|it| it.ended.clone());
        if let Some(ended) = ended.filter(|_| probe.waits) {
            let _ = timeout(PROBE_WAIT, ended.cancelled()).await;
        }
        let state = self.state.lock();
        if state.epoch.is_none_or(|epoch| epoch.id != probe.epoch) {
            ClaimState::Void
        } else if state.claims.contains_key(&probe.token) {
            ClaimState::Open
        } else {
            ClaimState::Ended
        }
    }
}
