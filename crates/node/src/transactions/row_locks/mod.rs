//! The locks that one SQL transaction holds on rows and tables, which
//! `docs/internals/row-locks.md` explains.

mod acquire;
mod ledger;
mod owners;
mod release;
mod spills;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_lookup::Skipper;
use breccia_meta::rules::typed::migrations::Migrator;
use breccia_ring::slot_of;
use breccia_router::{Consistency, ShardRead};
use breccia_shard::transactions::PlacedStep;
use breccia_shard::unique::Location;
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_LOCKS_MAX;
use breccia_types::lock::{RowMode, TableMode};
use breccia_types::table::TableRef;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, ShardId, Slot, TableId};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::acquire::Acquisition;
use self::ledger::Ledger;
pub(crate) use self::owners::Owners;
pub use self::release::Releasing;
pub use self::spills::SpillRound;
use super::locks::{LockError, Locks};
use crate::base::context;
use crate::storage::row_locks::{Call, Owner, SERVICE_ID, Standing, Target, Want};

/// The locks of one transaction, which end when this is dropped. It makes one request at a time.
pub struct RowLocks(Arc<Holder>);

pub(crate) struct Holder {
    locks: Arc<Locks>,
    owner: Owner,
    is_listed: AtomicBool,
    ledger: Mutex<Ledger>,
}

/// The settings of a request for locks.
#[derive(Debug, Clone, Copy, Default)]
pub struct LockOptions {
    /// A number that never decreases, by which the locks can be released.
    pub stamp: u64,
    /// The value of `pg_backend_pid()`, or zero without a connection.
    pub process_id: i32,
    /// The limit on each wait.
    pub timeout: Option<Duration>,
    /// Whether the result has the rows.
    pub reads: bool,
    /// The revision of the table's schema for which the rows are wanted. A shard that has another
    /// fails the request with [`RequestError::SchemaChanged`].
    pub revision: Option<u64>,
}

/// The result of a request for one row.
#[derive(Debug, Clone, Default)]
pub struct LockedRow {
    /// Whether the transaction holds the lock.
    pub is_granted: bool,
    /// The latest row that is committed or that the transaction has spilled, if the request reads.
    pub row: Option<Row>,
    /// The stamp with which the transaction has last spilled the row, if it has.
    pub spilled_at: Option<u64>,
}

impl RowLocks {
    pub(super) fn new(locks: Arc<Locks>) -> Self {
        let owner = Owner { node: locks.cluster.node, id: rand::random() };
        let is_listed = AtomicBool::new(false);
        Self(Arc::new(Holder { locks, owner, is_listed, ledger: Mutex::default() }))
    }

    pub(super) fn holder(&self) -> Arc<Holder> {
        Arc::clone(&self.0)
    }

