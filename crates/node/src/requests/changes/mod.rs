//! Change feeds: turning them on and off, and reading them.
//!
//! A [`ChangeReader`] holds a consumer's positions, and reads a page from each shard that has new
//! changes. It learns which shards have any from the `watch` of its table, which all readers on
//! the node share. `leader` serves both kinds of request.

mod leader;
mod reader;
mod watch;

use std::time::Duration;

use breccia_service::meta::MetaWrite;
use breccia_service::meta::rules::RulesChange;
use breccia_service::rules::FeedRule;
use breccia_types::limits::{FEED_RETENTION_MIN, KEPT_FOR_MAX};
use breccia_types::{RequestError, Table};
use futures::future::BoxFuture;

pub use self::reader::ChangeReader;
pub(super) use self::watch::FeedWatches;
use crate::node::Node;
use crate::requests::context;

/// The longest time for which the cursors of an idle shard stand still.
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);

impl Node {
    /// Turns on the change feed of a table, or changes how long it keeps changes. `None` turns the
    /// feed off, deletes its changes and invalidates its cursors.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a retention outside one second to ten years, or as
    /// [`Node::drop_table`]. After [`RequestError::ShardUnavailable`], the setting may still take
    /// effect once all shards are available.
    pub fn set_feed<'a>(
        &'a self,
        name: &'a str,
        retention: Option<Duration>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_rules_change(name).await?;
            if retention.is_some_and(|it| !(FEED_RETENTION_MIN..=KEPT_FOR_MAX).contains(&it)) {
                let reason = "it must be between one second and ten years".to_owned();
                return Err(RequestError::InvalidArgument { argument: "retention", reason });
            }
            self.table_now(name).await?;
            let (node, name) = (self.clone(), name.to_owned());
            let setting = tokio::spawn(context::detached(async move {
                let change = RulesChange::SetFeed { name: name.clone(), retention };
                node.change_table(&name, &MetaWrite::Rules { change }).await?;
                node.install_rules().await
            }));
            setting.await.map_err(RequestError::internal)?
        })
    }

    /// Returns how long a table's change feed keeps changes, or `None` if it has no feed.
    #[must_use]
    pub fn feed_retention(&self, table: &Table) -> Option<Duration> {
        self.inner.shared.view.feed(table.id).map(|feed| feed.retention)
    }
}

/// The interval at which the cursors of an idle shard advance, so that they never expire.
fn heartbeat(feed: &FeedRule) -> Duration {
    HEARTBEAT_MAX.min(feed.retention / 4)
}
