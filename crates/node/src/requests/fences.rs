//! Finishes the changes to tables that every shard must record: drops, and new table rules.
//!
//! The meta shard records such a change first. Any node can finish it, so a change survives the
//! node that began it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::RulesChange;
use breccia_shard::rules::TableRules;
use breccia_types::kv::KvWrite;
use breccia_types::table::live_name;
use breccia_types::{Outcome, Rejected, RequestError, Right, ShardId, Table, TableId};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::base::context;
use crate::base::outcome::{applied, retry_step};
use crate::base::view::Fence;
use crate::handles::CatalogHandle;
use crate::node::{Node, NodeInner};

/// How long a change may be in progress before the leader of the meta shard finishes it.
const CHANGE_PATIENCE: Duration = Duration::from_secs(30);
/// How often that leader looks for a table that an abandoned switch has left frozen.
const THAW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a change to indexes waits for all shards to install it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The changes that are in progress.
#[derive(Default)]
struct Unfinished {
    drops: Vec<TableId>,
    has_rules: bool,
}

impl CatalogHandle {
    /// Checks that the caller may change the rules of a live table now, and catches up with the
    /// meta shard.
    pub(crate) async fn check_rules_change(&self, name: &str) -> Result<(), RequestError> {
        self.node.access().check_right_on(Right::Manage, name)?;
        self.node.check_open()?;
        if let Some(live) = live_name(name) {
            let reason = format!("{name:?} is a copy; name the table itself, {live:?}");
            return Err(RequestError::InvalidArgument { argument: "table", reason });
        }
        self.node.refresh().await
    }

    /// Ensures that no shard accepts or returns rows of an earlier table that had this name.
    ///
    /// A node that is behind still resolves the name to that table. A table is therefore not used
    /// until every shard rejects requests on its predecessors. Otherwise, such a node could
    /// acknowledge writes that are then lost, or return wrong rows.
    pub(crate) async fn fence_predecessors(&self, name: &str) -> Result<(), RequestError> {
        let name = self.stored_name(name);
        match self.node.inner.shared.view.fence(&name) {
            None => Ok(()),
            Some(_) => self.finish_fences(&name).await,
        }
    }

