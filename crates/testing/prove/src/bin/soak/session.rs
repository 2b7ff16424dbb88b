//! One client's connections, and the requests that it makes in a step of each family.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use breccia_client::{Client, ImportRow, Table};
use breccia_testkit::http::HttpConnection;
use breccia_testkit::redis::{Connection, Reply};
use futures::{TryStreamExt, stream};
use http_body_util::Full;
use hyper::Request;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use self::proto::{Amount, LedgerClient, Move};
use crate::cluster::{Cluster, CommandLine, ROWS, row};
use crate::commits;
use crate::family::Family;
use crate::postgres::Postgres;
use crate::redis::{self, pipeline};
use crate::{blocks, statements, unique};

#[allow(dead_code, unreachable_pub, clippy::all, clippy::restriction, reason = "generated code")]
mod proto {
    breccia_client::include_proto!("ledger.v1");
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a pipeline repeats its Redis commands.
const PIPELINE_ROUNDS: u64 = 16;
/// The number of steps after which an index is dropped and built again.
const REBUILD_EVERY: u64 = 200;

/// The connections of one client, most of which go to the same node.
pub(crate) struct Session {
    http_address: SocketAddr,
    redis_address: SocketAddr,
    redis: Connection,
    /// A connection to another node, so that published messages cross nodes.
    subscriber: Connection,
    http: HttpConnection,
    postgres: Postgres,
    client: Client,
    table: Table,
    ledger: LedgerClient,
    command_line: CommandLine,
}

impl Session {
    pub(crate) async fn open(cluster: &Cluster, number: usize) -> Result<Self> {
        let node = cluster.node(number)?;
        let (http_address, redis_address) = (node.http.parse()?, node.resp.parse()?);
        let client = Client::connect([&node.http]).await?;
        Ok(Self {
            http_address,
            redis_address,
            redis: Connection::open(redis_address).await?,
            subscriber: Connection::open(&cluster.node(number + 1)?.resp).await?,
            http: HttpConnection::open(http_address, REQUEST_TIMEOUT).await?,
            postgres: Postgres::open_node(cluster, number).await?,
            table: client.table("prices").await?,
            ledger: LedgerClient(client.clone()),
            client,
            command_line: cluster.command_line.clone(),
        })
    }

    /// Makes a few requests of a family, and returns their number. `step` must not repeat.
    pub(crate) async fn step(&mut self, family: Family, step: u64) -> Result<u64> {
        match family {
            Family::Strings => self.commands(redis::STRINGS, step).await,
            Family::Hashes => self.commands(redis::HASHES, step).await,
            Family::Lists => self.commands(redis::LISTS, step).await,
            Family::Sets => self.commands(redis::SETS, step).await,
            Family::SortedSets => self.commands(redis::SORTED_SETS, step).await,
            Family::Streams => self.commands(redis::STREAMS, step).await,
            Family::Scripts => self.commands(redis::SCRIPTS, step).await,
            Family::Transactions => self.commands(redis::TRANSACTIONS, step).await,
            Family::SingleNode => self.commands(&redis::WITH_REQUEST_IDS.concat(), step).await,
            Family::Functions => self.commands(redis::FUNCTIONS, step).await,
            Family::PubSub => self.publish(step).await,
            Family::Tracking => self.commands(redis::TRACKING, step).await,
            Family::Aging | Family::Queue => bail!("{family} has no steps"),
            Family::Rest => self.rest(step).await,
            Family::Sql => self.sql(step).await,
            Family::Connections => self.connect(step).await,
            Family::Backups => self.back_up(step).await,
            Family::Grpc => self.grpc(step).await,
            Family::Services => self.call_service(step).await,
            Family::Watches => self.watch(step).await,
            Family::Feeds => self.follow(step).await,
            Family::Publishes => self.replace(step).await,
            Family::Indexes => self.look_up(step).await,
            Family::Postgres => self.postgres.step(step).await,
            Family::Commits => commits::step(&self.client, &self.table, step).await,
            Family::Statements => statements::step(&mut self.postgres, &self.client, step).await,
            Family::Blocks => blocks::step(&mut self.postgres, step).await,
            Family::Unique => unique::step(&mut self.postgres, step).await,
            Family::Splits => self.split(step).await,
        }
    }

    async fn commands(&mut self, commands: &[&str], step: u64) -> Result<u64> {
        let numbers = step * PIPELINE_ROUNDS..(step + 1) * PIPELINE_ROUNDS;
        pipeline(&mut self.redis, commands, numbers).await
    }

    async fn publish(&mut self, step: u64) -> Result<u64> {
        let once = || step..step + 1;
        pipeline(&mut self.subscriber, &["SUBSCRIBE c$n.a", "PSUBSCRIBE c$n.*"], once()).await?;
        pipeline(&mut self.redis, &["PUBLISH c$n.a hello"], once()).await?;
        for _ in 0..2 {
            let message = self.subscriber.replies().await?;
            ensure!(message.last() == Some(&Reply::Value("hello".into())), "received {message:?}");
        }
        pipeline(&mut self.subscriber, &["UNSUBSCRIBE", "PUNSUBSCRIBE"], once()).await?;
        Ok(5)
    }

    async fn rest(&mut self, step: u64) -> Result<u64> {
        let (key, value) = row(step);
        let requests = [
            ("PUT", format!("/v1/tables/prices/rows/{key}"), value, 200),
            ("GET", format!("/v1/tables/prices/rows/{key}"), String::new(), 200),
            ("GET", format!("/v1/tables/prices/rows?prefix={key}&limit=3"), String::new(), 200),
            ("GET", format!("/v1/tables/prices/rows/missing-{step}"), String::new(), 404),
            ("GET", format!("/missing-{step}"), String::new(), 404),
        ];
        let count = requests.len() as u64;
        for (method, path, body, status) in requests {
            let request = Request::builder().method(method).uri(&path);
            let request = request.header("host", self.http_address.to_string());
            let response = self.http.send(request.body(Full::from(body))?, REQUEST_TIMEOUT).await?;
            ensure!(response.status == status, "{method} {path}: {response:?}");
        }
        Ok(count)
    }

