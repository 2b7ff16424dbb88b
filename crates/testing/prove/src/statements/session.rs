//! Sends statements over each interface, and reports exactly what is known about their outcomes.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use breccia_client::{Code, Error};
use breccia_testkit::faults::POSTGRES_PORT;
use http_body_util::Full;
use hyper::Request;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::postgres::{Completion, Connection};
use super::shared::{Shared, integer};
use crate::clients::HttpConnection;

pub(super) const CHECK_VIOLATION: &str = "23514";
pub(super) const UNIQUE_VIOLATION: &str = "23505";
/// The code with which the key-value interfaces report any violation.
pub(super) const SCHEMA_VIOLATION: &str = "schema-violation";
const COMPLETION_UNKNOWN: &str = "40003";
/// The average number of statements on a PostgreSQL connection. Its prepared statements must outlive
/// schema changes.
const STATEMENTS_PER_CONNECTION: u32 = 50;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time that an impatient client waits for a write. Its outcomes are therefore often
/// unknown, even without a fault.
pub(super) const IMPATIENCE: Duration = Duration::from_millis(20);
pub(super) const SERIALIZABLE: &str = "begin isolation level serializable";
const NO_BLOCK: &str = "no transaction is open";

#[derive(Debug, Clone, Copy)]
pub(super) enum Interface {
    Postgres,
    Rest,
    Grpc,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The request has no effect, now or later, except for the rows that a pass reports. `state` is
    /// a SQLSTATE, [`SCHEMA_VIOLATION`], or empty.
    #[error("rejected: {message}")]
    Rejected { state: String, message: String },
    /// The request may take effect at any time, or never.
    #[error("unknown outcome: {0}")]
    Unknown(String),
}

/// One client, which sends one request at a time to random nodes.
pub(super) struct Session<'a> {
    shared: &'a Shared,
    deadline: Duration,
    is_non_atomic: bool,
    random: StdRng,
    /// Absent during a statement, so that an abandoned statement closes its connection.
    postgres: Option<Connection>,
}

impl Interface {
    pub(super) fn random(random: &mut StdRng) -> Self {
        match random.random_range(0..3) {
            0 => Self::Postgres,
            1 => Self::Rest,
            _ => Self::Grpc,
        }
    }
}

impl<'a> Session<'a> {
    pub(super) fn new(shared: &'a Shared, deadline: Duration, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self { shared, deadline, is_non_atomic: false, random, postgres: None }
    }

    pub(super) fn non_atomic(self) -> Self {
        Self { is_non_atomic: true, ..self }
    }

    /// Runs a statement, and returns the number of rows that it has changed.
    pub(super) async fn execute(
        &mut self,
        interface: Interface,
        sql: &str,
        parameters: &[i64],
    ) -> Result<i64, Failure> {
        match interface {
            Interface::Postgres => Ok(self.postgres(sql, parameters).await?.count),
            Interface::Rest => {
                let body = json!({ "sql": sql, "parameters": parameters, "non_atomic": self.is_non_atomic });
                let result = self.rest("POST", "/v1/statements", &body).await?;
                integer(&result, "count").ok_or_else(|| Failure::unknown(&result))
            }
            Interface::Grpc => {
                let mut request = self.shared.client.execute(sql).deadline(self.deadline);
                for parameter in parameters {
                    request = request.param(*parameter);
                }
                if self.is_non_atomic {
                    request = request.non_atomic();
                }
                Ok(request.await?.count.cast_signed())
            }
        }
    }

    pub(super) async fn postgres(
        &mut self,
        sql: &str,
        parameters: &[i64],
    ) -> Result<Completion, Failure> {
        let mut connection = self.connection().await?;
        let running = timeout(self.deadline, connection.run(sql, parameters));
        let result = running.await.map_err(Failure::unknown)?;
        self.release(connection, &result);
        result
    }

    /// Opens a transaction with this statement.
    pub(super) async fn begin(&mut self, sql: &str) -> Result<(), Failure> {
        let connection = self.connection().await?;
        self.postgres = Some(connection);
        self.in_block(sql, &[]).await.map(drop)
    }

    /// Runs a statement in the open transaction. A failure ends the transaction, and is always
    /// definite, because no commit has been sent.
    pub(super) async fn in_block(
        &mut self,
        sql: &str,
        parameters: &[i64],
    ) -> Result<Completion, Failure> {
        let mut connection = self.postgres.take().ok_or_else(|| Failure::rejected(NO_BLOCK))?;
        let running = timeout(self.deadline, connection.run(sql, parameters));
        let result = running.await.map_err(Failure::rejected)?;
        if let Err(Failure::Unknown(cause)) = &result {
            return Err(Failure::rejected(cause));
        }
        self.postgres = Some(connection);
        if result.is_err() {
            self.roll_back().await;
        }
        result
    }

