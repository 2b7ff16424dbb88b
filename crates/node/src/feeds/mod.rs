//! Change feeds: turning them on and off, and reading them.
//!
//! A [`ChangeReader`] holds a consumer's positions, and reads a page from each shard that has new
//! changes. It learns which shards have any from the `watch` of its table, which all readers on
//! the node share. On a shard's leader, `requests/feeds.rs` serves both kinds of request.

mod range;
mod reader;
mod watch;
mod watermark;

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::RulesChange;
use breccia_router::Router;
use breccia_shard::rules::FeedRule;
use breccia_types::limits::{FEED_RETENTION_MIN, KEPT_FOR_MAX};
use breccia_types::{RequestError, Table};

pub use self::reader::ChangeReader;
pub(crate) use self::watch::FeedWatches;
use futures::future::BoxFuture;

use crate::base::catalog::Catalog;
use crate::base::context;
use crate::base::view::ClusterView;

/// The longest time for which the cursors of an idle shard stand still.
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);
/// The longest time for which a leader waits for a change before it responds.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(2);

/// Configures and opens change feeds on behalf of one caller.
#[derive(Clone)]
pub struct ChangeFeeds {
    pub(crate) view: Arc<ClusterView>,
    pub(crate) router: Router,
    pub(crate) watches: Arc<FeedWatches>,
    pub(crate) catalog: Arc<dyn Catalog>,
}

impl ChangeFeeds {
    /// Turns on the change feed of a table, or changes how long it keeps changes. `None` turns the
    /// feed off, deletes its changes and invalidates its cursors.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a retention outside one second to ten years, or as
    /// [`Node::drop_table`](crate::Node::drop_table). After [`RequestError::ShardUnavailable`], the
    /// setting may still take effect once all shards are available.
    pub fn set_retention<'a>(
        &'a self,
        name: &'a str,
        retention: Option<Duration>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.catalog.check_rules_change(name).await?;
            if retention.is_some_and(|it| !(FEED_RETENTION_MIN..=KEPT_FOR_MAX).contains(&it)) {
                let reason = "it must be between one second and ten years".to_owned();
                return Err(RequestError::InvalidArgument { argument: "retention", reason });
            }
            self.catalog.table_now(name).await?;
            let catalog = Arc::clone(&self.catalog);
            let name = name.to_owned();
            let setting = tokio::spawn(context::detached(async move {
                let change = RulesChange::SetFeed { name: name.clone(), retention };
                catalog.change_table(&name, &MetaWrite::Rules { change }).await?;
                catalog.install_rules().await
            }));
            setting.await.map_err(RequestError::internal)?
        })
    }

    /// Returns how long a table's change feed keeps changes, or `None` if it has no feed.
    #[must_use]
    pub fn retention(&self, table: &Table) -> Option<Duration> {
        self.view.feed(table.id).map(|feed| feed.retention)
    }
}

/// The interval at which the cursors of an idle shard advance, so that they never expire.
fn heartbeat(feed: &FeedRule) -> Duration {
    HEARTBEAT_MAX.min(feed.retention / 4)
}

#[cfg(test)]
mod tests {
    use breccia_types::changes::{Part, Start};
    use breccia_types::{Grant, Right, TableOptions};
    use bytes::Bytes;
    use tokio::time::Instant;

    use super::*;
    use crate::{Credentials, Node, NodeConfig, REASON_HIDDEN, RequestContext};

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_reader_with_observe_learns_why_a_shard_has_failed() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        node.create_table("t", TableOptions::default()).await.expect("creates");
        node.feeds().set_retention("t", Some(Duration::from_secs(60))).await.expect("sets");
        let access = node.access();
        access.create_user("ann").await.expect("creates");
        access.set_grant("ann", Grant::everywhere(Right::Read), true).await.expect("grants");
        let secret = access.create_token("ann", None).await.expect("creates").secret;
        let ann = access.sign_in(Credentials { user: None, secret, from: None }).await;
        let ann = node.asked_by(ann.expect("signs in"));
        for shard in node.shards() {
            shard.data.health.quarantine(shard.id(), "/data/7.sst is damaged".to_owned());
        }
        for (reader, expected) in [(&node, "its leader is not known"), (&ann, REASON_HIDDEN)] {
            let feeds = reader.feeds();
            let context = RequestContext::current().with_deadline(Instant::now() + WAIT_MAX);
            let opened = context.scope(feeds.open("t", Bytes::new(), Part::ALL, Start::Now)).await;
            let error = opened.err().expect("fails").to_string();
            assert!(error.contains(expected), "{error}");
        }
        node.shutdown().await;
    }
}
