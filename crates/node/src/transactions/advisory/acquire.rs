//! Adds a claim to the queue of a lock, and waits until the conflicting ones before it have ended.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::limits::LOCK_QUEUE_MAX;
use breccia_types::lock::{Lock, LockKey, LockMode};
use breccia_types::{RequestError, Timestamp};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use super::registry::{ClaimState, Epoch, PROBE_WAIT, Probe};
use super::rows::{self, Claim};
use super::{Host, LockError};

/// A node loses its locks once it has missed this many probes in a row, over at least this time.
const MISSES_MIN: u32 = 3;
const SILENCE_MIN: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = PROBE_WAIT.saturating_add(Duration::from_secs(1));
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// A connection's request for a lock.
pub(super) struct Wish {
    pub(super) process_id: i32,
    pub(super) key: LockKey,
    pub(super) mode: LockMode,
    pub(super) waits: bool,
    pub(super) timeout: Option<Duration>,
    /// The claim by which the connection holds the lock in the other mode.
    pub(super) held: Option<Claim>,
}

/// A claim of this node, which ends when this is dropped.
pub(super) struct Ticket {
    node: Host,
    runtime: Handle,
    epoch: Epoch,
    lock: Lock,
    may_be_stored: bool,
}

impl Ticket {
    /// Returns `None` if the lock is taken and the wish does not wait.
    pub(super) async fn acquire(node: &Host, wish: Wish) -> Result<Option<Self>, LockError> {
        let registry = &node.handle().locks.advisory;
        let epoch = registry.join_epoch(node).await?;
        let lock = Lock {
            token: rand::random(),
            node: node.id(),
            process_id: wish.process_id,
            key: wish.key,
            mode: wish.mode,
            since: node.handle().cluster.clock.now(),
            is_granted: false,
        };
        let deadlocked = registry.add(node, epoch, lock)?;
        let runtime = Handle::current();
        let mut ticket =
            Self { node: Arc::clone(node), runtime, epoch, lock, may_be_stored: false };
        let mut deadline = None;
        let mut ended = None;
        while let Some(blocker) = ticket.advance(&wish, ended).await? {
            deadline =
                deadline.or(wish.timeout.filter(|_| wish.waits).map(|it| Instant::now() + it));
            let timed_out = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            let state = tokio::select! {
                biased;
                () = deadlocked.cancelled() => return Err(LockError::Deadlock),
                state = outcome_of(node, blocker, wish.waits) => state?,
                () = timed_out => return Err(LockError::Timeout),
            };
            if state == ClaimState::Open {
                return Ok(None);
            }
            ended = Some((blocker, state));
        }
        Ok(Some(ticket))
    }

    pub(super) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) const fn claim(&self) -> Claim {
        let Lock { node, token, mode, since, .. } = self.lock;
        Claim { node, epoch: self.epoch.id, token, mode, since }
    }

    /// Removes a claim that has ended, and adds this one if it may wait or need not. Returns the
    /// last claim that blocks it, so that the end of a claim wakes only its successor.
    async fn advance(
        &mut self,
        wish: &Wish,
        ended: Option<(Claim, ClaimState)>,
    ) -> Result<Option<Claim>, LockError> {
        let own = self.claim();
        let may_be_stored = &mut self.may_be_stored;
        let updating = rows::update_queue(&self.node, wish.key, |claims| {
            if let Some((ended, state)) = ended {
                let is_void = |it: &Claim| state == ClaimState::Void && it.epoch == ended.epoch;
                claims.retain(|it| it.token != ended.token && !is_void(it));
            }
            let position = wish.position(claims, own.token);
            let is_new = claims.get(position).is_none_or(|it| it.token != own.token);
            let may_join = wish.waits || wish.blocker(claims, position).is_none();
            if is_new && may_join && claims.len() < LOCK_QUEUE_MAX {
                let since = claims.iter().map(|it| it.since.next()).fold(own.since, Timestamp::max);
                claims.insert(position, Claim { since, ..own });
                *may_be_stored = true;
            }
        });
        let claims = updating.await?;
        let position = wish.position(&claims, own.token);
        let blocker = wish.blocker(&claims, position);
        if let Some(stored) = claims.get(position).filter(|it| it.token == own.token) {
            self.lock = Lock { since: stored.since, is_granted: blocker.is_none(), ..self.lock };
            self.node.handle().locks.advisory.note_queued(self.lock);
        } else if wish.waits || blocker.is_none() {
            // Only a probe can make room in a queue that is full of ended claims.
            let first = claims.first().copied().filter(|_| ended.is_none());
            let Some(first) = first else { return Err(LockError::TooMany("the key")) };
            let state = outcome_of(&self.node, first, false).await?;
            if state == ClaimState::Open {
                return Err(LockError::TooMany("the key"));
            }
            return Box::pin(self.advance(wish, Some((first, state)))).await;
        }
        Ok(blocker)
    }
}

