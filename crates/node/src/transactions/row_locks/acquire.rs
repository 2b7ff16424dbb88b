//! Requests locks from the leaders: at once from all, and in order after a conflict.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use breccia_activity::trace;
use breccia_shard::kv::codec::decode_read_reply;
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::read::KvReadReply;
use breccia_types::table::TableRef;
use breccia_types::{RequestError, ShardId};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep_until};

use super::{Holder, LockOptions, LockedRow};
use crate::base::context;
use crate::storage::row_locks::{Call, Granted, LockCall, Want};
use crate::transactions::locks::LockError;

/// The number of calls in flight, and the most locks in each.
const CALLS_AT_ONCE: usize = 16;
const CALL_LOCKS_MAX: usize = 1_024;
/// The most bytes of rows that one request collects.
const ROWS_BYTES_MAX: usize = 4 * TRANSACTION_BYTES_MAX;
/// The time that a call gets under a shorter lock timeout, which must not fail a free row.
const CALL_TIME_MIN: Duration = Duration::from_secs(1);

/// One request for locks in a table.
pub(super) struct Acquisition<'a> {
    pub(super) holder: &'a Holder,
    pub(super) table: TableRef,
    pub(super) options: LockOptions,
    pub(super) wants: Vec<Want>,
    /// The result for each want.
    pub(super) results: Vec<LockedRow>,
    /// The owners in the way of some want.
    pub(super) blockers: Vec<u64>,
    pub(super) row_bytes: usize,
}

/// The reply to a call, which may cover only the first of its wants, or none.
#[derive(Default)]
struct Progress {
    results: Vec<LockedRow>,
    blockers: Vec<u64>,
}

