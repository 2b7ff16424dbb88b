//! Replaces all rows of a table at once: a staged copy is loaded, published, and perhaps rolled
//! back.

use std::sync::Arc;
use std::time::Duration;

use breccia_service::meta::MetaWrite;
use breccia_service::meta::rules::RulesChange;
use breccia_service::rules::TableRules;
use breccia_types::kv::Scan;
use breccia_types::limits::{KEPT_FOR_MAX, PREVIOUS_KEPT_DEFAULT};
use breccia_types::redis::Database;
use breccia_types::table::{PREVIOUS_SUFFIX, check_name, live_name, staged_name};
use breccia_types::{Level, RequestError, Right, Table, TableId, TableOptions, Timestamp};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::cluster::upgrade::upgrade_unfinished;
use crate::node::Node;
use crate::requests::context;

/// The options of [`Node::publish_table`].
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
}

impl Default for PublishOptions {
    fn default() -> Self {
        Self { keep_previous: PREVIOUS_KEPT_DEFAULT, allow_empty: false, staged: None }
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
}

impl Node {
    /// Creates the empty table `NAME:next`, which [`Node::publish_table`] makes live. Without
    /// `options`, it has those of the live table, which need not exist. With `discard`, an existing
    /// staged copy is dropped.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a staged copy exists or the table cannot be replaced,
    /// or as [`Node::create_table`].
    pub fn stage_table<'a>(
        &'a self,
        name: &'a str,
        options: Option<TableOptions>,
        discard: bool,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_replaceable(name).await?;
            options.as_ref().map(TableOptions::check).transpose()?;
            let change = RulesChange::Stage { name: name.to_owned(), options, discard };
            match self.change_table(name, &MetaWrite::Rules { change }).await {
                Err(RequestError::TableExists { .. }) => Err(RequestError::rejected(format!(
                    "table {name:?} already has a staged copy, from a load that was interrupted or \
                     is still running; use --discard to drop it"
                ))),
                staged => {
                    let staged = staged?;
                    self.fence_predecessors(&staged.name).await.map(|()| staged)
                }
            }
        })
    }

    /// Gives a table's name to its staged copy. Every request sees either the old rows or the new
    /// ones. The old rows are kept as `NAME:previous`, in place of any earlier ones.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`] if there is no staged copy; [`RequestError::InvalidArgument`]
    /// if it is empty or has another id. After [`RequestError::ShardUnavailable`], the switch may
    /// have happened, and the table is then available again as soon as all shards are.
    pub fn publish_table<'a>(
        &'a self,
        name: &'a str,
        options: PublishOptions,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        Box::pin(async move {
            self.check_replaceable(name).await?;
            if options.keep_previous > KEPT_FOR_MAX {
                let reason = "it must be at most ten years".to_owned();
                return Err(RequestError::InvalidArgument { argument: "keep_previous", reason });
            }
            let live = self.inner.shared.view.table(name).ok();
            let staged = match live.filter(|live| Some(live.id) == options.staged) {
                Some(published) => published.id,
                None => self.check_staged(name, options).await?,
            };
            let keep = options.keep_previous;
            let publish = RulesChange::Publish { name: name.to_owned(), staged, keep };
            self.switch(name, publish, staged_name(name)).await
        })
    }

    /// Brings back the rows that the last publish replaced, and drops the live ones. If `previous`
    /// is set, the previous copy must have that id, and a retry succeeds if it is live already.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such copy, or as [`Node::publish_table`].
    pub fn roll_back_table<'a>(
        &'a self,
        name: &'a str,
        previous: Option<TableId>,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        Box::pin(async move {
            self.check_replaceable(name).await?;
            let missing = || {
                RequestError::rejected(format!(
                    "table {name:?} has no previous copy: it was never replaced, is rolled back \
                     already, or the copy has expired; `breccia backup restore {name}` restores it \
                     from a backup"
                ))
            };
            let kept = self.previous_table(name).map(|(copy, _)| copy.id);
            if kept.is_none() {
                self.inner.shared.view.table(name)?;
            }
            let previous = previous.or(kept).ok_or_else(missing)?;
            let rollback = RulesChange::Rollback { name: name.to_owned(), previous };
            match self.switch(name, rollback, name.to_owned()).await {
                Err(RequestError::UnknownTable { .. }) => Err(missing()),
                switched => switched,
            }
        })
    }

    /// Returns the previous copies that this node knows and the caller may see, sorted by name,
    /// each with the time at which it will be dropped.
    #[must_use]
    pub fn previous_tables(&self) -> Vec<(Table, Timestamp)> {
        let state = self.inner.shared.view.state();
        let copies = state.iter().flat_map(|state| state.previous.values());
        let seen = copies.filter(|copy| self.sees(&copy.table.name));
        seen.map(|copy| (copy.table.clone(), copy.kept_until)).collect()
    }

    /// Returns the previous copy of the table with this name, as [`Node::previous_tables`] would.
    #[must_use]
    pub fn previous_table(&self, name: &str) -> Option<(Table, Timestamp)> {
        let state = self.inner.shared.view.state().filter(|_| self.sees(name))?;
        let copy = state.previous.get(&format!("{name}{PREVIOUS_SUFFIX}"))?;
        Some((copy.table.clone(), copy.kept_until))
    }

    /// Whether the cluster's feature level allows change feeds and the replacement of tables.
    #[must_use]
    pub fn has_table_rules(&self) -> bool {
        self.cluster_level() >= Level::TABLE_RULES
    }

    /// Checks that the caller may change the rules of a live table now, and catches up with the
    /// meta shard.
    pub(super) async fn check_rules_change(&self, name: &str) -> Result<(), RequestError> {
        self.check_right_on(Right::Manage, name)?;
        self.check_open()?;
        if let Some(live) = live_name(name) {
            let reason = format!("{name:?} is a copy; name the table itself, {live:?}");
            return Err(RequestError::InvalidArgument { argument: "table", reason });
        }
        self.refresh().await?;
        if self.has_table_rules() { Ok(()) } else { Err(upgrade_unfinished()) }
    }

    async fn check_replaceable(&self, name: &str) -> Result<(), RequestError> {
        self.check_rules_change(name).await?;
        let live = self.inner.shared.view.table(name).ok();
        let kind = match live.and_then(|live| self.service_of(&live)) {
            Some(service) => format!("belongs to the service {service}"),
            None if Database::named(name).is_some() => "is a Redis database".to_owned(),
            None => {
                check_name(name)?;
                return self.fence_predecessors(name).await;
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
        let staged = self.inner.shared.view.table(&staged_name(name))?;
        if options.staged.is_some_and(|id| id != staged.id) {
            return Err(RequestError::rejected(format!(
                "another load has discarded and replaced the staged copy of table {name:?}"
            )));
        }
        // Publishing needs no permission to read.
        let owner = Self::of(Arc::clone(&self.inner));
        let first = Scan { limit: 1, ..Scan::default() };
        if !options.allow_empty && owner.scan_part(&staged, first, None).await?.1.rows.is_empty() {
            return Err(RequestError::rejected(format!(
                "{:?} has no rows; load it first, or publish it with --allow-empty (allow_empty)",
                staged.name
            )));
        }
        Ok(staged.id)
    }

    /// Applies a publish or a rollback. `copy` is the table that errors name.
    async fn switch(
        &self,
        name: &str,
        change: RulesChange,
        copy: String,
    ) -> Result<Switched, RequestError> {
        // A switch that a shard cannot record would make the whole table unavailable. Every shard
        // ignores these empty rules, but must commit them.
        self.send_rules(&TableRules::default()).await?;
        let (node, name) = (self.clone(), name.to_owned());
        // Use a separate task, so that a disconnecting client cannot interrupt the switch.
        let switching = tokio::spawn(context::detached(async move {
            let began = Instant::now();
            let table = node.change_table(&copy, &MetaWrite::Rules { change }).await?;
            node.fence_predecessors(&name).await?;
            let pause = began.elapsed();
            node.finish_changes().await;
            let kept_until = node.previous_table(&name).map(|(_, kept_until)| kept_until);
            Ok(Switched { table, pause, kept_until })
        }));
        switching.await.map_err(RequestError::internal)?
    }
}
