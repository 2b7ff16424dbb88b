//! The messages of the `register` example's methods that use an index and scheduled calls.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use prost::Message;
use tokio::time::timeout;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use super::Targets;
use super::service::SERVICE;

/// The delay between a note and the scheduled call that marks its target.
pub const MARK_AFTER: Duration = Duration::from_secs(2);

/// A row of an indexed table, which names another key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[non_exhaustive]
pub struct Note {
    /// The key of the row.
    #[prost(string, tag = "1")]
    pub key: String,
    /// The key that a scheduled call marks.
    #[prost(string, tag = "2")]
    pub target: String,
}

impl Note {
    /// Creates a note.
    #[must_use]
    pub const fn new(key: String, target: String) -> Self {
        Self { key, target }
    }
}

/// The notes and marks whose keys have some prefix.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Listing {
    /// The notes according to the table.
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Note>,
    /// The notes according to the index.
    #[prost(message, repeated, tag = "2")]
    pub indexed: Vec<Note>,
    /// The keys that are marked.
    #[prost(string, repeated, tag = "3")]
    pub marked: Vec<String>,
}

impl Targets {
    /// Writes a note through a node. Repeating this is harmless.
    pub(crate) async fn write_note(&self, node: usize, note: Note) -> Result<()> {
        self.call_service(node, (SERVICE, "Note"), note).await
    }

    /// Lists the notes and marks with a prefix through a node.
    pub(crate) async fn list_notes(&self, node: usize, prefix: &str) -> Result<Listing> {
        self.call_service(node, (SERVICE, "List"), prefix.to_owned()).await
    }

    /// Calls a method once through a node.
    pub(crate) async fn call_service<Q, A>(
        &self,
        node: usize,
        (service, method): (&str, &str),
        request: Q,
    ) -> Result<A>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let channel = self.channel(node).await.map_err(|outcome| anyhow!("{outcome:?}"))?;
        let mut client = Grpc::new(channel);
        let path: PathAndQuery = format!("/{service}/{method}").parse()?;
        let calling = async {
            client.ready().await?;
            let codec = ProstCodec::<Q, A>::default();
            anyhow::Ok(client.unary(Request::new(request), path, codec).await?.into_inner())
        };
        timeout(self.deadline, calling).await.with_context(|| format!("{method} timed out"))?
    }
}