    /// Locks rows. `waits` decides for each one that another transaction holds, given its position
    /// and its committed value, whether to wait or to leave it unlocked. No permission is checked.
    ///
    /// After an error, or if the future is dropped, the caller must release the request's stamp.
    ///
    /// # Errors
    /// A [`LockError`].
    pub fn lock_rows<'a>(
        &'a self,
        table: Location,
        rows: &'a [(Bytes, RowMode)],
        options: LockOptions,
        waits: &'a mut (dyn FnMut(usize, Option<&Row>) -> bool + Send),
    ) -> BoxFuture<'a, Result<Vec<LockedRow>, LockError>> {
        Box::pin(async move {
            let id = table.table.id;
            let want = |ledger: &mut Ledger, (key, mode): &(Bytes, RowMode)| {
                let slot = slot_of(table.partition, key);
                let target = Target::Row(key.clone(), *mode);
                match ledger.covering(id, key, *mode) {
                    Some(number) => Want { number, slot, target },
                    None => ledger.request(id, slot, target, options.stamp),
                }
            };
            let wants = rows.iter().map(|row| want(&mut self.0.ledger.lock(), row)).collect();
            self.acquire(table.table, wants, options, waits).await
        })
    }

    /// Locks the rows that the steps of a transaction by key may write.
    pub(super) async fn lock_steps(&self, steps: &[PlacedStep]) -> Result<(), LockError> {
        let mut tables = BTreeMap::<TableId, (TableRef, Vec<Want>)>::new();
        for PlacedStep { slot, step, .. } in steps {
            let row = step.table().zip(step.key()).filter(|_| !matches!(step, Step::Check { .. }));
            let Some((table, key)) = row else { continue };
            let (_, wants) = tables.entry(table.id).or_insert((table, Vec::new()));
            // Together, these modes wait for every other.
            for mode in [RowMode::Upsert, RowMode::Delete] {
                wants.push(self.0.ledger.lock().request(
                    table.id,
                    *slot,
                    Target::Row(key.clone(), mode),
                    0,
                ));
            }
        }
        // Statements lock their unique values after their rows, and the table of entries is first.
        for (table, wants) in tables.into_values().rev() {
            self.acquire(table, wants, LockOptions::default(), &mut |_, _| true).await?;
        }
        Ok(())
    }

    /// Locks a table. Returns whether it was taken, in which case a request that does not wait has
    /// failed.
    ///
    /// # Errors
    /// As [`RowLocks::lock_rows`].
    pub fn lock_table(
        &self,
        table: TableRef,
        mode: TableMode,
        options: LockOptions,
        waits: bool,
    ) -> BoxFuture<'_, Result<bool, LockError>> {
        Box::pin(async move {
            let Holder { locks, ledger, .. } = &*self.0;
            let mut was_taken = false;
            loop {
                let slots = self.0.slots_for(mode);
                let want = |slot| {
                    ledger.lock().request(table.id, slot, Target::Table(mode), options.stamp)
                };
                let wants = slots.into_iter().map(want).collect();
                let mut has_conflicted = false;
                let mut on_conflict = |_, _: Option<&Row>| {
                    has_conflicted = true;
                    waits
                };
                let results = self.acquire(table, wants, options, &mut on_conflict).await?;
                was_taken |= has_conflicted;
                if mode.is_weak() || (has_conflicted && !waits) {
                    return Ok(was_taken);
                }
                let mut ledger = ledger.lock();
                for number in Vec::from_iter(ledger.holds.keys().rev().take(results.len()).copied())
                {
                    ledger.grant(number);
                }
                // During a wait, a holder of rows can move on to a shard that has granted the lock.
                // The second child of a split lacks a lock that its parent has not granted.
                if !has_conflicted && results.len() == locks.cluster.view.placement().shard_count()
                {
                    return Ok(was_taken);
                }
            }
        })
    }

    /// Whether the transaction's locks on a table and its rows exclude all that a mode does.
    #[must_use]
    pub fn holds_table(&self, table: TableId, mode: TableMode) -> bool {
        let held = self.0.ledger.lock().modes(table);
        TableMode::ALL.into_iter().all(|other| held.exclude(other) || !mode.conflicts_with(other))
    }

    async fn acquire(
        &self,
        table: TableRef,
        wants: Vec<Want>,
        options: LockOptions,
        waits: &mut (dyn FnMut(usize, Option<&Row>) -> bool + Send),
    ) -> Result<Vec<LockedRow>, LockError> {
        let holder = &*self.0;
        let new = {
            let ledger = holder.ledger.lock();
            if ledger.holds.len() > TRANSACTION_LOCKS_MAX {
                let commands = ledger.holds.len();
                let bytes = ledger.bytes();
                return Err(RequestError::TransactionTooLarge { commands, bytes }.into());
            }
            let is_new =
                |want: &Want| ledger.holds.get(&want.number).is_some_and(|it| !it.is_granted);
            Vec::from_iter(wants.iter().map(is_new))
        };
        if !wants.is_empty() {
            holder.list(options.process_id);
        }
        let results = vec![LockedRow::default(); wants.len()];
        let blockers = Vec::new();
        let mut request =
            Acquisition { holder, table, options, wants, results, blockers, row_bytes: 0 };
        request.probe().await?;
        let mut granted = Vec::new();
        let mut awaited = Vec::new();
        for (at, ((want, result), is_new)) in
            request.wants.iter().zip(&request.results).zip(new).enumerate()
        {
            if result.is_granted {
                granted.extend(is_new.then_some(at));
            } else if waits(at, result.row.as_ref()) {
                awaited.push(at);
            } else {
                holder.ledger.lock().remove(want.number);
            }
        }
        if awaited.is_empty() {
            return Ok(request.results);
        }
        awaited.append(&mut granted);
        if awaited.len() > 1 {
            self.start_over(&mut request, &awaited).done().await;
        }
        request.wait(awaited).await?;
        Ok(request.results)
    }

    /// Releases some locks of a request, and gives them new numbers.
    fn start_over(&self, request: &mut Acquisition<'_>, positions: &[usize]) -> Releasing {
        let mut ledger = self.0.ledger.lock();
        let mut released = Vec::new();
        for &at in positions {
            let Some(want) = request.wants.get_mut(at) else { continue };
            released.extend(ledger.remove(want.number));
            *want = ledger.request(
                request.table.id,
                want.slot,
                want.target.clone(),
                request.options.stamp,
            );
        }
        request.row_bytes = 0;
        drop(ledger);
        self.release_wants(released)
    }

    /// Identifies the transaction in a search that skips the rows which it cannot lock in a mode.
    #[must_use]
    pub fn skipper(&self, table: TableId, mode: RowMode) -> Skipper {
        Skipper { table, owner: self.0.owner.id, mode }
    }

    /// Whether the transaction needs no further lock to use a row in a mode.
    #[must_use]
    pub fn holds(&self, table: TableId, key: &Bytes, mode: RowMode) -> bool {
        self.0.ledger.lock().covering(table, key, mode).is_some()
    }

    /// Lists the locked rows, each with its strongest mode.
    #[must_use]
    pub fn rows(&self) -> Vec<(TableId, Bytes, RowMode)> {
        self.0.ledger.lock().rows().map(|(table, key, mode)| (table, key.clone(), mode)).collect()
    }

    /// The memory that the locks take on this node.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.ledger.lock().bytes()
    }

    /// Confirms that no lock on a table is lost and, with `checks_rows`, none on a row.
    ///
    /// # Errors
    /// [`LockError::RowsLost`], or the error of a request.
    pub async fn confirm(&self, checks_rows: bool) -> Result<(), LockError> {
        let holder = &*self.0;
        loop {
            let placement = holder.locks.cluster.view.placement();
            let calls = holder.confirmations(&placement, checks_rows);
            let calls =
                calls.iter().map(|(shard, call)| holder.call(*shard, call, context::deadline()));
            let replies: Vec<_> = join_all(calls).await.into_iter().collect::<Result<_, _>>()?;
            if replies.iter().flatten().any(Bytes::is_empty) {
                return Err(LockError::RowsLost);
            }
            if replies.iter().all(Option::is_some) {
                return Ok(());
            }
        }
    }
}

