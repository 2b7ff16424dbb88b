//! A client that performs the same operations through an application-defined service,
//! the package `register` in this crate's folder. The service's commits are thus checked in the
//! same way as the node's own writes.

use std::time::Duration;

use async_trait::async_trait;
use breccia_api::REQUEST_ID_METADATA;
use prost::{Enumeration, Message};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::code::outcome_of_status;
use super::{Driver, RequestId, Targets};
use crate::history::{Answer, Call, Outcome, Protocol, Value};

/// The full name of the service.
pub const SERVICE: &str = "prove.v1.Register";
const ASK: &str = "/prove.v1.Register/Ask";
const READ: &str = "/prove.v1.Register/Read";
/// How old what a replica answers may be.
const CONSISTENCY: &str = "breccia-consistency";
/// How much longer than the deadline a node's own answer that it has passed may take.
const MARGIN: Duration = Duration::from_millis(200);

/// What is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
enum Kind {
    Read = 0,
    Write = 1,
    Exchange = 2,
    CompareAndSet = 3,
    Increment = 4,
    Append = 5,
    Delete = 6,
}

/// A call of the service.
#[derive(Clone, PartialEq, Message)]
pub struct Asked {
    /// The key.
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(enumeration = "Kind", tag = "2")]
    kind: i32,
    #[prost(string, optional, tag = "3")]
    value: Option<String>,
    #[prost(string, optional, tag = "4")]
    expected: Option<String>,
    #[prost(int64, tag = "5")]
    by: i64,
}

/// What kind of answer it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
#[repr(i32)]
enum Said {
    Done = 0,
    Found = 1,
    Swapped = 2,
    Kept = 3,
    Number = 4,
    Length = 5,
    Existed = 6,
}

/// An answer of the service.
#[derive(Clone, PartialEq, Message)]
pub struct Told {
    #[prost(enumeration = "Said", tag = "1")]
    said: i32,
    #[prost(string, optional, tag = "2")]
    value: Option<String>,
    #[prost(int64, tag = "3")]
    number: i64,
}

impl Asked {
    fn new(key: &str, call: &Call) -> Self {
        let text = |value: &Value| value.to_string();
        let (kind, value, expected, by) = match call {
            Call::Read => (Kind::Read, None, None, 0),
            Call::Write(value) => (Kind::Write, Some(text(value)), None, 0),
            Call::Exchange(value) => (Kind::Exchange, Some(text(value)), None, 0),
            Call::CompareAndSet { expected, new } => {
                (Kind::CompareAndSet, new.as_ref().map(text), expected.as_ref().map(text), 0)
            }
            Call::Increment(by) => (Kind::Increment, None, None, *by),
            Call::Append(value) => (Kind::Append, Some(text(value)), None, 0),
            Call::Delete => (Kind::Delete, None, None, 0),
        };
        Self { key: key.to_owned(), kind: kind.into(), value, expected, by }
    }

    /// The call.
    #[must_use]
    pub fn call(&self) -> Call {
        let given = || Value::from(self.value.as_deref().unwrap_or_default());
        match self.kind() {
            Kind::Read => Call::Read,
            Kind::Write => Call::Write(given()),
            Kind::Exchange => Call::Exchange(given()),
            Kind::CompareAndSet => Call::CompareAndSet {
                expected: self.expected.as_deref().map(Value::from),
                new: self.value.as_deref().map(Value::from),
            },
            Kind::Increment => Call::Increment(self.by),
            Kind::Append => Call::Append(given()),
            Kind::Delete => Call::Delete,
        }
    }
}

impl From<&Answer> for Told {
    fn from(answer: &Answer) -> Self {
        let text = |value: &Option<Value>| value.as_ref().map(ToString::to_string);
        let (said, value, number) = match answer {
            Answer::Done => (Said::Done, None, 0),
            Answer::Found(value) => (Said::Found, text(value), 0),
            Answer::Swapped { swapped: true, .. } => (Said::Swapped, None, 0),
            Answer::Swapped { instead, .. } => (Said::Kept, instead.as_ref().and_then(text), 0),
            Answer::Number(number) => (Said::Number, None, *number),
            Answer::Length(length) => (Said::Length, None, length.cast_signed()),
            Answer::Existed(existed) => (Said::Existed, None, i64::from(*existed)),
        };
        Self { said: said.into(), value, number }
    }
}

