//! Requests that identify their table by name.
//!
//! A node learns that a table was dropped, and that another table has taken its name, shortly after
//! the cluster has committed the change. Until then it sends requests for the dropped table, which
//! the shards reject, whether they read or write. The node then catches up with the meta shard and
//! retries on the new table. See [`Node::on_table`].

use std::future::Future;
use std::sync::Arc;

use breccia_types::limits::SWITCHES_MAX;
use breccia_types::{RequestError, RequestId, Table};

use crate::node::Node;

/// The table that a name resolved to, for one attempt of [`Node::on_table`].
#[derive(Debug, Clone)]
pub struct Named {
    /// The table.
    pub table: Arc<Table>,
    /// Whether the shard has stored a dropped table's rejection under the client's request id.
    /// Shards at the initial feature level do this.
    is_refused: bool,
}

impl Named {
    /// Returns the request id to use for this attempt. This is the client's id, unless the shard
    /// has stored a dropped table's rejection under it. In that case it is an id derived from the
    /// client's id and the table.
    #[must_use]
    pub fn request_id(&self, given: Option<RequestId>) -> Option<RequestId> {
        match self.is_refused {
            true => given.map(|id| id.for_table(self.table.id)),
            false => given,
        }
    }
}

impl Node {
    /// Runs a request on the table with this name. The request may run several times:
    ///
    /// 1. The first attempt uses the table that this node knows by that name.
    /// 2. If that fails with [`RequestError::TableDropped`] or [`RequestError::RequestIdReused`],
    ///    and the name now refers to another table, the next attempt uses the new table. The id
    ///    may appear reused because an earlier try of the same request went through a node that
    ///    already knew the new table. Further attempts follow as long as tables are being switched.
    /// 3. If the new table also fails with [`RequestError::TableDropped`], the shard may be
    ///    repeating the rejection that it stored under the request id. In the last attempt,
    ///    [`Named::request_id`] therefore returns a different id.
    ///
    /// An attempt that is retried has written nothing to the table that has the name now.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`] if the table does not exist or turns out to be dropped, or
    /// any error of the lookup or the request.
    pub async fn on_table<T, F>(
        &self,
        name: &str,
        request: impl Fn(Named) -> F,
    ) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let known = self.table(name).await?;
        let first = request(Named { table: Arc::clone(&known), is_refused: false }).await;
        let first = match first {
            Err(error) if is_dropped(&error) || error == RequestError::RequestIdReused => error,
            result => return result,
        };
        let mut tried = (known.id, None);
        for _ in 0..SWITCHES_MAX {
            let before = self.rules_revision();
            let table = self.catalog().table_now(name).await?;
            // After a rollback, the name refers to the same table as before the publish.
            let is_unchanged = match tried {
                (id, None) => id == table.id && !is_dropped(&first),
                (id, Some(revision)) => id == table.id && revision == self.rules_revision(),
            };
            match is_unchanged {
                true if table.id == known.id => break,
                true => return request(Named { table, is_refused: true }).await,
                false => tried = (table.id, Some(before)),
            }
            match request(Named { table: Arc::clone(&table), is_refused: false }).await {
                // Some shards have applied a range deletion to the earlier table under this id.
                Err(RequestError::RequestIdReused) if is_dropped(&first) => {
                    return request(Named { table, is_refused: true }).await;
                }
                Err(error) if is_dropped(&error) => {}
                result => return result,
            }
        }
        Err(first)
    }

    fn rules_revision(&self) -> u64 {
        self.inner.shared.view.state().map_or(0, |state| state.rules.wanted.revision)
    }
}

const fn is_dropped(error: &RequestError) -> bool {
    matches!(error, RequestError::TableDropped { .. })
}

#[cfg(test)]
mod tests {
    use breccia_types::TableOptions;
    use bytes::Bytes;

    use super::*;
    use crate::config::NodeConfig;

    const KEY: Bytes = Bytes::from_static(b"k");

    async fn made_again(node: &Node) {
        node.drop_table("t").await.expect("drops");
        node.create_table("t", TableOptions::default()).await.expect("creates");
    }

    #[tokio::test]
    async fn a_request_that_found_a_dropped_table_is_made_once_more_on_its_successor() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let old = node.create_table("t", TableOptions::default()).await.expect("creates");
        let found = node.on_table("t", async |named: Named| {
            if named.table.id == old.id {
                made_again(&node).await;
                let new = node.table("t").await?;
                node.write(&new, new.put(KEY, KEY), None).await?;
            }
            node.get(&named.table, &KEY).await
        });
        assert!(found.await.expect("reads").is_some());
        let gone = node.on_table("t", async |named: Named| {
            node.drop_table("t").await?;
            node.get(&named.table, &KEY).await
        });
        let unknown = RequestError::UnknownTable { name: "t".to_owned() };
        assert_eq!(gone.await, Err(unknown));
    }

    #[tokio::test]
    async fn a_write_with_a_request_id_that_a_dropped_table_refused_is_applied_once_all_the_same() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let old = node.create_table("t", TableOptions::default()).await.expect("creates");
        made_again(&node).await;
        let id = Some(RequestId::new(*b"0123456789abcdef"));
        let late = node.write(&old, old.put(KEY, KEY), id).await;
        assert_eq!(late, Err(RequestError::TableDropped { id: old.id }));
        let mut replies = Vec::new();
        for _ in 0..2 {
            let reply = node.on_table("t", async |named: Named| {
                let put = named.table.put(KEY, KEY);
                node.write(&named.table, put, named.request_id(id)).await
            });
            replies.push(reply.await.expect("writes"));
        }
        // They tell the instant of the write, which there was only one of.
        assert_eq!(replies.first(), replies.last());
        let other = node.on_table("t", async |named: Named| {
            let put = named.table.put(KEY, Bytes::from_static(b"other"));
            node.write(&named.table, put, named.request_id(id)).await
        });
        assert_eq!(other.await, Err(RequestError::RequestIdReused));
    }
}
