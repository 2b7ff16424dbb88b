//! Requests that identify their table by name.
//!
//! A node learns that a table was dropped, and that another table has taken its name, shortly after
//! the cluster has committed the change. Until then it sends requests for the dropped table, which
//! the shards reject, whether they read or write. The node then catches up with the meta shard and
//! retries on the new table. In all, a request can run up to three times: see [`Node::on_table`].

use std::future::Future;
use std::sync::Arc;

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
    /// Runs a request on the table with this name. The request runs up to three times:
    ///
    /// 1. The first attempt uses the table that this node knows by that name.
    /// 2. If that fails with [`RequestError::TableDropped`] or [`RequestError::RequestIdReused`],
    ///    and the name now refers to another table, the second attempt uses the new table. The id
    ///    may appear reused because an earlier try of the same request went through a node that
    ///    already knew the new table.
    /// 3. If that also fails with [`RequestError::TableDropped`], the shard may be repeating the
    ///    rejection that it stored under the request id. In the third attempt,
    ///    [`Named::request_id`] therefore returns a different id.
    ///
    /// An attempt that is retried has written nothing.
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
        let may_be_another =
            matches!(first, Err(RequestError::TableDropped { .. } | RequestError::RequestIdReused));
        if !may_be_another {
            return first;
        }
        let table = self.table_now(name).await?;
        if table.id == known.id {
            return first;
        }
        match request(Named { table: Arc::clone(&table), is_refused: false }).await {
            Err(RequestError::TableDropped { .. }) => {}
            answer => return answer,
        }
        request(Named { table, is_refused: true }).await
    }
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