    fn finish_fences<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let deadline = context::deadline();
            while let Some(fence) = self.node.inner.shared.view.fence(name) {
                if fence == Fence::Migration {
                    self.node.inner.cluster.meta.await_migration(deadline).await?;
                    continue;
                }
                // One request finishes the step, and the others wait for it.
                let locking = timeout_at(deadline, self.node.inner.requests.fencing.lock());
                let _fencing = locking.await.or(Err(RequestError::DeadlineExceeded))?;
                let (finished, fate) = match self.node.inner.shared.view.fence(name) {
                    Some(Fence::Drop(old)) => {
                        (retry_step(|| self.remove_rows(&old)).await, "dropped")
                    }
                    Some(Fence::Rules(_)) => {
                        (retry_step(|| self.install_rules()).await, "replaced")
                    }
                    Some(Fence::Migration) | None => continue,
                };
                finished.map_err(|error| match error {
                    RequestError::ShardUnavailable { shard, reason } => {
                        let reason = format!(
                            "the shard must first record that the previous table named {name:?} \
                             was {fate}; retry when it is available again: {reason}"
                        );
                        RequestError::ShardUnavailable { shard, reason }
                    }
                    error => error,
                })?;
            }
            Ok(())
        })
    }

    /// Finishes the replacement of those among these tables whose names are used. A caller that
    /// takes tables from [`Node::tables`] must call this before it reads them.
    ///
    /// # Errors
    /// As [`Node::table`].
    #[doc(hidden)]
    pub fn settle_tables<'a>(
        &'a self,
        tables: &'a [Arc<Table>],
        is_used: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            for table in tables {
                let name = self.stored_name(&table.name);
                if self.node.inner.shared.view.fence(&name).is_some() && is_used(&table.name) {
                    self.finish_fences(&name).await?;
                }
            }
            Ok(())
        })
    }

    /// Installs the table rules that this node knows in every shard, unless that has been done.
    pub(crate) async fn install_rules(&self) -> Result<(), RequestError> {
        let state = self.node.inner.shared.view.known_state()?;
        let revision = state.rules.wanted.revision;
        if state.rules.installed >= revision {
            return Ok(());
        }
        let changes = state.rules_since(state.rules.installed).command();
        let written = self.node.command_everywhere(&changes).await;
        // After a recovery, a shard may lack schemas that it once had.
        let lacks_schemas = written.iter().any(|(_, outcomes)| {
            matches!(outcomes.as_deref(), Ok([Err(Rejected::Missing { .. })]))
        });
        if lacks_schemas {
            self.send_rules(&state.rules_since(0)).await?;
        } else {
            all_applied(written)?;
        }
        let write = MetaWrite::Rules { change: RulesChange::Installed { revision } };
        self.node.inner.cluster.meta.change(&write).await.map(drop)
    }

    /// Installs the table rules in the shards that are available. Queries are correct without the
    /// latest indexes, so the other shards are left to [`CatalogHandle::keep_finishing_changes`].
    pub(crate) async fn try_install_rules(&self) {
        let within = INSTALL_TIMEOUT.min(context::time_left() / 2);
        let installed = timeout(within, self.install_rules()).await;
        if let Err(error) = installed.unwrap_or(Err(RequestError::DeadlineExceeded)) {
            tracing::warn!(%error, "cannot install the rules of tables in all shards; will retry");
        }
    }

    pub(crate) async fn send_rules(&self, rules: &TableRules) -> Result<(), RequestError> {
        all_applied(self.node.command_everywhere(&rules.command()).await)
    }

    /// Deletes the rows of a dropped table. Each node's maintenance reclaims their space later, for
    /// many tables at once, because tables can be dropped faster than they can be compacted.
    pub(crate) async fn remove_rows(&self, table: &Table) -> Result<(), RequestError> {
        let drop = KvWrite::DropTable { table: table.to_ref() };
        self.node.write_everywhere(table, &drop, None).await?;
        self.node
            .inner
            .cluster
            .meta
            .change(&MetaWrite::FinishDrop { table: table.id })
            .await
            .map(|_| ())
    }

    /// Drops the previous copies whose time is up, and finishes all changes that are in progress.
    /// Failures are only logged, because a request that depends on a change finishes it itself.
    pub(crate) async fn finish_changes(&self) {
        let expire = MetaWrite::Rules { change: RulesChange::Expire };
        if self.has_expired_copy()
            && let Err(error) = self.node.inner.cluster.meta.change(&expire).await
        {
            tracing::warn!(%error, "cannot drop the previous copy of a table; will retry");
        }
        let Some(state) = self.node.inner.shared.view.state() else { return };
        for table in &state.dropping {
            match self.remove_rows(table).await {
                Ok(()) => tracing::info!(table = %table.name, "removed a dropped table's rows"),
                Err(error) => {
                    tracing::warn!(
                        table = %table.name, %error,
                        "cannot remove a dropped table's rows; will retry"
                    )
                }
            }
        }
        if let Err(error) = self.install_rules().await {
            tracing::warn!(%error, "cannot install the rules of tables in all shards; will retry");
        }
    }

    /// Finishes abandoned changes until the node stops. Changes that were unfinished at startup are
    /// finished at once. While this node leads the meta shard, it also finishes changes that have
    /// been in progress for too long.
    pub(crate) async fn keep_finishing_changes(weak: Weak<NodeInner>, stop: CancellationToken) {
        let mut seen: Option<Unfinished> = None;
        loop {
            let Some(inner) = weak.upgrade() else { return };
            let node = Node::of(inner);
            let unfinished = node.catalog().unfinished();
            let is_due = match &seen {
                None => unfinished.has_rules || !unfinished.drops.is_empty(),
                Some(seen) => {
                    let is_late = unfinished.has_rules && seen.has_rules
                        || unfinished.drops.iter().any(|table| seen.drops.contains(table));
                    node.leads(ShardId::META)
                        && (is_late
                            || node.catalog().has_expired_copy()
                            || node.catalog().must_thaw())
                }
            };
            if is_due && stop.run_until_cancelled(node.catalog().finish_changes()).await.is_none() {
                return;
            }
            seen = Some(unfinished);
            drop(node);
            if stop.run_until_cancelled(Self::wait_for_next_round(&weak)).await.is_none() {
                return;
            }
        }
    }

    async fn wait_for_next_round(node: &Weak<NodeInner>) {
        let until = Instant::now() + CHANGE_PATIENCE;
        while Instant::now() < until {
            sleep(THAW_INTERVAL).await;
            let node = node.upgrade().map(Node::of);
            if node.is_none_or(|node| node.catalog().must_thaw() && node.leads(ShardId::META)) {
                return;
            }
        }
    }

    fn must_thaw(&self) -> bool {
        self.node.inner.shared.view.state().is_some_and(|state| {
            let watches = &state.rules.watches;
            state.rules.migrations.thaw.is_some()
                || watches.is_thawing()
                || watches.has_expired_hold(self.node.clock().now())
        })
    }

    fn unfinished(&self) -> Unfinished {
        let Some(state) = self.node.inner.shared.view.state() else { return Unfinished::default() };
        Unfinished {
            drops: state.dropping.iter().map(|table| table.id).collect(),
            has_rules: state.rules.installed < state.rules.wanted.revision,
        }
    }

    fn has_expired_copy(&self) -> bool {
        let (state, now) = (self.node.inner.shared.view.state(), self.node.clock().now());
        state.is_some_and(|state| {
            state.previous.values().any(|copy| copy.kept_until <= now)
                || state.rules.typed.expired(now).next().is_some()
                || state.rules.watches.has_expired_hold(now)
        })
    }
}

