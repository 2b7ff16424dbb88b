//! Takes the values of identity columns and sequences from the leader of the meta shard.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::rules::typed::identities::CounterChange;
use breccia_meta::{ClusterState, MetaReply};
use breccia_router::{Consistency, ShardRead};
use breccia_schema::{Error, SqlState, violation};
use breccia_types::{Level, RequestError, ShardId, Table, TableId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout_at};

use super::{BUSY, TypedTables};
use crate::base::context;
use crate::base::draws::{self, Block, CounterId, Draw, Run};
use crate::base::outcome::{after_change, definite};

/// How long a node below [`Level::SMALL_STATEMENTS`] may draw from an invalidated block.
const UNANNOUNCED_BLOCK_LIFE: Duration = Duration::from_millis(275);

/// The counters that a node has used.
#[derive(Default)]
pub(crate) struct Reservations(Mutex<HashMap<CounterId, Arc<Counter>>>);

/// The state of a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counted {
    /// The value that was used last, or else the start.
    pub last_value: i64,
    /// Whether that value has been used.
    pub is_called: bool,
}

#[derive(Default)]
struct Counter {
    /// The callers who will share the next request, each with the number of values that it needs.
    waiting: Mutex<Vec<(usize, oneshot::Sender<Vec<i64>>)>>,
    /// The values that `cache` lets the node keep. Its holder sends the request.
    cached: tokio::sync::Mutex<Block>,
    /// An epoch, and a value that all its further values are known to follow.
    floor: Mutex<Option<(i64, i64)>>,
}

