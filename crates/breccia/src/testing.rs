//! In-process clusters for testing services. [`Service::alone`](crate::Service::alone) is faster if
//! a test needs only one key at a time.

use std::time::Duration;

use breccia_client::{QueryEvent, QueryFormat};
use breccia_toolkit::{AnyService, AsFirst, Partition, Result, Status};
use futures::future::join_all;
use futures::{FutureExt, TryStreamExt};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint};

use crate::program::Program;
use crate::serve::Running;
use crate::serve::config::Settings;

/// The timeout for a cluster to become fully replicated, and for a shard to elect a leader.
const PATIENCE: Duration = Duration::from_secs(60);
const MEMORY: &str = "64MiB";
const ANY_PORT: &str = "127.0.0.1:0";

/// A cluster whose nodes run in this process, on free loopback ports. Their data is in a temporary
/// directory that is deleted when the cluster is dropped. Requires a multi-threaded Tokio runtime.
pub struct Cluster {
    nodes: Vec<Running>,
    _folder: TempDir,
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the test cluster failed: {error:#}"))
}

impl Cluster {
    /// Starts `nodes` nodes with a service, and waits until every shard has all its replicas.
    ///
    /// # Errors
    /// If a node fails to start, or the shards are not fully replicated within a minute.
    pub async fn start<S: AnyService>(nodes: usize, service: impl Fn() -> S) -> Result<Self> {
        let folder = tempfile::tempdir().map_err(failed)?;
        let mut cluster = Self { nodes: Vec::new(), _folder: folder };
        for number in 0..nodes {
            let settings = Settings {
                data: Some(cluster._folder.path().join(number.to_string())),
                http: Some(ANY_PORT.to_owned()),
                resp: Some(ANY_PORT.to_owned()),
                peer: Some(ANY_PORT.to_owned()),
                join: cluster.nodes.first().map(|first| first.peer.clone()).into_iter().collect(),
                memory: Some(MEMORY.to_owned()),
                ..Settings::default()
            };
            let config = settings.complete().map_err(failed)?;
            let program = Program::new().with(service());
            cluster.nodes.push(Running::start(&config, &program).await.map_err(failed)?);
        }
        cluster.wait_until_whole().await?;
        Ok(cluster)
    }

    /// Connects a client that sends each request to the leader and keeps working when a node is
    /// killed. Pass it to a generated client, as in `StockClient(cluster.client().await?)`.
    ///
    /// # Errors
    /// If no node is reachable.
    pub async fn client(&self) -> Result<breccia_client::Client> {
        let nodes = self.nodes.iter().map(|node| node.http.to_string());
        Ok(breccia_client::Client::connect(nodes).await?)
    }

    /// Returns the HTTP address of each node, as `host:port`.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.http.to_string()).collect()
    }

    /// Returns a channel to the node with this zero-based index, for use with any gRPC client.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn channel(&self, node: usize) -> Result<Channel> {
        let node = self.nodes.get(node).ok_or_else(|| failed("there is no such node"))?;
        let endpoint = Endpoint::from_shared(format!("http://{}", node.http)).map_err(failed)?;
        Ok(endpoint.connect_lazy())
    }

    /// Runs an SQL query and returns each row of the result as a JSON document.
    ///
    /// # Errors
    /// If the query is invalid or fails, or no node is reachable.
    pub async fn sql(&self, sql: &str) -> Result<Vec<String>> {
        let mut events = self.client().await?.sql(sql).events(QueryFormat::Ndjson);
        let mut rows = Vec::new();
        while let Some(event) = events.try_next().await? {
            if let QueryEvent::Rows(some) = event {
                rows.extend_from_slice(&some);
            }
        }
        Ok(String::from_utf8_lossy(&rows).lines().map(str::to_owned).collect())
    }

    /// Kills the node that leads the shard of `key`, without notifying the other nodes, and returns
    /// a channel to a surviving node. The index of each node after the killed one decreases by one.
    ///
    /// # Errors
    /// If the shard has no leader within a minute, or no other node remains.
    pub async fn kill_leader_of<F>(&mut self, key: impl AsFirst<F>) -> Result<Channel> {
        let slot = Partition::of("the key", key).map_err(failed)?.slot();
        let begun = Instant::now();
        let leader = loop {
            let leads = |running: &Running| {
                let node = running.node();
                node.leads(node.placement().shard_of(slot))
            };
            match self.nodes.iter().position(leads) {
                Some(leader) => break leader,
                None if begun.elapsed() > PATIENCE => {
                    return Err(failed("the shard has no leader"));
                }
                None => sleep(Duration::from_millis(50)).await,
            }
        };
        self.nodes.remove(leader).kill();
        self.channel(0)
    }

    /// Shuts down all nodes gracefully.
    pub async fn shut_down(mut self) {
        join_all(self.nodes.iter_mut().map(Running::shut_down)).await;
    }

    async fn wait_until_whole(&mut self) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            // A node stops if its service cannot be opened.
            for node in &mut self.nodes {
                node.ended().now_or_never().transpose().map_err(failed)?;
            }
            let Some(first) = self.nodes.first() else { return Ok(()) };
            if first.is_whole(self.nodes.len()).await.map_err(failed)? {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(failed("timed out waiting for every shard to have all its replicas"))
    }
}

