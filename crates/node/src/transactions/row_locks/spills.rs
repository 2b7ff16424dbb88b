//! The spills of one transaction, as its client's node writes, undoes and drains them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_shard::transactions::spills::{Round, SpillCommand, SpillId, SpillRef, Undone};
use breccia_shard::unique::ENTRIES;
use breccia_transactions::{change_spill, spill};
use breccia_types::{RequestError, ShardId, Table, TableId};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::release::RELEASE_WITHIN;
use super::{Holder, Releasing, RowLocks};
use crate::transactions::sender::{Sender, Sending};
use crate::transactions::{TableStep, Transactions, validation};

/// How long a shard may take for a round or a drain. It outlasts a failover.
const SPILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes of a transaction to one table, between which it has no savepoint.
pub struct SpillRound {
    /// The table.
    pub table: Arc<Table>,
    /// The revision of its schema.
    pub revision: Option<u64>,
    /// Edits of rows that the transaction has locked.
    pub steps: Vec<TableStep>,
    /// The stamp of the last write.
    pub stamp: u64,
    /// The last stamp before the writes to which the transaction can roll back.
    pub savepoint: u64,
    /// The value of `pg_backend_pid()`, or zero without a connection.
    pub process_id: i32,
}

#[derive(Default)]
pub(super) struct SpillLedger {
    tables: BTreeMap<TableId, Entry>,
    last_number: u32,
    /// The error of a round that only some shards may have. The transaction cannot commit after it.
    failure: Option<RequestError>,
}

struct Entry {
    spill: SpillRef,
    /// The stamp of each round.
    stamps: Vec<u64>,
}

impl<'a> Transactions<'a> {
    /// Moves writes to the shards. The transaction may then release the locks on their rows.
    ///
    /// # Errors
    /// What [`Transactions::edit`] would report, except that nothing is committed. The transaction
    /// must then be rolled back, as it must if the future is dropped.
    #[doc(hidden)]
    pub fn spill(
        self,
        locks: &'a RowLocks,
        round: SpillRound,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            locks.check_spills()?;
            locks.0.list(round.process_id);
            locks.0.ledger.lock().spills.failure = Some(RequestError::DeadlineExceeded);
            let result = self.send_round(locks, round).await;
            let result = result.map_err(|error| self.caller.reasons().of(error));
            locks.0.ledger.lock().spills.failure = result.clone().err();
            result
        })
    }

    async fn send_round(self, locks: &RowLocks, round: SpillRound) -> Result<(), RequestError> {
        let SpillRound { table, revision, steps, stamp, savepoint, .. } = round;
        let cluster = &*self.handle.cluster;
        let coordinators = &self.handle.coordinators;
        validation::check_edits(self.caller, &cluster.view, &steps, 0, self.trusted)?;
        let mut steps = coordinators.place(steps);
        coordinators
            .add_claims(&mut steps, &locks.spills(), Instant::now() + SPILL_TIMEOUT)
            .await?;
        let owner = locks.0.owner;
        let round = {
            let spills = &mut locks.0.ledger.lock().spills;
            let entry = spills.entry(owner.id, &table);
            let savepoint = entry.rounds_until(savepoint);
            entry.stamps.push(stamp);
            entry.spill.round += 1;
            let spill = entry.spill.clone();
            Round { spill, shard: ShardId::default(), node: owner.node, revision, savepoint, steps }
        };
        let sender = Sender::Holder { locks: locks.holder(), releases: false };
        spill(&Sending { cluster, sender }, round, SPILL_TIMEOUT).await
    }
}

impl RowLocks {
    /// Returns the spills that have writes.
    #[must_use]
    pub fn spills(&self) -> Vec<SpillRef> {
        self.0.spills()
    }

    /// Whether a table has a spill. All its further writes must then be spilled before the commit,
    /// even if the earlier ones are undone.
    #[must_use]
    pub fn has_spill(&self, table: TableId) -> bool {
        self.0.ledger.lock().spills.tables.contains_key(&table)
    }

    /// Returns the stamp of the last round of a table's spill, if that has writes.
    #[must_use]
    pub fn last_spilled(&self, table: TableId) -> Option<u64> {
        let spills = &self.0.ledger.lock().spills;
        spills.tables.get(&table).filter(|_| spills.has_writes(table))?.stamps.last().copied()
    }