impl TypedTables {
    /// Returns values for an identity column, which no other call returns. Unless the identity has a
    /// cache, they follow those of all calls that have ended, on any node.
    ///
    /// # Errors
    /// [`RequestError::Violation`] if the column has run out of values,
    /// [`RequestError::TableDropped`] if the table or the identity is gone,
    /// [`RequestError::NotPermitted`] without the permission `write`, or any error of reaching the
    /// meta shard.
    pub fn next_identities<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        count: usize,
    ) -> BoxFuture<'a, Result<Vec<i64>, RequestError>> {
        Box::pin(async move {
            self.catalog.check_writer(&table.name)?;
            let (draw, counter) = self.counter(table, column).await?;
            let sharing = timeout_at(context::deadline(), self.share(&counter, draw, count));
            let values = sharing.await.or(Err(BUSY))??;
            if values.len() == count {
                return Ok(values);
            }
            let message = format!("the sequence of {column:?} has reached its last value");
            let error = Error::new(SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED, message);
            Err(violation(&error.with_table(&table.name).with_column(column), &[]).into())
        })
    }

    /// Returns the state of an identity column.
    ///
    /// # Errors
    /// As [`TypedTables::next_identities`], but the caller needs only to see the table.
    pub fn counted<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
    ) -> BoxFuture<'a, Result<Counted, RequestError>> {
        Box::pin(async move {
            let (draw, _) = self.counter(table, column).await?;
            let last = self.ask_leader(draw).await?.after;
            let steps = draw.identity.steps;
            let is_called = last != draw.identity.before_start()
                && steps.later(last, steps.first(draw.ty)) == last;
            let last_value = if is_called { last } else { last.saturating_add(steps.increment) };
            Ok(Counted { last_value, is_called })
        })
    }

    /// Makes an identity column continue with `next`, or else with its start. When this returns, no
    /// node draws an earlier value.
    ///
    /// # Errors
    /// As [`TypedTables::next_identities`], but the caller needs the permission `manage`.
    pub fn restart_identity<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        next: Option<i64>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.reset(table, column, CounterChange::Restart(next)))
    }

    /// Like [`TypedTables::restart_identity`], but continues after a value.
    ///
    /// # Errors
    /// As [`TypedTables::restart_identity`].
    pub fn set_identity<'a>(
        &'a self,
        table: &'a Table,
        column: &'a str,
        last: i64,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.reset(table, column, CounterChange::Set(last)))
    }

    async fn reset(
        &self,
        table: &Table,
        column: &str,
        step: CounterChange,
    ) -> Result<(), RequestError> {
        self.catalog.check_rules_change(&table.name).await?;
        self.catalog.check_changeable()?;
        let write = self.counter(table, column).await?.0.write(&table.name, step);
        if self.catalog.change_audited(&write).await.map_err(after_change)? != MetaReply::Done {
            return Err(outdated(table.id));
        }
        self.announce_counters().await;
        Ok(())
    }

    /// Waits until no node draws from a block that was invalidated before the call.
    pub async fn announce_counters(&self) {
        if self.meta.cluster.state().is_some_and(|state| state.level < Level::SMALL_STATEMENTS) {
            sleep(UNANNOUNCED_BLOCK_LIFE).await;
        }
        self.meta.announce().await;
    }

    /// Makes an identity column continue after a value that a row is about to be given.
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
            let (draw, counter) = self.counter(table, column).await?;
            let steps = draw.identity.steps;
            let is_passed = counter.floor.lock().is_some_and(|(epoch, floor)| {
                epoch >= draw.epoch && steps.later(floor, used) == floor
            });
            // A value that does not fit the column is never stored, and must not exhaust it.
            if is_passed || used > steps.max(draw.ty) {
                return Ok(());
            }
            let write = draw.write(&table.name, CounterChange::Raise(used));
            if self.meta.change(&write).await.map_err(definite)? != MetaReply::Done {
                return Err(outdated(table.id));
            }
            let CounterId { family, column } = draw.id;
            let epoch = self.meta.cluster.known_state()?.rules.typed.epoch(family, column);
            *counter.floor.lock() = Some((epoch, used));
            Ok(())
        })
    }

    /// Returns a request for no values, and this node's part of the counter.
    async fn counter(
        &self,
        table: &Table,
        column: &str,
    ) -> Result<(Draw, Arc<Counter>), RequestError> {
        self.meta.confirm().await.map_err(definite)?;
        let state = self.meta.cluster.known_state()?;
        let rules = state.typed.get(&table.id).into_iter().chain(state.enforced_rule(table.id));
        let columns = rules.filter_map(|rule| rule.schema.column(column));
        let found = columns.filter_map(|it| Some((it, it.identity?))).next_back();
        let (column, identity) = found.ok_or_else(|| outdated(table.id))?;
        let id = CounterId { family: state.rules.typed.family(table.id), column: column.id.0 };
        let epoch = state.rules.typed.epoch(id.family, id.column);
        let draw = Draw { id, table: table.id, epoch, identity, ty: column.ty, count: 0 };
        Ok((draw, self.reservations.counter(id, &state)))
    }

    /// Returns up to `count` values. One request serves all callers who have arrived before it is
    /// sent, and no later one, whose values must follow those that other nodes got meanwhile.
    async fn share(
        &self,
        counter: &Counter,
        draw: Draw,
        count: usize,
    ) -> Result<Vec<i64>, RequestError> {
        loop {
            let (sender, mut receiver) = oneshot::channel();
            counter.waiting.lock().push((count, sender));
            let mut cached = tokio::select! {
                biased;
                values = &mut receiver => match values {
                    Ok(values) => return Ok(values),
                    // The caller who has sent the request has failed, or was canceled.
                    Err(_) => continue,
                },
                cached = counter.cached.lock() => cached,
            };
            let mut waiting = std::mem::take(&mut *counter.waiting.lock());
            waiting.retain(|(_, sender)| !sender.is_closed());
            let epoch =
                self.meta.cluster.known_state()?.rules.typed.epoch(draw.id.family, draw.id.column);
            let total = waiting.iter().map(|(count, _)| count).sum();
            let mut values =
                self.fetch(&mut cached, Draw { epoch, ..draw }, total).await?.into_iter();
            for (count, sender) in waiting {
                _ = sender.send(values.by_ref().take(count).collect());
            }
            if let Ok(values) = receiver.try_recv() {
                return Ok(values);
            }
        }
    }

    /// Returns fewer values than `count` only if the sequence is exhausted.
    async fn fetch(
        &self,
        cached: &mut Block,
        draw: Draw,
        count: usize,
    ) -> Result<Vec<i64>, RequestError> {
        let steps = draw.identity.steps;
        let mut values = Vec::with_capacity(count);
        while values.len() < count {
            let missing = u32::try_from(count - values.len()).unwrap_or(u32::MAX);
            if !cached.serves(&draw) || cached.unused.count == 0 {
                // A recovery must first skip the values whose reservations it has lost.
                self.catalog.check_changeable()?;
                let draw = Draw { count: missing.max(steps.cache), ..draw };
                if self.meta.cluster.known_state()?.level >= Level::SPILLS {
                    *cached = Block::of(&draw, self.ask_leader(draw).await?);
                } else {
                    // The leader may have an older version, which does not know the request.
                    let reply =
                        self.meta.change(&cached.reservation(&draw)).await.map_err(definite)?;
                    cached
                        .refill(&draw, &reply)
                        .then_some(())
                        .ok_or_else(|| outdated(draw.table))?;
                }
            }
            let run = cached.unused.take(missing, steps.increment);
            if run.count == 0 {
                break;
            }
            values.extend(run.values(steps.increment));
        }
        Ok(values)
    }

    async fn ask_leader(&self, draw: Draw) -> Result<Run, RequestError> {
        let request = serde_json::to_vec(&draw).map_err(RequestError::internal)?.into();
        let read = ShardRead {
            service: draws::SERVICE_ID,
            request,
            consistency: Consistency::Linearizable,
        };
        let reply = self.meta.router.read(ShardId::META, read, context::deadline()).await;
        let run: Option<Run> =
            serde_json::from_slice(&reply.map_err(definite)?).map_err(RequestError::internal)?;
        run.ok_or_else(|| outdated(draw.table))
    }
}

impl Reservations {
    fn counter(&self, id: CounterId, state: &ClusterState) -> Arc<Counter> {
        let mut counters = self.0.lock();
        if let Some(counter) = counters.get(&id) {
            return Arc::clone(counter);
        }
        let families: HashSet<_> =
            state.typed.keys().map(|it| state.rules.typed.family(*it)).collect();
        counters.retain(|other, _| families.contains(&other.family));
        Arc::clone(counters.entry(id).or_default())
    }
}

/// The error after which a caller looks up the table and its schema again.
const fn outdated(id: TableId) -> RequestError {
    RequestError::TableDropped { id }
}