impl Acquisition<'_> {
    /// Takes the locks that are free.
    pub(super) async fn probe(&mut self) -> Result<(), LockError> {
        let mut open = Vec::from_iter(0..self.wants.len());
        while !open.is_empty() {
            let mut groups = self.divide(&std::mem::take(&mut open));
            // The calls of one shard must not overlap, because each needs the token of the last.
            for positions in groups.values_mut() {
                open.append(&mut positions.split_off(CALL_LOCKS_MAX.min(positions.len())));
            }
            let this = &*self;
            let calls = groups.into_iter().map(|(shard, positions)| async move {
                this.call(shard, &positions, false).await.map(|progress| (positions, progress))
            });
            let replies: Vec<_> = stream::iter(Vec::from_iter(calls))
                .buffer_unordered(CALLS_AT_ONCE)
                .try_collect()
                .await?;
            for (mut positions, progress) in replies {
                open.append(&mut positions.split_off(progress.results.len()));
                self.accept(&positions, progress.results)?;
                if self.blockers.is_empty() {
                    self.blockers = progress.blockers;
                }
            }
        }
        Ok(())
    }

    /// Takes the locks at these positions one after the other. All transactions use the same order,
    /// so two equal statements cannot deadlock.
    pub(super) async fn wait(&mut self, mut open: Vec<usize>) -> Result<(), LockError> {
        open.sort_by_key(|at| self.wants.get(*at).map(|it| (it.slot, it.target.key().cloned())));
        let began = Instant::now();
        let locks = &self.holder.locks;
        let mut open = open.as_slice();
        let result = async {
            while !open.is_empty() {
                let placement = locks.cluster.view.placement();
                let shard_of =
                    |at: &usize| self.wants.get(*at).map(|it| placement.shard_of(it.slot));
                let Some(shard) = open.first().and_then(shard_of) else { break };
                let positions =
                    open.iter().take(CALL_LOCKS_MAX).take_while(|at| shard_of(at) == Some(shard));
                let positions = Vec::from_iter(positions.copied());
                let progress = self.await_first(shard, &positions).await?;
                open = open.get(progress.results.len()..).unwrap_or_default();
                self.accept(&positions, progress.results)?;
                self.blockers = progress.blockers;
            }
            Ok(())
        };
        let result = result.await;
        trace::on_waited_for_lock(began.into_std(), Instant::now().into_std());
        result
    }

    /// Calls a shard until it has granted at least the first lock, or has been split.
    async fn await_first(
        &self,
        shard: ShardId,
        positions: &[usize],
    ) -> Result<Progress, LockError> {
        let Holder { locks, owner, .. } = self.holder;
        let waiting = locks.owners.wait(*owner, self.blockers.clone(), locks.cluster.clock.now());
        let began = Instant::now();
        let mut is_blocked = !self.blockers.is_empty();
        loop {
            let limit = self.options.timeout.filter(|_| is_blocked);
            let timed_out = async {
                match limit {
                    Some(limit) => sleep_until(began + limit).await,
                    None => pending().await,
                }
            };
            let progress = tokio::select! {
                biased;
                progress = self.call(shard, positions, true) => progress?,
                () = waiting.deadlocked.cancelled() => return Err(LockError::Deadlock),
                () = timed_out => return Err(LockError::Timeout),
            };
            if !progress.results.is_empty() || progress.blockers.is_empty() {
                return Ok(progress);
            }
            is_blocked = true;
            waiting.set_blockers(progress.blockers);
        }
    }

    fn divide(&self, positions: &[usize]) -> BTreeMap<ShardId, Vec<usize>> {
        let placement = self.holder.locks.cluster.view.placement();
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (at, want) in positions.iter().filter_map(|at| Some((*at, self.wants.get(*at)?))) {
            groups.entry(placement.shard_of(want.slot)).or_default().push(at);
        }
        groups
    }

    /// Makes no progress if the shard has been split.
    async fn call(
        &self,
        shard: ShardId,
        positions: &[usize],
        waits: bool,
    ) -> Result<Progress, LockError> {
        let holder = self.holder;
        let is_first = !holder.ledger.lock().parts.contains_key(&shard);
        let Some(call) = self.lock_call(shard, positions, waits).map(Call::Lock) else {
            return Ok(Progress::default());
        };
        // A call also waits for prepared writes, which is a wait for locks.
        let limit = self.options.timeout.map(|limit| Instant::now() + limit.max(CALL_TIME_MIN));
        let limit = limit.filter(|limit| *limit < context::deadline());
        let reply = match holder.call(shard, &call, limit.unwrap_or_else(context::deadline)).await {
            Ok(Some(reply)) => reply,
            Ok(None) => return Ok(Progress::default()),
            Err(RequestError::DeadlineExceeded) if limit.is_some() => {
                return Err(LockError::Timeout);
            }
            Err(error) => return Err(error.into()),
        };
        if reply.is_empty() {
            let is_harmless = holder.ledger.lock().forgive_loss(shard);
            return if is_harmless { Ok(Progress::default()) } else { Err(LockError::RowsLost) };
        }
        let Granted { token, wants, blockers, rows, rounds } =
            Granted::decode(reply).map_err(RequestError::internal)?;
        let mut ledger = holder.ledger.lock();
        if !matches!(&call, Call::Lock(call) if call.is_fruitless(&wants)) {
            ledger.parts.entry(shard).and_modify(|part| part.token = Some(token));
        } else if is_first {
            ledger.parts.remove(&shard);
        }
        let rows: Vec<Option<Row>> = if rows.is_empty() {
            vec![None; wants.len()]
        } else {
            match decode_read_reply(rows).map_err(RequestError::internal)? {
                KvReadReply::Row(row) => vec![row],
                KvReadReply::Rows(rows) => rows,
                _ => return Err(RequestError::internal("unexpected response to a lock").into()),
            }
        };
        let stamp_of = |at| rounds.get(at).and_then(|it| ledger.spills.stamp(self.table.id, *it));
        let results = wants
            .into_iter()
            .zip(rows)
            .enumerate()
            .map(|(at, (is_granted, row))| LockedRow { is_granted, row, spilled_at: stamp_of(at) });
        Ok(Progress { results: results.take(positions.len()).collect(), blockers })
    }

    /// Returns `None` if the shard has been split.
    fn lock_call(&self, shard: ShardId, positions: &[usize], waits: bool) -> Option<LockCall> {
        let Holder { locks, owner, ledger, .. } = self.holder;
        let mut ledger = ledger.lock();
        Some(LockCall {
            owner: *owner,
            token: ledger.part(shard, &locks.cluster.view.placement())?.token,
            table: self.table,
            held: ledger.modes(self.table.id),
            wants: positions.iter().filter_map(|at| self.wants.get(*at).cloned()).collect(),
            waits,
            reads: self.options.reads,
            revision: self.options.revision,
            spills: ledger.spills.on(self.table.id),
        })
    }

    fn accept(&mut self, positions: &[usize], results: Vec<LockedRow>) -> Result<(), LockError> {
        let mut ledger = self.holder.ledger.lock();
        for (&at, result) in positions.iter().zip(results) {
            let Some((want, place)) = self.wants.get(at).zip(self.results.get_mut(at)) else {
                continue;
            };
            // A table counts as locked only once all shards have granted it.
            if result.is_granted && !want.target.is_everywhere() {
                ledger.grant(want.number);
            }
            self.row_bytes += result.row.as_ref().map_or(0, |row| row.value.len());
            *place = result;
        }
        if self.row_bytes > ROWS_BYTES_MAX {
            let commands = self.wants.len();
            let bytes = self.row_bytes;
            return Err(RequestError::TransactionTooLarge { commands, bytes }.into());
        }
        Ok(())
    }
}