    /// Checks that no round has failed.
    ///
    /// # Errors
    /// The error of that round.
    pub fn check_spills(&self) -> Result<(), RequestError> {
        self.0.ledger.lock().spills.failure.clone().map_or(Ok(()), Err)
    }

    /// Undoes the rounds after a stamp. The transaction's own requests say so at once.
    pub fn undo_spills(&self, stamp: u64) -> Releasing {
        let mut changed = Vec::new();
        for entry in self.0.ledger.lock().spills.tables.values_mut() {
            let before = entry.spill.undone.clone();
            let kept = entry.rounds_until(stamp);
            if kept < entry.spill.round {
                entry.spill.undone.add(kept + 1, entry.spill.round);
            }
            changed.extend((entry.spill.undone != before).then(|| entry.spill.clone()));
        }
        let holder = self.holder();
        Releasing::of((!changed.is_empty()).then_some(async move {
            holder.change_all(changed.into_iter().map(SpillCommand::Undo), RELEASE_WITHIN).await;
        }))
    }

    /// Discards the spill of a table, unless it is committed.
    pub fn discard_spill(&self, table: TableId) -> Releasing {
        let removed = self.0.ledger.lock().spills.tables.remove(&table);
        let holder = self.holder();
        Releasing::of(removed.map(async move |entry| {
            holder.change_all([SpillCommand::Discard(entry.spill.id)], RELEASE_WITHIN).await;
        }))
    }

    /// Waits until the shards have drained committed spills, or have stopped making progress. Their
    /// leaders complete the work in any case.
    pub async fn drain(&self, spills: &[SpillRef]) {
        self.0.change_all(spills.iter().map(|it| SpillCommand::Drain(it.id)), SPILL_TIMEOUT).await;
    }
}

impl Holder {
    pub(super) async fn discard(&self, spills: SpillLedger) {
        let commands = spills.tables.into_values().map(|it| SpillCommand::Discard(it.spill.id));
        self.change_all(commands, RELEASE_WITHIN).await;
    }

    pub(in crate::transactions) fn spills(&self) -> Vec<SpillRef> {
        self.ledger.lock().spills.written().cloned().collect()
    }

    async fn change_all(
        &self,
        commands: impl IntoIterator<Item = SpillCommand>,
        timeout: Duration,
    ) {
        let cluster = &*self.locks.cluster;
        let changes =
            Vec::from_iter(commands).into_iter().map(|it| change_spill(cluster, it, timeout));
        for error in join_all(changes).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "leaving a spill to the leaders of its shards");
        }
    }
}

impl SpillLedger {
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    pub(super) fn has_writes(&self, table: TableId) -> bool {
        self.tables.get(&table).is_some_and(|it| !it.spill.undone.includes_all(it.spill.round))
    }

    /// Returns the spills that may have rows of a table.
    pub(super) fn on(&self, table: TableId) -> Vec<SpillRef> {
        let all = self.tables.values().map(|entry| &entry.spill);
        all.filter(|it| it.table.id == table || table == ENTRIES.table.id).cloned().collect()
    }

    /// Returns the stamp of a round, or `None` for round zero.
    pub(super) fn stamp(&self, table: TableId, round: u64) -> Option<u64> {
        let at = usize::try_from(round.checked_sub(1)?).ok()?;
        self.tables.get(&table)?.stamps.get(at).copied()
    }

    fn written(&self) -> impl Iterator<Item = &SpillRef> {
        self.tables.values().map(|it| &it.spill).filter(|it| self.has_writes(it.table.id))
    }

    fn entry(&mut self, owner: u64, table: &Table) -> &mut Entry {
        self.tables.entry(table.id).or_insert_with(|| {
            self.last_number += 1;
            let id = SpillId { owner, number: self.last_number };
            let spill = SpillRef { id, table: table.to_ref(), round: 0, undone: Undone::default() };
            Entry { spill, stamps: Vec::new() }
        })
    }
}

impl Entry {
    fn rounds_until(&self, stamp: u64) -> u64 {
        self.stamps.partition_point(|it| *it <= stamp) as u64
    }
}