    async fn sql(&self, step: u64) -> Result<u64> {
        // A write invalidates a block of cached columns.
        let (key, value) = row(step);
        self.table.put(&key, value).await?;
        let queries = [
            format!("select shop, sum(cents) + {step} as total from prices group by shop"),
            format!("select cents from prices where _key = '{key}'"),
            format!("select _key from prices where cents <> {step} order by cents desc limit 5"),
            "select count(*) from prices a join prices b on a._key = b._key where a.shop = 1"
                .into(),
        ];
        for query in &queries {
            let rows: Vec<Value> = self.client.sql(query).rows().try_collect().await?;
            ensure!(!rows.is_empty(), "no rows: {query}");
        }
        Ok(queries.len() as u64)
    }

    /// Opens connections of all protocols, and closes them in various states.
    async fn connect(&self, step: u64) -> Result<u64> {
        for command in ["GET string:$r", "SUBSCRIBE c$n", "WATCH w$n"] {
            let mut connection = Connection::open(self.redis_address).await?;
            pipeline(&mut connection, &[command], step..step + 1).await?;
        }
        let blocked = format!("BLPOP empty:{step} 0\r\n");
        TcpStream::connect(self.redis_address).await?.write_all(blocked.as_bytes()).await?;
        TcpStream::connect(self.http_address).await?.write_all(b"GET /v1/tab").await?;
        let tables = HttpConnection::get(self.http_address, "/v1/tables", REQUEST_TIMEOUT).await?;
        ensure!(tables.status == 200, "{tables:?}");
        Client::builder().connect_to(&self.http_address.to_string()).await?.tables().await?;
        Ok(7)
    }

    async fn back_up(&mut self, step: u64) -> Result<u64> {
        self.commands(redis::STRINGS, step).await?;
        self.command_line.run("backup now", "").map(|_| 1)
    }

    async fn grpc(&self, step: u64) -> Result<u64> {
        let (key, value) = row(step);
        self.table.put(&key, value.clone()).await?;
        self.table.get(&key).await?.context("a row is missing")?;
        self.table.import(stream::iter([vec![ImportRow::put(key.clone(), value)]])).await?;
        self.table.reduce("count").prefix(key.clone()).await?;
        self.table.scan().prefix(key).rows().try_next().await?.context("a scan is empty")?;
        Ok(5)
    }

    async fn call_service(&self, step: u64) -> Result<u64> {
        let [from, to] = [step, step + 1].map(|number| (number % ROWS).to_string());
        let amount = Amount { account: from.clone(), cents: 1 };
        self.ledger.add(amount.clone()).await?;
        self.ledger.transfer(Move { from, to, cents: 1 }).await?;
        self.ledger.get(amount).await?;
        Ok(3)
    }

    async fn watch(&self, step: u64) -> Result<u64> {
        let amount = Amount { account: (step % ROWS).to_string(), cents: 1 };
        let mut balances = self.ledger.watch(amount.clone()).await?;
        balances.try_next().await?.context("a watch ended before its first response")?;
        self.ledger.add(amount).await?;
        balances.try_next().await?.context("a watch ended before the change")?;
        Ok(2)
    }

    /// Opens a feed, receives a change, and abandons the stream.
    async fn follow(&self, step: u64) -> Result<u64> {
        let (table, (key, value)) = (self.client.table("followed").await?, row(step));
        let mut pages = table.changes().prefix(&key).pages();
        let first = pages.try_next().await?.context("a feed ended before its first page")?;
        table.import(stream::iter([vec![ImportRow::put(key.clone(), value)]])).await?;
        let mut resumed = table.changes().prefix(&key).after(first.cursor).pages();
        for pages in [&mut pages, &mut resumed] {
            while pages.try_next().await?.context("a feed has ended")?.changes.is_empty() {}
        }
        Ok(4)
    }

    async fn replace(&self, step: u64) -> Result<u64> {
        let staged = self.client.stage_table("replaced").await?;
        let rows = (step..step + 1_000).map(row).map(|(key, value)| ImportRow::put(key, value));
        staged.import(stream::iter([rows.collect()])).await?;
        self.client.publish_table("replaced").await?;
        if step % 3 == 2 {
            self.client.roll_back_table("replaced").await?;
        }
        Ok(3)
    }

    /// Moves a row in an index, and finds it with a statement that the node has not seen before.
    async fn look_up(&self, step: u64) -> Result<u64> {
        if step.is_multiple_of(REBUILD_EVERY) {
            self.client.create_index("indexed", &["cents"]).await?;
            self.client.drop_index("indexed", "shop").await?;
            self.client.create_index("indexed", &["shop"]).await?;
        }
        let (key, value) = row(step);
        let table = self.client.table("indexed").await?;
        table.import(stream::iter([vec![ImportRow::put(key, value)]])).await?;
        let query = format!("select _key from indexed where cents = {step}");
        let rows: Vec<Value> = self.client.sql(&query).rows().try_collect().await?;
        ensure!(rows.len() == 1, "{query}: {rows:?}");
        Ok(3)
    }

    async fn split(&mut self, step: u64) -> Result<u64> {
        self.commands(redis::STRINGS, step).await?;
        let shards = crate::cluster::SHARDS + step + 1;
        self.command_line.run(&format!("split --to {shards}"), "").map(|_| 1)
    }
}
