//! Clients for the three protocols, which report exactly what they know about each outcome.
//!
//! The check depends on classifying errors correctly. An operation is `Refused` only if it has
//! certainly not taken effect and never will: either nothing was sent, or the node said so. Every
//! other failure is `Unknown`. Treating an unknown outcome as a rejection would report false
//! violations, and treating a rejection as unknown would hide real ones.

mod code;
mod grpc;
pub mod notes;
mod resp;
mod rest;
pub mod service;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
pub use breccia_testkit::faults::Address;
pub use breccia_testkit::http::{HttpConnection, HttpError, Reply};
use tokio::time::timeout;

pub(crate) use self::code::outcome_of_reply;
pub use self::grpc::GrpcDriver;
pub use self::resp::RespDriver;
pub use self::rest::RestDriver;
use crate::history::{Call, Outcome, Protocol};

/// The table that all protocols see.
const TABLE: &str = "redis";

/// Names a request, so that it is applied once however often it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId(pub [u8; 16]);

/// Asks nodes by one protocol, one question at a time.
#[async_trait]
pub trait Driver: Send {
    /// By which protocol.
    fn protocol(&self) -> Protocol;

    /// Whether the protocol has this call.
    fn has(&self, call: &Call) -> bool;

    /// Whether the protocol takes request ids.
    fn takes_request_ids(&self) -> bool {
        self.protocol() != Protocol::Resp
    }

    /// Asks a node once. Takes at most about the deadline of the driver. The call must be one
    /// that the protocol has, and the id absent if it takes none.
    async fn ask(&mut self, node: usize, key: &str, call: &Call, id: Option<RequestId>) -> Outcome;
}

/// What a driver of one protocol needs.
#[derive(Debug, Clone)]
pub struct Targets {
    /// The nodes' addresses, by their number.
    pub nodes: Arc<[Address]>,
    /// How long one question may take.
    pub deadline: Duration,
    /// How old the answers to reads by REST may be, so that each node reads what it has itself.
    pub staleness: Option<Duration>,
    /// Whether the nodes run the service by which all is asked.
    pub has_service: bool,
}

impl Targets {
    /// A new driver of a protocol.
    #[must_use]
    pub fn driver(&self, protocol: Protocol) -> Box<dyn Driver> {
        if self.has_service {
            return Box::new(service::ServiceDriver::new(self.clone(), protocol));
        }
        match protocol {
            Protocol::Resp => Box::new(RespDriver::new(self.clone())),
            Protocol::Grpc => Box::new(GrpcDriver::new(self.clone())),
            Protocol::Rest => Box::new(RestDriver::new(self.clone())),
        }
    }
}

/// Connects within a deadline; a connection that cannot be made has sent nothing.
async fn connect<T, E: std::fmt::Display>(
    deadline: Duration,
    connecting: impl Future<Output = Result<T, E>>,
) -> Result<T, Outcome> {
    match timeout(deadline, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(Outcome::Refused(format!("cannot connect: {error}"))),
        Err(_) => Err(Outcome::Refused("cannot connect: timed out".to_owned())),
    }
}

fn no_such_node(node: usize) -> Outcome {
    Outcome::Refused(format!("there is no node {node}"))
}

fn not_in_protocol(call: &Call) -> Outcome {
    Outcome::Refused(format!("the protocol does not support {call:?}"))
}
