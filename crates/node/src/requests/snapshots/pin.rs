//! The state that a leader holds of one shard for a snapshot.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_router::{Consistency, LocalError};
use breccia_shard::transactions::LockTable;
use breccia_shard::{kv, replay};
use breccia_store::HeldSnapshot;
use breccia_types::read::{KvRead, KvReadReply};
use breccia_types::reduce::KeyRange;
use breccia_types::validity::Validity;
use breccia_types::{RequestError, TableId, Timestamp};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::wire::LockTimeout;
use crate::requests::local::{LocalExecutor, malformed};
use crate::requests::spills::{HeldState, OwnSpills};
use crate::storage::history::Mark;
use crate::storage::local::LocalShard;
use crate::storage::tails::Tail;

/// How often a reader that waits for a transaction checks that this replica is still the leader.
const LEADERSHIP_POLL: Duration = Duration::from_millis(50);
/// How long the holder of a pin may lag behind the rounds of a spill.
const SPILLS_APPLIED_WITHIN: Duration = Duration::from_secs(10);

/// The reason why a shard cannot be read yet.
pub(crate) const IN_DOUBT: &str = "it has rows of a transaction whose outcome is not known yet";

/// The rows that a reader needs, and how long it waits for a transaction that has locked one.
pub(crate) struct Wanted {
    pub(crate) rows: WantedRows,
    pub(crate) lock_timeout: LockTimeout,
    /// The spills of the reader's transaction.
    pub(crate) own: OwnSpills,
}

pub(crate) enum WantedRows {
    /// The rows of one statement.
    Ranges(Vec<(TableId, KeyRange)>),
    /// All rows, for a transaction.
    All { versioned: Vec<TableId> },
}

impl WantedRows {
    /// Whether a part that was prepared before `until` writes one of the rows.
    fn are_pending(&self, locks: &LockTable, until: Timestamp) -> bool {
        match self {
            Self::Ranges(ranges) => ranges.iter().any(|(table, keys)| {
                locks.has_pending_writes(*table, keys)
                    && locks.has_writes_before(until, &[*table], keys)
            }),
            Self::All { .. } => {
                let mut parts = locks.parts().filter(|part| part.prepared_at < until);
                parts.any(|it| it.writes().next().is_some() || it.spilled_tables().len() > 0)
            }
        }
    }

    /// The tables whose old versions must be kept.
    fn tables(&self) -> Vec<TableId> {
        match self {
            Self::Ranges(ranges) => {
                let mut tables = Vec::from_iter(ranges.iter().map(|(table, _)| *table));
                tables.dedup();
                tables
            }
            Self::All { versioned } => versioned.clone(),
        }
    }
}

/// A state of a replica, which can be advanced until it is first read.
pub(crate) struct Pin {
    pub(crate) shard: LocalShard,
    wanted: Wanted,
    /// The start of the later writes, if the pin is for a transaction.
    pub(super) mark: Option<Mark>,
    /// The term in which this replica was the leader, unless the read is stale.
    term: Option<u64>,
    state: Mutex<State>,
    /// A later state that has the reader's spills, unless the pinned one has them.
    spilled: Option<Arc<dyn HeldSnapshot>>,
}

#[derive(Clone)]
struct State {
    snapshot: Arc<dyn HeldSnapshot>,
    tail: Option<Arc<Tail>>,
    is_advanced: bool,
}

impl Pin {
    /// Pins the present state of a replica that has passed its read barrier, for reading some
    /// ranges.
    pub(crate) fn new(
        local: &LocalExecutor,
        shard: LocalShard,
        wanted: Wanted,
    ) -> Result<(Self, Validity), LocalError> {
        let term = shard.group.leads_in();
        let tail = Some(shard.data.tails.open());
        let mark = matches!(wanted.rows, WantedRows::All { .. }).then(|| shard.data.history.mark());
        let validity =
            local.validity_of(&shard, |locks| wanted.rows.are_pending(locks, Timestamp::MAX));
        let snapshot = shard.hold(local.clock.now(), &wanted.rows.tables())?;
        let applied = shard.data.written_until();
        let state = Mutex::new(State { snapshot, tail, is_advanced: false });
        Ok((
            Self { shard, wanted, mark, term, state, spilled: None },
            Validity { applied, ..validity },
        ))
    }

