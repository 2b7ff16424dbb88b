//! Advisory locks, which `docs/internals/advisory-locks.md` explains.
//!
//! A replicated row lists the *claims* on a lock (`rows.rs`), and only a claim's own node knows
//! whether it has ended (`registry.rs`). `acquire.rs` waits for a claim's turn, and `watch.rs` notices
//! lost locks. This module counts the calls of one connection.

mod acquire;
mod registry;
mod rows;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::kv::Row;
use breccia_types::limits::CONNECTION_LOCKS_MAX;
use breccia_types::lock::{LockCall, LockKey, LockMode};
use breccia_types::{NodeId, RequestError, Table};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use self::acquire::{Ticket, Wish};
pub(crate) use self::registry::{ClaimState, Probe, Registry};
use super::Handle;
use super::locks::LockError;
use crate::base::context::RequestContext;

pub(crate) type Host = Arc<dyn LockHost>;

/// The node on which connections take locks, with full permissions.
pub(crate) trait LockHost: Send + Sync {
    fn id(&self) -> NodeId;

    fn handle(&self) -> &Handle;

    fn members(&self) -> Vec<NodeId>;

    fn is_closing(&self) -> bool;

    /// Fails until all nodes know the table of locks.
    fn check_available(&self) -> BoxFuture<'_, Result<(), RequestError>>;

    fn get<'a>(
        &'a self,
        table: &'a Table,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<Row>, RequestError>>;

    /// Returns `None` if the node does not respond in time.
    fn probe(
        &self,
        to: NodeId,
        probe: Probe,
        within: Duration,
    ) -> BoxFuture<'_, Option<ClaimState>>;

    /// Closes a connection to this node that has lost its locks.
    fn evict(&self, process_id: i32);
}

/// The advisory locks of one connection, which end when this is dropped.
pub struct AdvisoryLocks {
    node: Host,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held: BTreeMap<(LockKey, LockMode), Held>,
    /// The locks of the transaction, in the order in which it has taken them.
    of_transaction: Vec<(LockKey, LockMode)>,
    /// Increases whenever a transaction or a savepoint ends.
    ends: u64,
}

struct Held {
    ticket: Ticket,
    /// The calls for the connection that have not been undone.
    calls: u64,
    is_of_transaction: bool,
}

impl AdvisoryLocks {
    pub(crate) fn on(node: Host) -> Self {
        Self { node, state: Mutex::default() }
    }

    /// Runs a call, and returns whether it has taken or released a lock. A call that fails or is
    /// dropped has no effect. `timeout` limits the wait for other connections.
    ///
    /// # Errors
    /// A [`LockError`].
    pub fn call(
        &self,
        process_id: i32,
        call: LockCall,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<bool, LockError>> {
        Box::pin(async move {
            match call {
                LockCall::Lock { key, mode, is_transactional, waits } => {
                    let wish = Wish { process_id, key, mode, waits, timeout, held: None };
                    self.lock(wish, is_transactional).await
                }
                LockCall::Unlock(key, mode) => Ok(self.state.lock().unlock((key, mode))),
                LockCall::UnlockAll => {
                    self.unlock_all();
                    Ok(true)
                }
            }
        })
    }

    async fn lock(&self, mut wish: Wish, is_transactional: bool) -> Result<bool, LockError> {
        let name = (wish.key, wish.mode);
        let ends = {
            let mut state = self.state.lock();
            if state.count(name, is_transactional) {
                return Ok(true);
            }
            if state.held.len() >= CONNECTION_LOCKS_MAX {
                return Err(LockError::TooMany("the connection"));
            }
            let modes = (wish.key, LockMode::Shared)..=(wish.key, LockMode::Exclusive);
            wish.held = state.held.range(modes).next().map(|(_, held)| held.ticket.claim());
            state.ends
        };
        let Some(ticket) = Ticket::acquire(&self.node, wish).await? else { return Ok(false) };
        let mut state = self.state.lock();
        // The statement may have been canceled while its thread was being granted the lock.
        if state.ends != ends {
            return Ok(false);
        }
        state.held.insert(name, Held { ticket, calls: 0, is_of_transaction: false });
        Ok(state.count(name, is_transactional))
    }

    /// Releases the locks that were taken for the connection.
    pub fn unlock_all(&self) {
        self.state.lock().held.retain(|_, held| {
            held.calls = 0;
            held.is_of_transaction
        });
    }

    /// Returns the position of a savepoint. That of the start of a transaction is zero.
    #[must_use]
    pub fn mark(&self) -> usize {
        self.state.lock().of_transaction.len()
    }

    /// Releases the locks that the transaction has taken after a mark.
    pub fn release_after(&self, mark: usize) {
        let state = &mut *self.state.lock();
        state.ends += 1;
        for name in state.of_transaction.split_off(mark.min(state.of_transaction.len())) {
            state.change(name, |held| held.is_of_transaction = false);
        }
    }

    /// Whether the connection holds no lock.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.state.lock().held.is_empty()
    }

    /// Confirms that the connection still has its locks. Returns a context in which edits commit
    /// only for as long as that is so.
    ///
    /// # Errors
    /// [`LockError::Lost`], or the error of a read.
    pub async fn fence(&self) -> Result<RequestContext, LockError> {
        let context = RequestContext::current();
        let epoch = self.state.lock().held.values().next().map(|held| held.ticket.epoch());
        let Some(epoch) = epoch else { return Ok(context) };
        let lasts = watch::confirm(&self.node, epoch).await?;
        lasts.then(|| context.with_lock_generation(epoch.generation)).ok_or(LockError::Lost)
    }
}

impl State {
    /// Records another call for a lock, and returns whether it is held.
    fn count(&mut self, name: (LockKey, LockMode), is_transactional: bool) -> bool {
        let Some(held) = self.held.get_mut(&name) else { return false };
        if !is_transactional {
            held.calls += 1;
        } else if !std::mem::replace(&mut held.is_of_transaction, true) {
            self.of_transaction.push(name);
        }
        true
    }

    fn unlock(&mut self, name: (LockKey, LockMode)) -> bool {
        let is_held = self.held.get(&name).is_some_and(|held| held.calls > 0);
        if is_held {
            self.change(name, |held| held.calls -= 1);
        }
        is_held
    }

    /// Changes the uses of a lock, and releases it if none is left.
    fn change(&mut self, name: (LockKey, LockMode), change: impl FnOnce(&mut Held)) {
        let Some(held) = self.held.get_mut(&name) else { return };
        change(held);
        if held.calls == 0 && !held.is_of_transaction {
            self.held.remove(&name);
        }
    }
}
