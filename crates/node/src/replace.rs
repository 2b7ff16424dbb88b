//! Replaces all rows of a table at once: a staged copy is loaded, published, and perhaps rolled
//! back.

mod retries;

use std::sync::Arc;
use std::time::Duration;

pub use breccia_meta::rules::LoadStep;
use breccia_meta::rules::{HOLD_LEASE, LOAD_NAME_BYTES_MAX, RulesChange};
use breccia_meta::{MetaReply, MetaWrite};
use breccia_shard::rules::TableRules;
use breccia_shard::watched::{Probe, WRITTEN};
use breccia_types::limits::{KEPT_FOR_MAX, PREVIOUS_KEPT_DEFAULT};
use breccia_types::redis::Database;
use breccia_types::table::{PREVIOUS_SUFFIX, check_name, staged_name};
use breccia_types::{Level, RequestError, ShardId, Table, TableId, TableOptions, Timestamp};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::base::catalog::Catalog;
use crate::base::meta::MetaLog;
use crate::base::outcome::{after_change, definite};
use crate::base::view::ClusterView;
use crate::base::{context, objects};

/// How often a frozen table is checked for prepared transactions.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// The options of [`Replacer::publish`](crate::Replacer::publish).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublishOptions {
    /// How long the replaced rows are kept for a rollback. The default is one day.
    pub keep_previous: Duration,
    /// Whether a staged copy without rows may be published.
    pub allow_empty: bool,
    /// The id that the staged copy must have. With it, a retry succeeds if the copy is live
    /// already.
    pub staged: Option<TableId>,
    /// Whether a copy may be published although a load into it has not finished.
    pub allow_unfinished: bool,
    /// Whether the publish fails with [`RequestError::TableExists`] instead of replacing a table.
    pub if_absent: bool,
}

impl Default for PublishOptions {
    fn default() -> Self {
        Self {
            keep_previous: PREVIOUS_KEPT_DEFAULT,
            allow_empty: false,
            staged: None,
            allow_unfinished: false,
            if_absent: false,
        }
    }
}

/// The result of a publish or a rollback.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Switched {
    /// The table that is now live.
    pub table: Arc<Table>,
    /// How long the switch took. Requests for the table waited at most about this long.
    pub pause: Duration,
    /// Until when the replaced rows are kept, if they are.
    pub kept_until: Option<Timestamp>,
    /// The loads into the published copy that had not finished, so that it may lack rows. The
    /// retry of a publish that has already happened lists none.
    pub unfinished_loads: Vec<String>,
}

/// The status of a staged copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StagedStatus {
    /// When the copy was created.
    pub staged_at: Timestamp,
    /// The number of loads into the copy that are running or have failed.
    pub unfinished_loads: usize,
}

/// Stages, publishes and rolls back tables on behalf of one caller.
#[derive(Clone)]
pub struct Replacer {
    pub(crate) view: Arc<ClusterView>,
    pub(crate) catalog: Arc<dyn Catalog>,
    pub(crate) meta: MetaLog,
    pub(crate) discards_writes: bool,
}

/// The check that a switch discards no writes.
struct Guard {
    copy: TableId,
    hold: u64,
    probe: Probe,
    /// The error if the live table has been written.
    rejection: RequestError,
}

/// The words in which errors describe a publish or a rollback.
struct Wording {
    since: &'static str,
    remedy: &'static str,
}

const PUBLISH: Wording = Wording {
    since: "its copy was staged",
    remedy: "stop its writers and load it again with --discard, or publish",
};
const ROLLBACK: Wording =
    Wording { since: "it was published", remedy: "export the rows that you need, and roll back" };

impl Replacer {
    /// Sets whether a publish or rollback may discard the writes that the live table has received
    /// since its copy was staged, or since it was published. By default, they make it fail.
    #[must_use]
    pub const fn discard_writes(mut self, discards: bool) -> Self {
        self.discards_writes = discards;
        self
    }