impl Drop for Ticket {
    /// Other nodes learn of the end by their probes. The row is only tidied.
    fn drop(&mut self) {
        let Lock { key, token, .. } = self.lock;
        self.node.handle().locks.advisory.remove(token);
        if self.may_be_stored {
            let node = Arc::clone(&self.node);
            self.runtime.spawn(async move {
                let remove = |claims: &mut Vec<Claim>| claims.retain(|it| it.token != token);
                if let Err(error) = rows::update_queue(&node, key, remove).await {
                    tracing::debug!(%error, "cannot remove the claim of an advisory lock");
                }
            });
        }
    }
}

impl Wish {
    /// Returns where the claim with this token is or belongs. A holder goes ahead of the claims that
    /// wait for it, none of which can have been granted.
    fn position(&self, claims: &[Claim], token: u64) -> usize {
        let index_of = |token| claims.iter().position(|it| it.token == token);
        let after_held = || {
            let held = self.held?;
            let mut later = claims.iter().enumerate().skip(index_of(held.token)? + 1);
            later.find(|(_, it)| it.mode.conflicts_with(held.mode)).map(|(index, _)| index)
        };
        index_of(token).or_else(after_held).unwrap_or(claims.len())
    }

    fn blocker(&self, claims: &[Claim], position: usize) -> Option<Claim> {
        let is_own = |it: &Claim| self.held.is_some_and(|held| held.token == it.token);
        let mut earlier = claims.iter().take(position);
        earlier.rfind(|it| it.mode.conflicts_with(self.mode) && !is_own(it)).copied()
    }
}

/// Returns the state of a claim, and waits for its end if `waits` is set.
async fn outcome_of(node: &Host, claim: Claim, waits: bool) -> Result<ClaimState, RequestError> {
    loop {
        // The task outlives a waiter whose timeout is too short to notice a silent node.
        let probing = tokio::spawn(probe(Arc::clone(node), claim, waits));
        let state = probing.await.map_err(RequestError::internal)??;
        if state != ClaimState::Open || !waits {
            return Ok(state);
        }
    }
}

/// Asks a claim's node until it responds. A node that stays silent loses its epoch, and no commit of
/// an epoch follows the result [`ClaimState::Void`].
async fn probe(node: Host, claim: Claim, waits: bool) -> Result<ClaimState, RequestError> {
    let probe = Probe { epoch: claim.epoch, token: claim.token, waits };
    let began = Instant::now();
    for misses in 1.. {
        match node.probe(claim.node, probe, PROBE_TIMEOUT).await {
            Some(ClaimState::Void) => break,
            Some(state) => return Ok(state),
            _ if misses >= MISSES_MIN && began.elapsed() >= SILENCE_MIN => break,
            // A restored backup has the claims of another cluster's nodes.
            _ if !node.members().contains(&claim.node) => break,
            _ => {}
        }
        let stored = rows::read(&node, &rows::epoch_key(claim.node)).await?;
        if stored != Some(rows::epoch_value(claim.epoch)) {
            break;
        }
        sleep(PROBE_PAUSE).await;
    }
    rows::end_epoch(&node, claim.node, claim.epoch).await.map(|()| ClaimState::Void)
}