#[cfg(test)]
mod tests {
    use breccia_client::service::{
        Asks, Call, Reads, ReadsEach, Repeats, Writes, WritesEach, slot,
    };
    use breccia_toolkit::{Combine, PartitionError, Plain, Service, Snapshot, Tables, Transaction};
    use breccia_types::{AccessMode, Grant, Right};
    use futures::channel::mpsc::unbounded;
    use futures::stream;
    use prost::Message;
    use tokio::time::timeout;
    use tonic::client::Grpc;
    use tonic::codegen::http::uri::PathAndQuery;
    use tonic_prost::ProstCodec;

    use super::*;

    struct Visits(Plain<String, u64>);

    #[derive(Clone, PartialEq, Message)]
    struct Visited {
        #[prost(uint64, tag = "1")]
        visits: u64,
    }

    impl Combine for Visited {
        fn combine(self, other: Self) -> Self {
            Self { visits: self.visits + other.visits }
        }
    }

    fn service() -> Service<Visits> {
        let visit = |visits: &Visits, tx: &mut Transaction<'_>, page: String| {
            let count = visits.0.get(tx, &page)?.unwrap_or_default() + 1;
            visits.0.put(tx, &page, &count);
            Ok(Visited { visits: 1 })
        };
        let count = |visits: &Visits, view: &Snapshot<'_>, page: String| {
            let count = visits.0.get(view, &page)?;
            let visits = count.ok_or_else(|| Status::not_found("nobody was there"))?;
            Ok(Visited { visits })
        };
        let all = |visits: &Visits, view: &Snapshot<'_>, (): ()| {
            let mut all = Visited { visits: 0 };
            for row in visits.0.scan(view, ()) {
                all.visits += row?.1;
            }
            Ok(all)
        };
        Service::new("test.Visits", &[], |tables: &mut Tables| Visits(tables.plain("visits")))
            .write("VisitOnce", page_of, visit)
            .write_each("Visit", page_of, visit)
            .read("Count", page_of, count)
            .stream("Numbers", page_of, move |visits, view, page, replies| {
                let numbers = 1..=count(visits, view, page)?.visits;
                replies.send(numbers.map(|visits| Ok(Visited { visits })))
            })
            .reduce("All", all, |all: Visited| all)
            .route("Present", page_of, true, |_, (): &(), _| {
                Box::pin(async { Ok(Visited { visits: 0 }) })
            })
            .here("Hello", |_, _, (): ()| Box::pin(async { Ok(Visited { visits: 0 }) }))
    }

    fn page_of(page: &String) -> Result<Partition, PartitionError> {
        Partition::of::<String>("page", page)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_client_calls_methods_of_every_kind_and_goes_on_when_a_leader_dies() -> Result<()> {
        let mut cluster = Cluster::start(3, service).await?;
        let client = cluster.client().await?;
        let page = || "home".to_owned();
        let at = slot(&page(), page_of);
        let pages = (0..7).map(|_| "home".to_owned());
        let each = Call::<_, Visited, WritesEach>::new(&client, "/test.Visits/Visit", None, pages);
        assert_eq!(each.await?.visits, 7);
        let once =
            || Call::<_, Visited, Writes>::new(&client, "/test.Visits/VisitOnce", at, page());
        let id = breccia_client::RequestId::new([7; 16]);
        for _ in 0..2 {
            assert_eq!(once().request_id(id).await?, Visited { visits: 1 });
        }
        cluster.kill_leader_of("home").await?;
        let count = |page| Call::<_, Visited, Reads>::new(&client, "/test.Visits/Count", at, page);
        assert_eq!(count(page()).await?.visits, 8, "the one with a name counts once");
        let all = Call::<_, Visited, Reads>::new(&client, "/test.Visits/All", None, ());
        assert_eq!(all.await?.visits, 8);
        let numbers =
            Call::<_, Visited, ReadsEach>::new(&client, "/test.Visits/Numbers", at, page());
        let numbers: Vec<_> = numbers.await?.try_collect().await?;
        assert_eq!(
            numbers.iter().map(|it| it.visits).collect::<Vec<_>>(),
            [1, 2, 3, 4, 5, 6, 7, 8]
        );
        let present = Call::<_, Visited, Repeats>::new(&client, "/test.Visits/Present", at, page());
        assert_eq!(present.await?.visits, 0);
        let hello = Call::<_, Visited, Asks>::new(&client, "/test.Visits/Hello", None, ());
        assert_eq!(hello.await?.visits, 0);

        let refused = count("nowhere".to_owned()).await.expect_err("nobody was there");
        let breccia_client::Error::Status(status) = &refused else { panic!("{refused:?}") };
        assert_eq!((status.code(), status.message()), (tonic::Code::NotFound, "nobody was there"));
        let without = count(String::new()).await.expect_err("no page");
        assert!(without.to_string().contains("page must not be empty"), "{without}");
        cluster.shut_down().await;
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_requests_of_a_write_come_as_a_stream_of_grpc() -> Result<()> {
        let cluster = Cluster::start(1, service).await?;
        let mut client = Grpc::new(cluster.channel(0)?);
        client.ready().await.map_err(failed)?;
        let pages = (0..3_000).map(|page| format!("page-{}", page % 7));
        let path = PathAndQuery::from_static("/test.Visits/Visit");
        let codec = ProstCodec::<String, Visited>::default();
        let request = tonic::Request::new(stream::iter(pages));
        let reply = client.client_streaming(request, path, codec).await?;
        assert_eq!(reply.into_inner().visits, 3_000);

        let sql = "select _key, _value from visits where _key >= 'page-5' order by _key";
        let row = |page: u64| format!("{{\"_key\":\"page-{page}\",\"_value\":\"428\"}}");
        assert_eq!(cluster.sql(sql).await?, [row(5), row(6)]);
        for is_asked in ["_key = 'page-5'", "'page-5' = _key and _key > 'page-4'"] {
            let sql = format!("select _key, _value from visits where {is_asked}");
            assert_eq!(cluster.sql(&sql).await?, [row(5)], "{is_asked}");
        }
        cluster.shut_down().await;
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_right_that_is_taken_away_ends_streams_through_every_node_within_a_second()
    -> Result<()> {
        const WITHIN: Duration = Duration::from_secs(1);
        let cluster = Cluster::start(3, service).await?;
        let node = cluster.nodes.first().ok_or_else(|| failed("there is none"))?.node();
        let write = Grant { on: Some("test.Visits".to_owned()), ..Grant::everywhere(Right::Write) };
        for (name, grant) in [("root", Grant::everywhere(Right::Admin)), ("app", write.clone())] {
            node.access().create_user(name).await.map_err(failed)?;
            node.access().set_grant(name, grant, true).await.map_err(failed)?;
        }
        node.access().create_token("root", None).await.map_err(failed)?;
        let token = node.access().create_token("app", None).await.map_err(failed)?.secret;
        node.access().set_access_mode(AccessMode::Required).await.map_err(failed)?;
        sleep(WITHIN).await;

        let mut streams = Vec::new();
        for number in 0..3 {
            let (pages, requests) = unbounded::<String>();
            let mut request = tonic::Request::new(requests);
            let bearer = format!("Bearer {token}").parse().map_err(failed)?;
            request.metadata_mut().insert("authorization", bearer);
            let mut client = Grpc::new(cluster.channel(number)?);
            client.ready().await.map_err(failed)?;
            let calling = tokio::spawn(async move {
                let path = PathAndQuery::from_static("/test.Visits/Visit");
                let codec = ProstCodec::<String, Visited>::default();
                client.client_streaming(request, path, codec).await
            });
            pages.unbounded_send("home".to_owned()).map_err(failed)?;
            streams.push((pages, calling));
        }
        sleep(WITHIN).await;
        assert!(streams.iter().all(|(_, calling)| !calling.is_finished()), "they go on so far");
        node.access().set_grant("app", write, false).await.map_err(failed)?;
        sleep(WITHIN).await;
        for (pages, calling) in streams {
            pages.unbounded_send("home".to_owned()).map_err(failed)?;
            let refused = timeout(PATIENCE, calling).await.map_err(failed)?.map_err(failed)?;
            assert_eq!(refused.expect_err("no right").code(), tonic::Code::PermissionDenied);
        }
        cluster.shut_down().await;
        Ok(())
    }
}