fn all_applied(
    written: Vec<(ShardId, Result<Vec<Outcome>, RequestError>)>,
) -> Result<(), RequestError> {
    written
        .into_iter()
        .try_for_each(|(shard, outcomes)| applied(shard, outcomes?.into_iter().next()).map(drop))
}

#[cfg(test)]
mod tests {
    use breccia_meta::rules::HOLD_LEASE;
    use breccia_meta::{MetaRefusal, MetaReply};
    use breccia_types::TableOptions;
    use breccia_types::changes::{Event, Part, Start};
    use bytes::Bytes;

    use super::*;
    use crate::config::NodeConfig;

    /// A review found that a table could be made while the old one of its name still took
    /// writes, from nodes which did not know yet, and lost them later.
    #[tokio::test]
    async fn a_table_that_is_made_after_an_unfinished_drop_leaves_none_that_takes_writes() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let mut old = node.create_table("t", TableOptions::default()).await.expect("creates");
        for _ in 0..3 {
            node.write(&old, old.put(key(), key()), None).await.expect("writes");
            let begin = MetaWrite::BeginDrop { name: "t".to_owned() };
            node.inner.cluster.meta.change(&begin).await.expect("begins");
            // Whoever began the drop died here.
            let new = node.create_table("t", TableOptions::default()).await.expect("creates");
            assert_ne!(new.id, old.id);
            let late = node.write(&old, old.put(key(), key()), None).await;
            let dropped = RequestError::TableDropped { id: old.id };
            assert_eq!(late, Err(dropped.clone()));
            assert_eq!(node.get(&old, b"k").await, Err(dropped));
            assert_eq!(node.get(&new, b"k").await, Ok(None));
            old = new;
        }
    }

    /// As above, when the drop begins after whoever makes the table has looked for one.
    #[tokio::test]
    async fn a_table_is_used_only_once_the_one_that_had_its_name_is_refused_everywhere() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let old = node.create_table("t", TableOptions::default()).await.expect("creates");
        node.write(&old, old.put(key(), key()), None).await.expect("writes");
        for write in [
            MetaWrite::BeginDrop { name: "t".to_owned() },
            MetaWrite::CreateTable { name: "t".to_owned(), options: TableOptions::default() },
        ] {
            node.inner.cluster.meta.change(&write).await.expect("changes");
        }
        assert_eq!(node.count(&old).await, Ok(1), "nobody has told the shards yet");
        let lookups = futures::future::join_all((0..50).map(|_| node.table("t"))).await;
        assert!(lookups.iter().all(Result::is_ok), "{lookups:?}");
        let dropped = RequestError::TableDropped { id: old.id };
        assert_eq!(node.count(&old).await, Err(dropped));
        assert_eq!(node.inner.shared.view.fence("t"), None);
    }

    #[tokio::test]
    async fn an_abandoned_publish_or_rollback_is_finished_by_the_next_lookup() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let old = node.create_table("t", TableOptions::default()).await.expect("creates");
        node.write(&old, old.put(key(), key()), None).await.expect("writes");
        let new = node.replacements().stage("t", None, false).await.expect("stages");
        let (name, keep) = (|| "t".to_owned(), Duration::from_secs(3_600));
        for (change, live, rows, replaced) in [
            (
                RulesChange::Publish { name: name(), staged: new.id, keep, hold: None },
                &new,
                0,
                &old,
            ),
            (RulesChange::Rollback { name: name(), previous: old.id, hold: None }, &old, 1, &new),
        ] {
            node.inner.cluster.meta.change(&MetaWrite::Rules { change }).await.expect("switches");
            assert!(node.count(replaced).await.is_ok(), "no shard knows of the switch yet");
            assert_eq!(node.table("t").await.map(|table| table.id), Ok(live.id));
            assert_eq!(node.count(live).await, Ok(rows));
            assert_eq!(
                node.count(replaced).await,
                Err(RequestError::TableDropped { id: replaced.id })
            );
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_table_thaws_when_its_hold_is_abandoned_and_the_late_publish_fails() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let live = node.create_table("t", TableOptions::default()).await.expect("creates");
        let staged = node.replacements().stage("t", None, false).await.expect("stages").id;
        let state = || node.inner.shared.view.known_state().expect("is known");
        let change = async |change| {
            node.inner.cluster.meta.change(&MetaWrite::Rules { change }).await.expect("applies")
        };
        let since = state().rules.watches.of(staged).expect("watches").since;
        change(RulesChange::Hold { copy: staged, since, hold: 7 }).await;
        node.catalog().install_rules().await.expect("installs");
        assert!(state().rules.wanted.frozen.contains(&live.id));
        // The node that holds the watch stops here.
        let deadline = Instant::now() + 2 * HOLD_LEASE;
        while let Err(error) = node.write(&live, live.put("k".into(), "v".into()), None).await {
            assert!(Instant::now() < deadline, "{error}");
        }
        let keep = Duration::ZERO;
        let late = change(RulesChange::Publish { name: "t".into(), staged, keep, hold: Some(7) });
        assert_eq!(late.await, MetaReply::Refused { refusal: MetaRefusal::Superseded });
    }

    #[tokio::test]
    async fn a_feed_whose_start_was_abandoned_is_started_by_its_first_reader() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let table = node.create_table("t", TableOptions::default()).await.expect("creates");
        let retention = Some(Duration::from_secs(3_600));
        let change = RulesChange::SetFeed { name: "t".to_owned(), retention };
        node.inner.cluster.meta.change(&MetaWrite::Rules { change }).await.expect("records");
        // The node that began the change died here, before any shard knew of it.
        let since = Start::Since(node.clock().now());
        node.write(&table, table.put("unrecorded".into(), "v".into()), None).await.expect("writes");
        let open = async |start| node.feeds().open("t", Bytes::new(), Part::ALL, start).await;
        let mut reader = open(Start::Now).await.expect("opens");
        node.write(&table, table.put("recorded".into(), "v".into()), None).await.expect("writes");
        let patience = Duration::from_secs(10);
        let mut changes = Vec::new();
        for _ in 0..3 {
            if changes.is_empty() {
                changes = reader.next_page(patience).await.expect("reads").changes;
            }
        }
        let is_recorded =
            |it: &Event| matches!(it, Event::Put { row, .. } if row.key == "recorded");
        assert!(matches!(&changes[..], [change] if is_recorded(&change.event)), "{changes:?}");
        let early = open(since).await.expect("opens").next_page(patience).await;
        assert!(matches!(early, Err(RequestError::CursorTooOld { .. })), "{early:?}");
    }
}