    /// Creates the empty table `NAME:next`, which [`Self::publish`] makes live. Without
    /// `options`, it has those of the live table, which need not exist. With `discard`, an existing
    /// staged copy is dropped.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a staged copy exists or the table cannot be replaced,
    /// or as [`Node::create_table`](crate::Node::create_table).
    pub fn stage<'a>(
        &'a self,
        name: &'a str,
        options: Option<TableOptions>,
        discard: bool,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_replaceable(name).await?;
            options.as_ref().map(TableOptions::check).transpose()?;
            if self.view.table(name).is_ok() {
                // The copy cannot be used until every shard watches the live table.
                self.catalog.send_rules(&TableRules::default()).await.map_err(definite)?;
            }
            let change = RulesChange::Stage { name: name.to_owned(), options, discard };
            match self.catalog.change_table(name, &MetaWrite::Rules { change }).await {
                Err(RequestError::TableExists { .. }) => Err(RequestError::rejected(format!(
                    "table {name:?} already has a staged copy, from a load that was interrupted or \
                 is still running; use --discard to drop it"
                ))),
                staged => {
                    let staged = staged?;
                    if !self.view.known_state()?.rules.indexes(staged.id).is_empty() {
                        // While the copy is empty, its indexes need no build.
                        self.catalog.try_install_rules().await;
                    }
                    self.catalog.fence_predecessors(&staged.name).await.map_err(after_change)?;
                    Ok(staged)
                }
            }
        })
    }

    /// Records a step of a load into the staged copy with the id `staged`, so that a publish
    /// notices if the load does not finish.
    ///
    /// # Errors
    /// [`RequestError::TableDropped`] if the copy was dropped or published, or as
    /// [`Self::stage`].
    pub fn record_load<'a>(
        &'a self,
        name: &'a str,
        staged: TableId,
        load: String,
        step: LoadStep,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.catalog.check_rules_change(name).await?;
            if !(1..=LOAD_NAME_BYTES_MAX).contains(&load.len()) || load.contains(char::is_control) {
                let reason = format!(
                    "it must have 1 to {LOAD_NAME_BYTES_MAX} bytes, and no control characters"
                );
                return Err(RequestError::InvalidArgument { argument: "load", reason });
            }
            let change = RulesChange::RecordLoad { name: name.to_owned(), staged, load, step };
            match self.catalog.change_table(name, &MetaWrite::Rules { change }).await {
                Err(RequestError::UnknownTable { .. }) => {
                    Err(RequestError::TableDropped { id: staged })
                }
                recorded => recorded.map(drop),
            }
        })
    }

    /// Gives a table's name to its staged copy. Every request sees either the old rows or the new
    /// ones. The old rows are kept as `NAME:previous`, in place of any earlier ones.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`] if there is no staged copy; [`RequestError::InvalidArgument`]
    /// if it is empty or has another id, or if the live table has been written since it was staged;
    /// [`RequestError::LockTimeout`] if a transaction on that table does not end.
    /// After [`RequestError::OutcomeUnknown`] or
    /// [`RequestError::DeadlineExceeded`], the switch may have happened, and the table is then
    /// available again as soon as all shards are.
    pub fn publish<'a>(
        &'a self,
        name: &'a str,
        options: PublishOptions,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        self.repeat_if_overtaken(name, options.staged, move || async move {
            self.check_replaceable(name).await?;
            if options.keep_previous > KEPT_FOR_MAX {
                let reason = "it must be at most ten years".to_owned();
                return Err(RequestError::InvalidArgument { argument: "keep_previous", reason });
            }
            let live = self.view.table(name).ok();
            let staged = match live.as_ref().filter(|live| Some(live.id) == options.staged) {
                Some(published) => published.id,
                None => self.check_staged(name, options).await?,
            };
            let unfinished_loads = self.check_loads(name, staged, options)?;
            let (publish, guard) = if options.if_absent || live.is_none() && !self.discards_writes {
                (RulesChange::PublishIfAbsent { name: name.to_owned(), staged }, None)
            } else {
                let hold = self.new_hold()?;
                let keep = options.keep_previous;
                let guard = self.guard(live.as_deref(), staged, hold, &PUBLISH)?;
                (RulesChange::Publish { name: name.to_owned(), staged, keep, hold }, guard)
            };
            match self.switch(name, publish, staged_name(name), guard).await {
                Err(RequestError::TableExists { .. }) => {
                    Err(RequestError::TableExists { name: name.to_owned() })
                }
                switched => Ok(Switched { unfinished_loads, ..switched? }),
            }
        })
    }

    /// Brings back the rows that the last publish replaced, and drops the live ones. If `previous`
    /// is set, the previous copy must have that id, and a retry succeeds if it is live already.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such copy, or if the live table has been
    /// written or altered since it was published; or as [`Self::publish`].
    pub fn roll_back<'a>(
        &'a self,
        name: &'a str,
        previous: Option<TableId>,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        self.repeat_if_overtaken(name, previous, move || async move {
            self.check_replaceable(name).await?;
            let missing = || {
                RequestError::rejected(format!(
                    "table {name:?} has no previous copy: it was never replaced, is rolled back \
                 already, or the copy has expired; `breccia backup restore {name}` restores it \
                 from a backup"
                ))
            };
            let kept = self.previous_copy(name).map(|(copy, _)| copy.id);
            if kept.is_none() {
                self.view.table(name)?;
            }
            let previous = previous.or(kept).ok_or_else(missing)?;
            let state = self.view.known_state()?;
            if let Some(schema) = state.schema(previous).filter(|_| kept == Some(previous)) {
                objects::check_fit(&state, name, schema)?;
            }
            let hold = self.new_hold()?;
            let live = self.view.table(name).ok().filter(|_| kept == Some(previous));
            let guard = self.guard(live.as_deref(), previous, hold, &ROLLBACK)?;
            let rollback = RulesChange::Rollback { name: name.to_owned(), previous, hold };
            match self.switch(name, rollback, name.to_owned(), guard).await {
                Err(RequestError::UnknownTable { .. }) => Err(missing()),
                switched => switched,
            }
        })
    }

    /// Returns the previous copies that this node knows and the caller may see, sorted by name,
    /// each with the time at which it will be dropped.
    #[must_use]
    pub fn previous_copies(&self) -> Vec<(Table, Timestamp)> {
        let state = self.view.state();
        let copies = state.iter().flat_map(|state| state.previous.values());
        let seen = copies.filter(|copy| self.catalog.sees(&copy.table.name));
        seen.map(|copy| (copy.table.clone(), copy.kept_until)).collect()
    }

    /// Returns the previous copy of the table with this name, as [`Self::previous_copies`] would.
    #[must_use]
    pub fn previous_copy(&self, name: &str) -> Option<(Table, Timestamp)> {
        let state = self.view.state().filter(|_| self.catalog.sees(name))?;
        let copy = state.previous.get(&format!("{name}{PREVIOUS_SUFFIX}"))?;
        Some((copy.table.clone(), copy.kept_until))
    }

    /// Returns the status of a table, or `None` if it is not a staged copy.
    #[must_use]
    pub fn staged_status(&self, table: &Table) -> Option<StagedStatus> {
        let state = self.view.state()?;
        let staged_at = *state.rules.staged_at.get(&table.id)?;
        let unfinished_loads =
            state.rules.loads.get(&table.id).map_or(0, |loads| loads.names.len());
        Some(StagedStatus { staged_at, unfinished_loads })
    }

    async fn check_replaceable(&self, name: &str) -> Result<(), RequestError> {
        self.catalog.check_rules_change(name).await?;
        let live = self.view.table(name).ok();
        let kind = match live.and_then(|live| self.view.owner(live.id)) {
            Some(service) => format!("belongs to the service {service}"),
            None if Database::named(name).is_some() => "is a Redis database".to_owned(),
            None => {
                check_name(name)?;
                return self.catalog.fence_predecessors(name).await;
            }
        };
        Err(RequestError::rejected(format!("table {name:?} {kind}, so it cannot be replaced")))
    }

    /// Returns the id of the staged copy, if it may be published.
    async fn check_staged(
        &self,
        name: &str,
        options: PublishOptions,
    ) -> Result<TableId, RequestError> {
        let staged = self.view.table(&staged_name(name))?;
        if options.staged.is_some_and(|id| id != staged.id) {
            return Err(RequestError::rejected(format!(
                "another load has discarded and replaced the staged copy of table {name:?}"
            )));
        }
        self.catalog.fence_predecessors(&staged.name).await?;
        if !options.allow_empty && self.catalog.is_empty(&staged).await? {
            return Err(RequestError::rejected(format!(
                "{:?} has no rows; load it first, or publish it with --allow-empty (allow_empty)",
                staged.name
            )));
        }
        self.catalog.check_indexes_built(Arc::clone(&staged)).await?;
        Ok(staged.id)
    }

    /// Returns the unfinished loads of a staged copy, if it may be published in spite of them.
    fn check_loads(
        &self,
        name: &str,
        staged: TableId,
        options: PublishOptions,
    ) -> Result<Vec<String>, RequestError> {
        let loads = self.view.known_state()?.rules.loads.get(&staged).cloned().unwrap_or_default();
        let Some(first) = loads.names.first() else { return Ok(Vec::new()) };
        if options.allow_unfinished {
            return Ok(loads.names.into_iter().collect());
        }
        let others = match loads.names.len() - 1 {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        Err(RequestError::rejected(format!(
            "a load into {:?} has not finished ({first}{others}); wait for it or run it again, or \
             publish the incomplete copy with --allow-unfinished (allow_unfinished)",
            staged_name(name)
        )))
    }

    /// Returns the id of a hold, without which the meta shard would not protect the live table.
    fn new_hold(&self) -> Result<Option<u64>, RequestError> {
        let has_holds = self.view.known_state()?.level >= Level::SAFE_DEFAULTS;
        Ok((has_holds && !self.discards_writes).then(rand::random))
    }

    /// Returns the check that must pass before `copy` replaces `live`, if one is needed.
    fn guard(
        &self,
        live: Option<&Table>,
        copy: TableId,
        hold: Option<u64>,
        wording: &Wording,
    ) -> Result<Option<Guard>, RequestError> {
        let Some(live) = live.filter(|live| live.id != copy && !self.discards_writes) else {
            return Ok(None);
        };
        let Wording { since, remedy } = wording;
        let reject = |fact: &str, cause: &str| {
            RequestError::rejected(format!(
                "table {:?} {fact} written since {since}{cause}, and those writes would be lost; \
                 {remedy} with --discard-writes (discard_writes)",
                live.name
            ))
        };
        let Some((watch, hold)) = self.view.known_state()?.rules.watches.of(copy).zip(hold) else {
            let cause = " (there is no record from before the table's creation, an upgrade or a \
                         recovery)";
            return Err(reject("may have been", cause));
        };
        let rejection = reject("has been", "");
        if watch.table != live.id {
            return Err(rejection);
        }
        Ok(Some(Guard {
            copy,
            hold,
            probe: Probe { table: live.id, since: watch.since },
            rejection,
        }))
    }

    /// Applies a publish or a rollback. `copy` is the table that errors name.
    async fn switch(
        &self,
        name: &str,
        change: RulesChange,
        copy: String,
        guard: Option<Guard>,
    ) -> Result<Switched, RequestError> {
        // A switch that a shard cannot record would make the whole table unavailable, so every
        // shard must first commit a command that changes nothing.
        match &guard {
            Some(guard) => drop(self.probe(guard).await?),
            None => self.catalog.send_rules(&TableRules::default()).await?,
        }
        let replacer = self.clone();
        let name = name.to_owned();
        // Use a separate task, so that a disconnecting client cannot interrupt the switch.
        let switching = tokio::spawn(context::detached(async move {
            let began = Instant::now();
            let write = MetaWrite::Rules { change };
            let table = match &guard {
                Some(guard) => replacer.change_held(&copy, &write, guard).await?,
                None => replacer.catalog.change_table(&copy, &write).await?,
            };
            replacer.catalog.fence_predecessors(&name).await.map_err(after_change)?;
            let pause = began.elapsed();
            replacer.catalog.finish_changes().await;
            let kept_until = replacer.previous_copy(&name).map(|(_, kept_until)| kept_until);
            Ok(Switched { table, pause, kept_until, unfinished_loads: Vec::new() })
        }));
        switching.await.map_err(RequestError::internal)?
    }

    /// Records a switch while the live table is frozen, and thaws that table if this fails.
    async fn change_held(
        &self,
        copy: &str,
        write: &MetaWrite,
        guard: &Guard,
    ) -> Result<Arc<Table>, RequestError> {
        let switched = match self.hold(guard).await {
            Ok(()) => self.catalog.change_table(copy, write).await,
            Err(error) => Err(definite(error)),
        };
        if switched.is_err() {
            let release = MetaWrite::Rules { change: RulesChange::Release { hold: guard.hold } };
            match self.meta.change(&release).await {
                Ok(_) => self.catalog.try_install_rules().await,
                Err(error) => tracing::warn!(%error, "cannot thaw a table; its hold will expire"),
            }
        }
        switched
    }

    /// Freezes the live table, and waits until every shard confirms that it has not been written.
    async fn hold(&self, guard: &Guard) -> Result<(), RequestError> {
        self.catalog.check_changeable()?;
        let deadline = Instant::now() + HOLD_LEASE / 2;
        let change =
            RulesChange::Hold { copy: guard.copy, since: guard.probe.since, hold: guard.hold };
        if self.meta.change(&MetaWrite::Rules { change }).await? != MetaReply::Done {
            return Err(RequestError::Busy { shard: ShardId::META });
        }
        self.catalog.install_rules().await?;
        while let Some(shard) = self.probe(guard).await? {
            if Instant::now() >= deadline {
                return Err(RequestError::LockTimeout { shard });
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if the live table has been written. Returns a shard in which it still can be, if any.
    async fn probe(&self, guard: &Guard) -> Result<Option<ShardId>, RequestError> {
        let replies = self.catalog.probe(&guard.probe.command()).await.map_err(definite)?;
        if replies.iter().any(|(_, reply)| *reply == WRITTEN) {
            // A shard also gives that reply once the watch has ended, as it does in a recovery.
            let state = self.meta.current_state().await.map_err(definite)?;
            return Err(match state.rules.watches.of(guard.copy) {
                Some(watch) if watch.since == guard.probe.since => guard.rejection.clone(),
                _ => RequestError::Busy { shard: ShardId::META },
            });
        }
        Ok(replies.first().map(|(shard, _)| *shard))
    }
}
