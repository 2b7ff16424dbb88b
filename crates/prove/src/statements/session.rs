//! Sends statements over each interface, and reports exactly what is known about their outcomes.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use breccia_client::{Code, Error};
use breccia_testkit::faults::POSTGRES_PORT;
use http_body_util::Full;
use hyper::Request;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::postgres::{Completion, Connection};
use super::shared::{Shared, integer};
use crate::clients::HttpConnection;

pub(super) const CHECK_VIOLATION: &str = "23514";
/// The code with which the key-value interfaces report any violation.
pub(super) const SCHEMA_VIOLATION: &str = "schema-violation";
const COMPLETION_UNKNOWN: &str = "40003";
/// The average number of statements on a PostgreSQL connection. Its prepared statements must outlive
/// schema changes.
const STATEMENTS_PER_CONNECTION: u32 = 50;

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
        let mut connection = match self.postgres.take() {
            Some(connection) => connection,
            None => {
                let address = SocketAddr::new(self.node()?.ip(), POSTGRES_PORT);
                let opening = timeout(self.deadline, Connection::open(address, self.is_non_atomic));
                opening.await.map_err(Failure::rejected)?.map_err(Failure::rejected)?
            }
        };
        let running = timeout(self.deadline, connection.run(sql, parameters));
        let result = running.await.map_err(Failure::unknown)?;
        let is_intact = !matches!(result, Err(Failure::Unknown(_)));
        if is_intact && !self.random.random_ratio(1, STATEMENTS_PER_CONNECTION) {
            self.postgres = Some(connection);
        }
        result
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
