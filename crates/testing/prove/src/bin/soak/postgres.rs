//! A client of the PostgreSQL protocol that leaves statements, portals and transactions open.

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

use crate::cluster::{Cluster, row};

/// The protocol version 3.0, and the parameters of the session.
const STARTUP: &str = "\0\x03\0\0user\0soak\0database\0breccia\0\0";
/// One in this many steps also abandons a connection.
const ABANDON_EVERY: u64 = 8;

/// A connection that lasts as long as its client.
pub(crate) struct Postgres {
    address: String,
    stream: BufStream<TcpStream>,
}

impl Postgres {
    pub(crate) async fn open_node(cluster: &Cluster, number: usize) -> Result<Self> {
        Self::open(cluster.node(number)?.postgres.as_ref().context("no PostgreSQL port")?).await
    }

    /// Opens a second connection to the same node.
    pub(crate) async fn open_another(&self) -> Result<Self> {
        Self::open(&self.address).await
    }

    async fn open(address: &str) -> Result<Self> {
        let stream = BufStream::new(TcpStream::connect(address).await?);
        let mut connection = Self { address: address.to_owned(), stream };
        connection.add("", STARTUP).await?;
        connection.exchange(b'R').await?;
        Ok(connection)
    }

    /// Runs statements that the node has not seen before, and returns their number.
    pub(crate) async fn step(&mut self, step: u64) -> Result<u64> {
        let (key, _) = row(step);
        self.query(&format!("select cents + {step} from prices where _key = '{key}'"), b'D')
            .await?;
        self.query(&format!("select * from missing_{step}"), b'E').await?;
        self.suspend_portal(step).await?;
        self.add("C", &format!("Ss{step}\0")).await?;
        self.add("S", "").await?;
        self.exchange(b'3').await?;
        self.query("rollback", b'C').await?;
        if step.is_multiple_of(ABANDON_EVERY) {
            self.open_another().await?.suspend_portal(step).await?;
        }
        Ok(5)
    }

    /// Begins a transaction, prepares a named statement, and fetches only its first row.
    async fn suspend_portal(&mut self, step: u64) -> Result<()> {
        self.query("begin", b'C').await?;
        // The zeros after the strings are the numbers of parameters and of formats.
        self.add("P", &format!("s{step}\0select cents + {step} from prices\0\0\0")).await?;
        self.add("B", &format!("p{step}\0s{step}\0\0\0\0\0\0\0")).await?;
        self.add("E", &format!("p{step}\0\0\0\0\x01")).await?;
        self.add("S", "").await?;
        self.exchange(b's').await
    }

    /// Runs a statement that must fail with this SQLSTATE.
    pub(crate) async fn expect_error(&mut self, sql: &str, state: &str) -> Result<()> {
        let error =
            self.query(sql, b'C').await.err().with_context(|| format!("no error: {sql}"))?;
        ensure!(error.root_cause().to_string().contains(&format!("C{state}")), error);
        Ok(())
    }

    pub(crate) async fn query(&mut self, sql: &str, expected: u8) -> Result<()> {
        self.add("Q", &format!("{sql}\0")).await?;
        self.exchange(expected).await.with_context(|| sql.to_owned())
    }

    /// Sends a statement, and closes the connection without waiting for the response.
    pub(crate) async fn close_during(mut self, sql: &str) -> Result<()> {
        self.add("Q", &format!("{sql}\0")).await?;
        Ok(self.stream.flush().await?)
    }

    async fn add(&mut self, tag: &str, body: &str) -> Result<()> {
        self.stream.write_all(tag.as_bytes()).await?;
        self.stream.write_u32(u32::try_from(body.len() + 4)?).await?;
        Ok(self.stream.write_all(body.as_bytes()).await?)
    }

    /// Sends the added messages, and reads the responses, one of which must have the `expected` tag.
    async fn exchange(&mut self, expected: u8) -> Result<()> {
        self.stream.flush().await?;
        let mut tags = Vec::new();
        let mut error = Vec::new();
        while tags.last() != Some(&b'Z') {
            let tag = self.stream.read_u8().await?;
            let mut body =
                vec![0; usize::try_from(self.stream.read_u32().await?.saturating_sub(4))?];
            self.stream.read_exact(&mut body).await?;
            if tag == b'E' && tag != expected {
                error = body;
            }
            tags.push(tag);
        }
        ensure!(error.is_empty(), "{}", error.escape_ascii());
        ensure!(tags.contains(&expected), "no {} in {}", char::from(expected), tags.escape_ascii());
        Ok(())
    }
}
