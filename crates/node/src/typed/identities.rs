//! Hands out the values of identity columns from blocks that the node reserves in the meta shard.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::rules::typed::TypedChange;
use breccia_meta::rules::typed::identities::{CounterChange, value_max};
use breccia_meta::{ClusterState, MetaReply, MetaWrite};
use breccia_types::{Level, RequestError, Table, TableId, Violation};
use futures::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use super::{BUSY, TypedTables, write_of};
use crate::base::context;
use crate::base::outcome::{after_change, definite};

/// The usual and the largest size of a block. Every reservation makes all nodes reload the cluster
/// state, so a block that lasts less than [`BLOCK_LIFE_MIN`] is followed by one of twice the size.
const BLOCK_VALUES: u32 = 1_000;
const BLOCK_VALUES_MAX: u32 = 128_000;
const BLOCK_LIFE_MIN: Duration = Duration::from_secs(1);
/// A column has room for at least this many blocks, so that restarts do not exhaust a `smallint`.
const BLOCKS_MIN: i64 = 1_000;
/// How long a node below [`Level::SMALL_STATEMENTS`] may draw from an invalidated block.
const UNANNOUNCED_BLOCK_LIFE: Duration = Duration::from_millis(275);

/// The blocks that a node has reserved.
#[derive(Default)]
pub(crate) struct Reservations(parking_lot::Mutex<HashMap<CounterId, Arc<Mutex<Block>>>>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CounterId {
    family: TableId,
    column: u16,
}

#[derive(Default)]
struct Block {
    epoch: i64,
    /// The predecessors of the remaining values, so that the range can express `i64::MAX`.
    unused: Range<i64>,
    size: u32,
    reserved_at: Option<Instant>,
    /// A value above which all blocks of this epoch are known to lie.
    floor: Option<i64>,
}

/// Exclusive access to this node's block for one column.
struct Sequence<'t> {
    table: &'t Table,
    id: CounterId,
    value_max: i64,
    block: OwnedMutexGuard<Block>,
}