    pub(super) async fn commit(&mut self) -> Result<(), Failure> {
        self.end("commit").await
    }

    pub(super) async fn roll_back(&mut self) {
        if self.end("rollback").await.is_err() {
            self.disconnect();
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.postgres = None;
    }

    async fn end(&mut self, sql: &str) -> Result<(), Failure> {
        let mut connection = self.postgres.take().ok_or_else(|| Failure::rejected(NO_BLOCK))?;
        let running = timeout(self.deadline, connection.run_simple(sql));
        let result = running.await.map_err(Failure::unknown)?;
        self.release(connection, &result);
        result.map(drop)
    }

    /// Takes the open connection, or tries all nodes in random order, as libpq does with several
    /// hosts and `load_balance_hosts=random`.
    async fn connection(&mut self) -> Result<Connection, Failure> {
        if let Some(connection) = self.postgres.take() {
            return Ok(connection);
        }
        let mut hosts: Vec<_> = self.shared.nodes.iter().map(|node| node.http.ip()).collect();
        hosts.shuffle(&mut self.random);
        let mut failure = Failure::rejected("there is no node");
        for host in hosts {
            let opening =
                Connection::open(SocketAddr::new(host, POSTGRES_PORT), self.is_non_atomic);
            failure = match timeout(CONNECT_TIMEOUT, opening).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(cause)) => Failure::rejected(cause),
                Err(elapsed) => Failure::rejected(elapsed),
            };
        }
        Err(failure)
    }

    /// Usually keeps an intact connection for the next request.
    fn release(&mut self, connection: Connection, result: &Result<Completion, Failure>) {
        let is_intact = !matches!(result, Err(Failure::Unknown(_)));
        if is_intact && !self.random.random_ratio(1, STATEMENTS_PER_CONNECTION) {
            self.postgres = Some(connection);
        }
    }

    pub(super) async fn rest(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        let node = self.node()?;
        let mut request =
            Request::builder().method(method).uri(path).header("host", node.to_string());
        if method == "POST" {
            request = request.header("content-type", "application/json");
        }
        let request = request.body(Full::from(body.to_string())).map_err(Failure::rejected)?;
        let mut connection =
            HttpConnection::open(node, self.deadline).await.map_err(Failure::rejected)?;
        let response = connection.send(request, self.deadline).await.map_err(Failure::unknown)?;
        let body: Value = serde_json::from_slice(&response.body).map_err(Failure::unknown)?;
        if response.status == 200 {
            return Ok(body);
        }
        let text = |member: &str| body.get(member).and_then(Value::as_str);
        let state = text("code").filter(|code| *code == SCHEMA_VIOLATION).or(text("sqlstate"));
        Err(Failure::new(state.unwrap_or(COMPLETION_UNKNOWN), text("detail").unwrap_or_default()))
    }

    fn node(&mut self) -> Result<SocketAddr, Failure> {
        let nodes = &self.shared.nodes;
        let node = nodes.get(self.random.random_range(0..nodes.len().max(1)));
        node.map(|node| node.http).ok_or_else(|| Failure::rejected("there is no node"))
    }
}

/// Abandons a request after a random time. Short times are likelier, to interrupt fast builds too.
pub(super) async fn impatiently<T>(
    request: impl Future<Output = Result<T, Failure>>,
    random: &mut StdRng,
) -> Result<T, Failure> {
    let wait = IMPATIENCE.mul_f64(random.random::<f64>().powi(3));
    timeout(wait, request).await.map_err(Failure::unknown)?
}

impl Failure {
    pub(super) fn new(state: &str, message: impl Display) -> Self {
        if state == COMPLETION_UNKNOWN {
            return Self::unknown(message);
        }
        Self::Rejected { state: state.to_owned(), message: message.to_string() }
    }

    pub(super) fn unknown(cause: impl Display) -> Self {
        Self::Unknown(cause.to_string())
    }

    fn rejected(cause: impl Display) -> Self {
        Self::new("", cause)
    }

    pub(super) fn has_state(&self, expected: &str) -> bool {
        matches!(self, Self::Rejected { state, .. } if state == expected)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match &error {
            Error::Statement { sqlstate, .. } => Self::new(sqlstate, &error),
            Error::Refused { code: Code::SchemaViolation, .. } => {
                Self::new(SCHEMA_VIOLATION, &error)
            }
            Error::Refused { .. } | Error::Unreachable { .. } | Error::DeadlineExceeded { .. } => {
                Self::rejected(&error)
            }
            _ => Self::unknown(&error),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::unknown(error)
    }
}