    /// Returns a pin of the same state, whose reader also sees the spills that its transaction has
    /// written since. A follower first has to apply them.
    pub(crate) async fn with_spills(
        &self,
        local: &LocalExecutor,
        own: OwnSpills,
    ) -> Result<Self, LocalError> {
        let shard = self.shard.clone();
        let has_all = || {
            let locks = shard.data.locks().read();
            own.iter().all(|own| locks.spills().get(own.id).is_some_and(|it| it.round >= own.round))
        };
        let deadline = Instant::now() + SPILLS_APPLIED_WITHIN;
        while !has_all() {
            if Instant::now() > deadline || shard.data.is_sealed() {
                return Err(shard.spill_lost().into());
            }
            let _ = timeout(LEADERSHIP_POLL, shard.data.tails.locks_changed.notified()).await;
        }
        let spilled = Some(shard.hold(local.clock.now(), &[])?);
        let state = Mutex::new(State { snapshot: self.read().rows, tail: None, is_advanced: true });
        let wanted = Wanted { rows: WantedRows::Ranges(Vec::new()), lock_timeout: None, own };
        Ok(Self { shard, wanted, mark: None, term: None, state, spilled })
    }

    /// Whether a table of a transaction's pin is versioned.
    pub(super) fn is_versioned(&self, table: TableId) -> bool {
        matches!(&self.wanted.rows, WantedRows::All { versioned } if versioned.contains(&table))
    }

    /// Returns the state, which no longer changes.
    pub(crate) fn read(&self) -> HeldState {
        let mut state = self.state.lock();
        state.tail = None;
        HeldState {
            rows: Arc::clone(&state.snapshot),
            own: Arc::clone(&self.wanted.own),
            spilled: Arc::clone(self.spilled.as_ref().unwrap_or(&state.snapshot)),
        }
    }

    /// Answers a get or a scan. May block on the disk.
    pub(crate) fn read_rows(&self, read: &KvRead) -> Result<KvReadReply, RequestError> {
        let state = self.read();
        let rows = state.read(&self.shard)?.only(read.table.id);
        let reply = kv::read(rows.reader(), state.rows.now(), read);
        reply.map_err(|error| self.shard.on_failed_read(error))
    }

    /// Gives the state exactly the commits before `until`, which must follow all that it has. A
    /// second call only confirms that the shard has had no other leader. Returns `None` if it has,
    /// if it was split, or if too much was written meanwhile.
    pub(crate) async fn advance(
        &self,
        local: &LocalExecutor,
        until: Timestamp,
        consistency: Consistency,
    ) -> Result<Option<Validity>, LocalError> {
        let State { snapshot, tail, is_advanced } = self.state.lock().clone();
        local.clock.advance_past(until);
        let validity = local.validity_of(&self.shard, |_| false);
        let has_passed = local.readable(self.shard.id(), consistency).await.is_ok();
        if !has_passed || is_advanced {
            return Ok((has_passed && self.shard.is_led_in(self.term)).then_some(validity));
        }
        let has_all = self.shard.group.drain().await.is_ok()
            && self.shard.await_parts(&self.wanted, until, self.term).await?;
        let Some(batches) = tail.and_then(|tail| tail.entries()).filter(|_| has_all) else {
            return Ok(None);
        };
        let (base, services) = ((self.shard.id(), snapshot), local.services.clone());
        let permit = local.read_limits.enter_log().await;
        let advancing = spawn_blocking(move || {
            let _permit = permit;
            replay::advance(base, &services, batches.iter().flat_map(|it| it.iter()), until)
        });
        // Only reads of the replica itself may take it out of service.
        let failed = |reason| RequestError::Storage { reason };
        let snapshot = advancing.await.map_err(malformed)?.map_err(|it| failed(it.to_string()))?;
        *self.state.lock() = State { snapshot, tail: None, is_advanced: true };
        Ok(Some(validity))
    }
}

impl LocalShard {
    /// Waits for the finish of each part that was prepared before `until`, and writes to one of the
    /// ranges. Returns whether the term has lasted.
    pub(crate) async fn await_parts(
        &self,
        Wanted { rows, lock_timeout, .. }: &Wanted,
        until: Timestamp,
        term: Option<u64>,
    ) -> Result<bool, RequestError> {
        let began = Instant::now();
        let mut is_counted = false;
        loop {
            let mut changed = pin!(self.data.tails.locks_changed.notified());
            changed.as_mut().enable();
            let must_wait = rows.are_pending(&self.data.locks().read(), until);
            let is_current = self.is_led_in(term);
            if !must_wait || !is_current {
                return Ok(is_current);
            }
            if lock_timeout.is_some_and(|limit| began.elapsed() > limit) {
                return Err(RequestError::LockTimeout { shard: self.id() });
            }
            if !std::mem::replace(&mut is_counted, true) {
                self.data.waits.count_wait();
            }
            let _ = timeout(LEADERSHIP_POLL, changed).await;
        }
    }

    fn hold(
        &self,
        now: Timestamp,
        tables: &[TableId],
    ) -> Result<Arc<dyn HeldSnapshot>, LocalError> {
        let snapshot = self.data.engine().held_snapshot(now, tables);
        snapshot.ok_or_else(|| malformed("the engine cannot hold snapshots"))
    }

    fn is_led_in(&self, term: Option<u64>) -> bool {
        term.is_some() && self.group.leads_in() == term && !self.data.is_sealed()
    }
}
