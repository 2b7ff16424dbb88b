//! A connection to a node over gRPC.

use std::time::Duration;

use anyhow::{Error, Result};
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_api::v1::tables_client::TablesClient;
use breccia_api::v1::{
    CreateTableRequest, GetRequest, PutRequest, ScanRequest, TableOptions, put_request,
};
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::BENCH_TABLE;
use crate::target::{Calls, Outcome};
use crate::workload::Operation;

/// How long connecting may take.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// How often a silent connection is probed: a server that went away without a word is noticed.
const PROBE_EVERY: Duration = Duration::from_secs(10);

/// A connection.
pub(crate) struct GrpcConnection {
    key_value: KeyValueClient<Channel>,
}

impl GrpcConnection {
    /// Connects to `HOST:PORT`, and creates the table if it is absent.
    ///
    /// # Errors
    /// If no node answers there, or it refuses the table.
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let channel = connect(address).await?;
        let options = Some(TableOptions::default());
        let request = CreateTableRequest { name: BENCH_TABLE.to_owned(), options };
        match TablesClient::new(channel.clone()).create(request).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(refused(status)),
            _ => Ok(Self {
                key_value: KeyValueClient::new(channel)
                    .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
                    .max_encoding_message_size(HTTP_BODY_BYTES_MAX),
            }),
        }
    }
}

impl Calls for GrpcConnection {
    async fn read(&self, operation: &Operation) -> Result<Outcome> {
        let request = GetRequest {
            table: BENCH_TABLE.to_owned(),
            key: operation.key.clone(),
            as_of_micros: None,
        };
        let reply = self.key_value.clone().get(request).await.map_err(refused)?;
        Ok(if reply.into_inner().row.is_some() { Outcome::Done } else { Outcome::Missing })
    }

    async fn write(&self, operation: &Operation) -> Result<Outcome> {
        let request = PutRequest {
            table: BENCH_TABLE.to_owned(),
            key: operation.key.clone(),
            content: Some(put_request::Content::Value(operation.value.clone())),
            ..PutRequest::default()
        };
        self.key_value.clone().put(request).await.map_err(refused)?;
        Ok(Outcome::Done)
    }

    async fn scan(&self, operation: &Operation) -> Result<Outcome> {
        let request = ScanRequest {
            table: BENCH_TABLE.to_owned(),
            from: Some(operation.key.clone()),
            limit: u64::try_from(operation.rows).unwrap_or(u64::MAX),
            ..ScanRequest::default()
        };
        let mut pages = self.key_value.clone().scan(request).await.map_err(refused)?.into_inner();
        while pages.message().await.map_err(refused)?.is_some() {}
        Ok(Outcome::Done)
    }
}

/// What a server says of a refusal.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(crate) fn refused(status: Status) -> Error {
    Error::msg(status.message().to_owned())
}

/// Connects to `HOST:PORT`.
///
/// # Errors
/// If nobody answers there.
pub(crate) async fn connect(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(PROBE_EVERY)
        .tcp_nodelay(true);
    Ok(endpoint.connect().await?)
}