impl RowLocks {
    /// Identifies the transaction as the owner of drafts, which last until it releases its locks.
    #[must_use]
    pub fn migrator(&self, process_id: i32) -> Migrator {
        self.0.list(process_id);
        Migrator { node: self.0.owner.node, id: self.0.owner.id }
    }
}

impl Drop for RowLocks {
    fn drop(&mut self) {
        self.release_all(false);
    }
}

impl Holder {
    /// Must be called before any leader knows the owner.
    fn list(&self, process_id: i32) {
        if !self.is_listed.swap(true, Ordering::Relaxed) {
            self.locks.owners.add(self.owner, process_id, self.locks.cluster.clock.now());
        }
    }

    /// Returns the standing of a command that commits the transaction's rows in a shard.
    pub(super) fn standing(&self, shard: ShardId, releases: bool) -> Standing {
        let mut ledger = self.ledger.lock();
        let part = ledger.part(shard, &self.locks.cluster.view.placement());
        let token = part.and_then(|part| {
            part.joins_commit = releases;
            part.token
        });
        match token {
            Some(token) => Standing::Holder { owner: self.owner, token, releases },
            // Only guards and the rows of private copies need no lock.
            None if self.is_listed.load(Ordering::Relaxed) => Standing::Exempt,
            None => Standing::Impatient,
        }
    }

    /// Returns a slot of each shard that must have a lock on a table. For a weak mode, any one shard
    /// will do, and one that this node leads is the cheapest.
    fn slots_for(&self, mode: TableMode) -> Vec<Slot> {
        let cluster = &self.locks.cluster;
        let placement = cluster.view.placement();
        let shards = placement.shards();
        let first_slot = |(_, slots): (_, RangeInclusive<u16>)| Slot::new(*slots.start());
        if !mode.is_weak() {
            return shards.filter_map(first_slot).collect();
        }
        let is_local = |shard: ShardId| cluster.router.leader(shard) == Some(cluster.node);
        let best = shards.max_by_key(|(shard, _)| is_local(*shard));
        Vec::from_iter(best.and_then(first_slot))
    }

    fn confirmations(
        &self,
        placement: &breccia_ring::Placement,
        checks_rows: bool,
    ) -> Vec<(ShardId, Call)> {
        let mut ledger = self.ledger.lock();
        let granted = || ledger.holds.values().filter(|it| it.is_granted).map(|it| &it.want);
        let mut shards: Vec<_> = if granted().any(|want| want.target.is_everywhere()) {
            placement.shards().map(|(shard, _)| shard).collect()
        } else {
            let checked = granted().filter(|want| checks_rows || want.target.key().is_none());
            checked.map(|want| placement.shard_of(want.slot)).collect()
        };
        shards.sort_unstable();
        shards.dedup();
        let confirmation = |shard| {
            let token = ledger.part(shard, placement)?.token;
            Some((shard, Call::Release { owner: self.owner, token, numbers: Some(Vec::new()) }))
        };
        shards.into_iter().filter_map(confirmation).collect()
    }

    /// Returns `None` if the shard has been split.
    async fn call(
        &self,
        shard: ShardId,
        call: &Call,
        deadline: Instant,
    ) -> Result<Option<Bytes>, RequestError> {
        let cluster = &self.locks.cluster;
        let request = call.encode();
        let consistency = Consistency::Linearizable;
        match cluster
            .router
            .read(shard, ShardRead { service: SERVICE_ID, request, consistency }, deadline)
            .await
        {
            Err(_) if cluster.view.placement().has_ended(shard) => Ok(None),
            result => result.map(Some),
        }
    }
}
