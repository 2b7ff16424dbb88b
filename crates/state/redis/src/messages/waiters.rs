//! The clients of a node that are blocked, in the order in which they began to wait for each key.
//!
//! When a list or a sorted set appears, only its first waiter is woken. A waiter that leaves wakes
//! the next one, so elements are handed out in order until none is left. All waiters of a stream
//! are woken at once, because each can read the same entry.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use breccia_store::collection::Kind;
use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Hub;
use crate::error::ReplyError;
use crate::limits::SUBSCRIPTIONS_MAX;

/// A key that clients wait for, and the kind of collection that they expect.
pub(crate) type Awaited = (Database, Kind, Bytes);

/// Passes from waiter to waiter while the effects of one write are handed out. The writer's next
/// command waits until all clones are gone, and so sees the state that it would see in Redis.
#[derive(Debug, Clone)]
pub(crate) struct Baton {
    guard: Arc<DropGuard>,
    /// The ticket of the last client that was waiting at the time of the write. Later clients do
    /// not get the baton, or it would circle among busy workers until their queue is empty.
    last_ticket: u64,
}

impl Baton {
    /// Creates a baton, and the token that is canceled when all its clones are gone.
    pub(crate) fn new(last_ticket: u64) -> (Self, CancellationToken) {
        let served = CancellationToken::new();
        (Self { guard: Arc::new(served.clone().drop_guard()), last_ticket }, served)
    }
}

/// The blocked clients of a node.
#[derive(Debug, Default)]
pub(crate) struct Waiters(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    queues: HashMap<Awaited, BTreeMap<u64, Arc<Alarm>>>,
    last_ticket: u64,
    clients: usize,
    keys: usize,
}

/// Wakes one blocked client.
#[derive(Debug, Default)]
struct Alarm {
    batons: Mutex<Vec<Baton>>,
    rung: Notify,
}

impl Waiters {
    /// The number of blocked clients.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().clients
    }

    /// Wakes the clients whose turn it is for a key. `batons` is called only if there are any,
    /// with the ticket of the newest client.
    pub(super) fn wake(&self, key: &Awaited, mut batons: impl FnMut(u64) -> Vec<Baton>) {
        let state = self.0.lock();
        let woken = if key.1 == Kind::Stream { usize::MAX } else { 1 };
        for (ticket, alarm) in state.queues.get(key).into_iter().flatten().take(woken) {
            let batons = batons(state.last_ticket).into_iter();
            alarm.batons.lock().extend(batons.filter(|baton| *ticket <= baton.last_ticket));
            alarm.rung.notify_one();
        }
    }
}

/// A blocked client's place in the queues of its keys, which it leaves when this is dropped.
#[derive(Debug)]
pub(crate) struct Waiter {
    hub: Arc<Hub>,
    keys: Vec<Awaited>,
    ticket: u64,
    alarm: Arc<Alarm>,
    is_blocked: bool,
    /// The batons of the wake-ups that the client is acting on.
    pub(crate) batons: Vec<Baton>,
}

impl Waiter {
    /// Joins the queues of keys. A client does so before its first attempt, so that it misses no
    /// wake-up and keeps its place.
    pub(crate) fn new(hub: Arc<Hub>, keys: Vec<Awaited>) -> Result<Self, ReplyError> {
        let mut state = hub.waiters.0.lock();
        if state.keys + keys.len() > SUBSCRIPTIONS_MAX {
            return Err(ReplyError::Text(
                "ERR the blocked clients of this node wait for too many keys; use another node",
            ));
        }
        state.last_ticket += 1;
        state.keys += keys.len();
        let (ticket, alarm) = (state.last_ticket, Arc::<Alarm>::default());
        for key in &keys {
            state.queues.entry(key.clone()).or_default().insert(ticket, Arc::clone(&alarm));
        }
        drop(state);
        Ok(Self { hub, keys, ticket, alarm, is_blocked: false, batons: Vec::new() })
    }

    /// Records that the client's first attempt has found nothing.
    pub(crate) fn on_blocked(&mut self) {
        self.hub.waiters.0.lock().clients += usize::from(!self.is_blocked);
        self.is_blocked = true;
    }

    /// Releases the earlier batons, and waits until the client is woken. Cancel-safe.
    pub(crate) async fn woken(&mut self) {
        self.batons.clear();
        self.alarm.rung.notified().await;
        self.collect_batons();
    }

    /// Takes the batons of new wake-ups. A client with several keys can get a baton for each, and
    /// must pass on only one, or their number would multiply from client to client.
    fn collect_batons(&mut self) {
        self.batons.append(&mut self.alarm.batons.lock());
        self.batons.sort_unstable_by_key(|baton| Arc::as_ptr(&baton.guard));
        self.batons.dedup_by_key(|baton| Arc::as_ptr(&baton.guard));
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = self.hub.waiters.0.lock();
        state.clients -= usize::from(self.is_blocked);
        state.keys -= self.keys.len();
        for key in &self.keys {
            if let Some(queue) = state.queues.get_mut(key) {
                queue.remove(&self.ticket);
                if queue.is_empty() {
                    state.queues.remove(key);
                }
            }
        }
        drop(state);
        self.collect_batons();
        for key in self.keys.iter().filter(|(_, kind, _)| *kind != Kind::Stream) {
            self.hub.waiters.wake(key, |_| self.batons.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[tokio::test]
    async fn a_baton_passes_once_through_the_clients_that_were_waiting_and_does_not_multiply() {
        let hub = Arc::new(Hub::default());
        let keys = ["urgent", "default"].map(|key| (Database::SPREAD, Kind::List, key.into()));
        let join = || Waiter::new(Arc::clone(&hub), keys.to_vec()).unwrap();
        let (mut workers, mut served) = (VecDeque::from([(); 8].map(|()| join())), None);
        hub.waiters.wake(&keys[1], |last_ticket| {
            let (baton, token) = Baton::new(last_ticket);
            served = Some(token);
            vec![baton]
        });
        // Each worker takes a job, and comes back for the next one.
        for _ in 0..workers.len() {
            let mut worker = workers.pop_front().unwrap();
            worker.woken().await;
            assert_eq!(worker.batons.len(), 1);
            workers.push_back(join());
        }
        assert!(served.is_some_and(|served| served.is_cancelled()));
    }
}
