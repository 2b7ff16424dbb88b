//! A connection to etcd, for comparison: puts and linearizable gets of its v3 API.
//!
//! Only the two methods that are measured, and the fields that they need, are defined here.

use anyhow::{Result, bail};
use bytes::Bytes;
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::grpc::{connect, refused};
use crate::target::{Calls, Outcome};
use crate::workload::Operation;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// One key, read from the leader after a barrier: etcd's default.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    /// How many keys were found.
    #[prost(int64, tag = "4")]
    count: i64,
}

/// A connection.
pub(crate) struct EtcdConnection(Channel);

impl EtcdConnection {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// If nobody answers there.
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        Ok(Self(connect(address).await?))
    }

    async fn call<Asked, Told>(&self, method: &'static str, asked: Asked) -> Result<Told>
    where
        Asked: prost::Message + Default + 'static,
        Told: prost::Message + Default + 'static,
    {
        let mut client = tonic::client::Grpc::new(self.0.clone());
        client.ready().await?;
        let codec = ProstCodec::<Asked, Told>::default();
        let path = PathAndQuery::from_static(method);
        Ok(client.unary(Request::new(asked), path, codec).await.map_err(refused)?.into_inner())
    }
}

impl Calls for EtcdConnection {
    async fn read(&self, operation: &Operation) -> Result<Outcome> {
        let request = RangeRequest { key: operation.key.clone() };
        let reply: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(if reply.count > 0 { Outcome::Done } else { Outcome::Missing })
    }

    async fn write(&self, operation: &Operation) -> Result<Outcome> {
        let request = PutRequest { key: operation.key.clone(), value: operation.value.clone() };
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(Outcome::Done)
    }

    async fn scan(&self, _: &Operation) -> Result<Outcome> {
        bail!("scans are not supported for etcd targets")
    }
}