impl TypedTables {
    /// Returns ascending values for an identity column, which no other call returns.
    ///
    /// # Errors
    /// [`RequestError::Violation`] if the column has run out of values,
    /// [`RequestError::TableDropped`] if the table or the identity is gone,
    /// [`RequestError::NotPermitted`] without the permission `write`, or any error of writing to
    /// the meta shard.
    pub fn next_identities<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        count: usize,
    ) -> BoxFuture<'a, Result<Vec<i64>, RequestError>> {
        Box::pin(async move {
            self.catalog.check_writer(&table.name)?;
            let mut sequence = self.sequence(table, column).await?;
            let mut values = Vec::new();
            while values.len() < count {
                let missing = count - values.len();
                if sequence.block.unused.is_empty() {
                    Box::pin(self.reserve(&mut sequence, missing)).await?;
                }
                if sequence.block.unused.is_empty() {
                    return Err(sequence.exhausted(column));
                }
                values.extend(sequence.block.unused.by_ref().take(missing).map(|it| it + 1));
            }
            Ok(values)
        })
    }

    /// Makes an identity column continue with `next`, or else with its start. When this returns, no
    /// node draws from an older block.
    ///
    /// # Errors
    /// As [`TypedTables::next_identities`], but the caller needs the permission `manage`.
    pub fn restart_identity<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        next: Option<i64>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.catalog.check_rules_change(&table.name).await?;
            self.catalog.check_changeable()?;
            let write = self.sequence(table, column).await?.write(CounterChange::Restart(next));
            if self.catalog.change_audited(&write).await.map_err(after_change)? != MetaReply::Done {
                return Err(outdated(table));
            }
            self.announce_counters().await;
            Ok(())
        })
    }

    /// Waits until no node draws from a block that was invalidated before the call.
    pub async fn announce_counters(&self) {
        if self.meta.cluster.state().is_some_and(|state| state.level < Level::SMALL_STATEMENTS) {
            sleep(UNANNOUNCED_BLOCK_LIFE).await;
        }
        self.meta.announce().await;
    }

    /// Makes an identity column continue above a value that a row is about to be given.
    /// Other nodes are certain to do so only after [`TypedTables::announce_counters`].
    ///
    /// # Errors
    /// As [`TypedTables::next_identities`].
    pub fn raise_identity<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        used: i64,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.catalog.check_writer(&table.name)?;
            let mut sequence = self.sequence(table, column).await?;
            // A value that does not fit the column is never stored, and must not exhaust it.
            if sequence.block.floor >= Some(used) || used > sequence.value_max {
                return Ok(());
            }
            let write = sequence.write(CounterChange::Raise(used));
            if self.meta.change(&write).await.map_err(definite)? != MetaReply::Done {
                return Err(outdated(table));
            }
            let CounterId { family, column } = sequence.id;
            let epoch = self.meta.cluster.known_state()?.rules.typed.epoch(family, column);
            *sequence.block = Block { epoch, floor: Some(used), ..Block::default() };
            Ok(())
        })
    }

    async fn sequence<'t>(
        &self,
        table: &'t Table,
        column: &str,
    ) -> Result<Sequence<'t>, RequestError> {
        let state = self.meta.cluster.known_state()?;
        let rules = state.typed.get(&table.id).into_iter().chain(state.enforced_rule(table.id));
        let mut columns = rules.filter_map(|rule| rule.schema.column(column));
        let column = columns.rfind(|it| it.identity.is_some()).ok_or_else(|| outdated(table))?;
        let id = CounterId { family: state.rules.typed.family(table.id), column: column.id.0 };
        self.meta.confirm().await.map_err(definite)?;
        let locking = self.reservations.block(id, &state).lock_owned();
        let mut block = timeout_at(context::deadline(), locking).await.or(Err(BUSY))?;
        let epoch = self.meta.cluster.known_state()?.rules.typed.epoch(id.family, id.column);
        if block.epoch < epoch {
            *block = Block { epoch, ..Block::default() };
        }
        Ok(Sequence { table, id, value_max: value_max(column), block })
    }

    async fn reserve(
        &self,
        sequence: &mut Sequence<'_>,
        missing: usize,
    ) -> Result<(), RequestError> {
        // A recovery must first skip the values whose reservations it has lost.
        self.catalog.check_changeable()?;
        let size = sequence.next_size();
        let count = u32::try_from(missing).unwrap_or(u32::MAX).max(size);
        let write = sequence.write(CounterChange::Reserve(count));
        let reply = self.meta.change(&write).await.map_err(definite)?;
        let MetaReply::Reserved { after, last, epoch } = reply else {
            return Err(outdated(sequence.table));
        };
        let reserved_at = Some(Instant::now());
        *sequence.block = Block { epoch, unused: after..last, size, reserved_at, floor: None };
        Ok(())
    }
}

impl Reservations {
    fn block(&self, id: CounterId, state: &ClusterState) -> Arc<Mutex<Block>> {
        let mut blocks = self.0.lock();
        if let Some(block) = blocks.get(&id) {
            return Arc::clone(block);
        }
        let families: HashSet<_> =
            state.typed.keys().map(|it| state.rules.typed.family(*it)).collect();
        blocks.retain(|other, _| families.contains(&other.family));
        Arc::clone(blocks.entry(id).or_default())
    }
}

impl Sequence<'_> {
    fn next_size(&self) -> u32 {
        let is_busy = self.block.reserved_at.is_some_and(|at| at.elapsed() < BLOCK_LIFE_MIN);
        let wanted = if is_busy { self.block.size * 2 } else { BLOCK_VALUES };
        let share = u32::try_from(self.value_max / BLOCKS_MIN).unwrap_or(u32::MAX);
        wanted.min(share).min(BLOCK_VALUES_MAX)
    }

    fn write(&self, step: CounterChange) -> MetaWrite {
        let name = self.table.name.clone();
        write_of(TypedChange::Count { name, table: self.table.id, column: self.id.column, step })
    }

    fn exhausted(&self, column: &str) -> RequestError {
        RequestError::Violation(Box::new(Violation {
            state: "2200H".to_owned(),
            table: self.table.name.clone(),
            key: String::new(),
            column: Some(column.to_owned()),
            constraint: None,
            message: format!("the identity {column:?} has reached its maximum, {}", self.value_max),
            detail: None,
        }))
    }
}

/// The error after which a caller looks up the table and its schema again.
const fn outdated(table: &Table) -> RequestError {
    RequestError::TableDropped { id: table.id }
}
