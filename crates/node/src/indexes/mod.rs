//! Creates, lists and drops the indexes of tables, and builds them in the background.

mod builder;
mod monitor;
mod status;

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::rules::RulesChange;
use breccia_meta::{MetaRefusal, MetaReply};
use breccia_types::{Index, RequestError, Table};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

pub(crate) use self::builder::Builder;
pub(crate) use self::monitor::BuildMonitor;
pub use self::monitor::IndexMetrics;
pub use self::status::{IndexState, IndexStatus};
use crate::base::catalog::Catalog;
use crate::base::context;
use crate::base::meta::unexpected;
use crate::inspect::Collector;

/// How long a publish waits for the indexes of the staged copy, and how often it checks them.
const PUBLISH_WAIT_MAX: Duration = Duration::from_secs(10);
const PUBLISH_POLL: Duration = Duration::from_millis(100);

/// The indexes of a cluster's tables, accessed with the permissions of one caller; see
/// [`Node::indexes`](crate::Node::indexes). It keeps the node open.
pub struct TableIndexes {
    pub(crate) catalog: Arc<dyn Catalog>,
    pub(crate) collector: Collector,
    pub(crate) monitor: Arc<BuildMonitor>,
}

/// The result of [`TableIndexes::create`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedIndex {
    /// The index, and the progress of its build.
    pub status: IndexStatus,
    /// Whether the request created the index. Otherwise, it existed already.
    pub is_new: bool,
}

impl TableIndexes {
    /// Creates an index on a table and on its staged copy, unless it exists. The shards build it in
    /// the background. The name defaults to the columns, joined by commas.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] with the reason why the table cannot have this index,
    /// [`RequestError::NotPermitted`] without the permission `manage`,
    /// [`RequestError::UnknownTable`], or any error of writing to the meta shard.
    pub fn create<'a>(
        &'a self,
        table: &'a str,
        columns: &'a [String],
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<CreatedIndex, RequestError>> {
        Box::pin(async move {
            if name.is_some_and(|name| name.starts_with(Index::IMPLIED_PREFIX)) {
                return Err(RequestError::rejected("this name is reserved for unique constraints"));
            }
            let change = RulesChange::CreateIndex {
                name: table.to_owned(),
                columns: columns.to_vec(),
                index: name.map(str::to_owned),
            };
            let is_new = self.change(table, change).await?;
            let all = self.list(Some(table)).await?;
            let status = all.into_iter().find(|it| it.index.column_names() == columns);
            let dropped = || RequestError::rejected("another request has just dropped the index");
            Ok(CreatedIndex { status: status.ok_or_else(dropped)?, is_new })
        })
    }

    /// Returns the indexes of a table, or of all tables that the caller may see. A shard that does
    /// not respond counts as not ready, and is named in [`IndexStatus::problem`].
    ///
    /// # Errors
    /// As [`Node::table`](crate::Node::table).
    pub fn list<'a>(
        &'a self,
        table: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<IndexStatus>, RequestError>> {
        Box::pin(async move {
            let tables = match table {
                Some(name) => vec![self.catalog.table_now(name).await?],
                None => self.catalog.tables().await?,
            };
            self.statuses(&tables).await
        })
    }

    /// Drops an index of a table and of its staged copy, and returns whether it existed. `name` may
    /// also be the columns of the index, joined by commas.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `manage`,
    /// [`RequestError::UnknownTable`], or any error of writing to the meta shard.
    pub fn drop<'a>(
        &'a self,
        table: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        let change = RulesChange::DropIndex { name: table.to_owned(), index: name.to_owned() };
        Box::pin(self.change(table, change))
    }

    /// Returns the figures of the builds that this node leads.
    #[must_use]
    pub fn metrics(&self) -> IndexMetrics {
        self.monitor.metrics()
    }

    /// Waits briefly until a staged copy has built its indexes.
    pub(crate) async fn check_built(&self, staged: Arc<Table>) -> Result<(), RequestError> {
        let deadline = Instant::now() + PUBLISH_WAIT_MAX.min(context::time_left() / 2);
        let tables = [staged];
        loop {
            let all = self.statuses(&tables).await?;
            let building = all.into_iter().find(|it| it.state == IndexState::Building);
            let Some(status) = building else { return Ok(()) };
            if status.is_stalled || Instant::now() >= deadline {
                let problem = status.problem.map(|it| format!(" ({it})")).unwrap_or_default();
                return Err(RequestError::rejected(format!(
                    "the index {:?} of {:?} is built on only {} of {} shards{problem}; publish the \
                     table when `breccia index list` shows that the index is ready",
                    status.index.name, status.table, status.shards_ready, status.shards
                )));
            }
            self.catalog.try_install_rules().await;
            sleep(PUBLISH_POLL).await;
        }
    }

    /// Applies a change, and returns whether it had an effect.
    async fn change(&self, table: &str, change: RulesChange) -> Result<bool, RequestError> {
        let has_changed = match self.catalog.change_indexes(table, change).await? {
            MetaReply::Table { .. } => true,
            MetaReply::Done => false,
            MetaReply::Refused { refusal: MetaRefusal::Index { error } } => {
                return Err(error.into());
            }
            MetaReply::Refused { refusal: MetaRefusal::UnknownTable } => {
                return Err(RequestError::UnknownTable { name: table.to_owned() });
            }
            MetaReply::Refused { refusal: MetaRefusal::Typed { reason } } => {
                return Err(RequestError::rejected(reason));
            }
            other => return Err(unexpected(&other)),
        };
        self.catalog.try_install_rules().await;
        Ok(has_changed)
    }
}
