//! The target of a benchmark: a Redis protocol server, a node over gRPC, etcd, MongoDB, or a node
//! inside this process.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use breccia_command::bench::Target;
use breccia_command::exit::{Exit, Failure};
use futures::future::join_all;

use crate::accounts::Accounts;
use crate::client::{ClientCaller, Clients};
use crate::etcd::EtcdConnection;
use crate::grpc::GrpcConnection;
use crate::in_process::{InProcess, InProcessConnection};
use crate::mongodb::MongoConnection;
use crate::resp::RespConnection;
use crate::resp_cluster::RespClusterConnection;
use crate::workload::{Operation, OperationKind};

/// What became of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was carried out.
    Done,
    /// The record to read was not there.
    Missing,
    /// It was refused, for this reason.
    Failed(String),
}

impl Outcome {
    /// The outcome of two steps: the worse of theirs.
    pub(crate) fn and(self, second: Self) -> Self {
        match (self, second) {
            (Self::Failed(reason), _) | (_, Self::Failed(reason)) => Self::Failed(reason),
            (Self::Missing, _) | (_, Self::Missing) => Self::Missing,
            (Self::Done, Self::Done) => Self::Done,
        }
    }
}

/// When an operation ended, and how.
#[derive(Debug, Clone)]
pub(crate) struct Done {
    /// When its reply was there.
    pub(crate) at: Instant,
    /// What became of it.
    pub(crate) outcome: Outcome,
}

impl Done {
    /// Records that an operation has just ended.
    pub(crate) fn now(outcome: Result<Outcome>) -> Self {
        let outcome = outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string()));
        Self { at: Instant::now(), outcome }
    }
}

/// A server that is asked one operation with each call.
pub(crate) trait Calls {
    /// Reads a record.
    async fn read(&self, operation: &Operation) -> Result<Outcome>;
    /// Writes a record.
    async fn write(&self, operation: &Operation) -> Result<Outcome>;
    /// Reads records in key order.
    async fn scan(&self, operation: &Operation) -> Result<Outcome>;
}

/// Carries out the operations of a batch at the same time.
async fn call(server: &impl Calls, batch: &[Operation], done: &mut Vec<Done>) -> Result<()> {
    match batch {
        [operation] => done.push(call_once(server, operation).await),
        _ => done.extend(join_all(batch.iter().map(|one| call_once(server, one))).await),
    }
    Ok(())
}

async fn call_once(server: &impl Calls, operation: &Operation) -> Done {
    let outcome = match operation.kind {
        OperationKind::Read => server.read(operation).await,
        OperationKind::Update | OperationKind::Insert => server.write(operation).await,
        OperationKind::Scan => server.scan(operation).await,
        OperationKind::Transfer => Err(anyhow!("this target does not support transfers")),
        OperationKind::ReadModifyWrite => match server.read(operation).await {
            Ok(first) => server.write(operation).await.map(|second| first.and(second)),
            refused => refused,
        },
    };
    Done::now(outcome)
}

/// One of the connections to a target.
pub(crate) enum Connection {
    /// To a server of the Redis protocol.
    Resp(RespConnection),
    /// To all nodes of a cluster that speaks it.
    RespCluster(RespClusterConnection),
    /// To a node, through a shared Rust client.
    Client(ClientCaller),
    /// To a table of accounts, through a shared Rust client.
    Accounts(Arc<Accounts>),
    /// To a node, with unary gRPC calls.
    Grpc(GrpcConnection),
    /// To etcd.
    Etcd(EtcdConnection),
    /// To MongoDB.
    Mongo(MongoConnection),
    /// To the node in this process.
    InProcess(InProcessConnection),
}

impl Connection {
    /// Makes one of the connections to a target, by its number; `node` is the node in this
    /// process, if one is measured.
    ///
    /// # Errors
    /// If nobody answers there.
    pub(crate) async fn open(
        target: &Target,
        number: usize,
        node: Option<&InProcess>,
        clients: &mut Clients,
    ) -> Result<Self> {
        let unreachable = || Failure::new(Exit::Unreachable, format!("cannot connect to {target}"));
        match target {
            Target::Resp(addresses) => {
                let connection = RespConnection::connect(addresses.of(number)).await;
                Ok(Self::Resp(connection.with_context(unreachable)?))
            }
            Target::RespWait(addresses) => {
                let connection = RespConnection::connect(addresses.of(number)).await;
                Ok(Self::Resp(connection.with_context(unreachable)?.waiting()))
            }
            Target::RespCluster(addresses) => {
                let connection = RespClusterConnection::connect(addresses.of(number)).await;
                Ok(Self::RespCluster(connection.with_context(unreachable)?))
            }
            Target::Grpc(addresses) | Target::GrpcCluster(addresses) => {
                let finds_leaders = matches!(target, Target::GrpcCluster(_));
                let caller = clients.caller(addresses.of(number), finds_leaders).await;
                Ok(Self::Client(caller.with_context(unreachable)?))
            }
            Target::GrpcUnary(addresses) => {
                let connection = GrpcConnection::connect(addresses.of(number)).await;
                Ok(Self::Grpc(connection.with_context(unreachable)?))
            }
            Target::Etcd(addresses) => {
                let connection = EtcdConnection::connect(addresses.of(number)).await;
                Ok(Self::Etcd(connection.with_context(unreachable)?))
            }
            Target::Mongo(addresses) => {
                let connection = MongoConnection::connect(addresses.of(number)).await;
                Ok(Self::Mongo(connection.with_context(unreachable)?))
            }
            Target::InProcess => {
                let node = node.context("no node was opened in this process")?;
                Ok(Self::InProcess(node.connect().await?))
            }
        }
    }

    /// Carries out a batch together; `done` receives one entry for each operation, in order.
    ///
    /// # Errors
    /// If the connection breaks.
    pub(crate) async fn execute(
        &mut self,
        batch: &[Operation],
        done: &mut Vec<Done>,
    ) -> Result<()> {
        match self {
            Self::Resp(connection) => connection.execute(batch, done).await,
            Self::RespCluster(connection) => connection.execute(batch, done).await,
            Self::Client(server) => call(server, batch, done).await,
            Self::Accounts(accounts) => {
                done.extend(join_all(batch.iter().map(|one| accounts.execute(one))).await);
                Ok(())
            }
            Self::Grpc(server) => call(server, batch, done).await,
            Self::Etcd(server) => call(server, batch, done).await,
            Self::Mongo(connection) => connection.execute(batch, done).await,
            Self::InProcess(server) => call(server, batch, done).await,
        }
    }

    /// What the server says of itself, for the report.
    pub(crate) async fn describe(&mut self) -> String {
        match self {
            Self::Resp(connection) => connection.describe().await.unwrap_or_default(),
            Self::RespCluster(connection) => connection.describe().await.unwrap_or_default(),
            Self::Etcd(_) => "etcd".to_owned(),
            Self::Mongo(_) => "MongoDB".to_owned(),
            Self::Client(_) | Self::Accounts(_) | Self::Grpc(_) | Self::InProcess(_) => {
                format!("breccia_version:{}", env!("CARGO_PKG_VERSION"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_steps_are_as_good_as_the_worse() {
        let failed = || Outcome::Failed("no".into());
        assert_eq!(Outcome::Done.and(Outcome::Missing), Outcome::Missing);
        assert_eq!(Outcome::Missing.and(failed()), failed());
        assert_eq!(Outcome::Done.and(Outcome::Done), Outcome::Done);
    }
}