impl Told {
    fn answer(&self) -> Answer {
        let value = || self.value.as_deref().map(Value::from);
        match self.said() {
            Said::Done => Answer::Done,
            Said::Found => Answer::Found(value()),
            Said::Swapped => Answer::Swapped { swapped: true, instead: None },
            Said::Kept => Answer::Swapped { swapped: false, instead: Some(value()) },
            Said::Number => Answer::Number(self.number),
            Said::Length => Answer::Length(self.number.cast_unsigned()),
            Said::Existed => Answer::Existed(self.number != 0),
        }
    }
}

/// A client of the service, in the place of one of another protocol.
pub struct ServiceDriver {
    targets: Targets,
    instead_of: Protocol,
    /// The node it is connected to, and the connection.
    connected: Option<(usize, Grpc<Channel>)>,
    /// Reads so far. Every other one is by the method that writes.
    reads: u64,
}

impl ServiceDriver {
    /// A client of these nodes.
    #[must_use]
    pub const fn new(targets: Targets, instead_of: Protocol) -> Self {
        Self { targets, instead_of, connected: None, reads: 0 }
    }

    async fn client(&mut self, node: usize) -> Result<Grpc<Channel>, Outcome> {
        if let Some((_, client)) = self.connected.as_ref().filter(|(to, _)| *to == node) {
            return Ok(client.clone());
        }
        let client = Grpc::new(self.targets.channel(node).await?);
        self.connected = Some((node, client.clone()));
        Ok(client)
    }

    async fn send(
        &mut self,
        mut client: Grpc<Channel>,
        asked: Asked,
        id: Option<RequestId>,
    ) -> Result<Answer, Status> {
        let mut path = ASK;
        if asked.kind() == Kind::Read {
            self.reads += 1;
            if self.targets.staleness.is_some() || self.reads.is_multiple_of(2) {
                path = READ;
            }
        }
        let mut request = Request::new(asked);
        request.set_timeout(self.targets.deadline);
        let metadata = request.metadata_mut();
        if let Some(RequestId(id)) = id {
            metadata.insert(REQUEST_ID_METADATA, text(&hex::encode(id))?);
        }
        if let Some(staleness) = self.targets.staleness {
            metadata.insert(CONSISTENCY, text(&format!("stale:{}", staleness.as_millis()))?);
        }
        let ready = client.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<Asked, Told>::default();
        let reply = client.unary(request, PathAndQuery::from_static(path), codec).await?;
        Ok(reply.into_inner().answer())
    }
}

fn text(value: &str) -> Result<MetadataValue<tonic::metadata::Ascii>, Status> {
    value.parse().map_err(|_| Status::internal("invalid metadata value"))
}

#[async_trait]
impl Driver for ServiceDriver {
    fn protocol(&self) -> Protocol {
        self.instead_of
    }

    fn has(&self, _call: &Call) -> bool {
        true
    }

    fn takes_request_ids(&self) -> bool {
        true
    }

    async fn ask(&mut self, node: usize, key: &str, call: &Call, id: Option<RequestId>) -> Outcome {
        let client = match self.client(node).await {
            Ok(client) => client,
            Err(outcome) => return outcome,
        };
        let limit = self.targets.deadline + MARGIN;
        let status = match timeout(limit, self.send(client, Asked::new(key, call), id)).await {
            Ok(Ok(answer)) => return Outcome::Answered(answer),
            Ok(Err(status)) => status,
            Err(_) => {
                self.connected = None;
                return Outcome::Unknown("timed out waiting for a response".to_owned());
            }
        };
        outcome_of_status(&status).unwrap_or_else(|broken| {
            self.connected = None;
            broken
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_answers_are_what_they_were() {
        let value = || Value::from("v");
        for call in [
            Call::Read,
            Call::Write(value()),
            Call::Exchange(value()),
            Call::CompareAndSet { expected: None, new: Some(value()) },
            Call::CompareAndSet { expected: Some(value()), new: None },
            Call::Increment(-3),
            Call::Append(value()),
            Call::Delete,
        ] {
            assert_eq!(Asked::new("k", &call).call(), call);
        }
        for answer in [
            Answer::Done,
            Answer::Found(None),
            Answer::Found(Some(value())),
            Answer::Swapped { swapped: true, instead: None },
            Answer::Swapped { swapped: false, instead: Some(None) },
            Answer::Swapped { swapped: false, instead: Some(Some(value())) },
            Answer::Number(-1),
            Answer::Length(7),
            Answer::Existed(true),
        ] {
            assert_eq!(Told::from(&answer).answer(), answer);
        }
    }
}
