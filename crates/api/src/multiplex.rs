//! The limits of `Multiplex/Calls`, and the conversion of its errors to and from gRPC statuses.

use bytes::Bytes;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::v1::MultiplexedError;
use crate::{ACTOR_METADATA, CODE_METADATA};

/// The maximum number of calls on one stream that have no result yet.
pub const CALLS_MAX: usize = 1_024;
/// The maximum size of a request message.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;
/// The size at which a sender stops adding calls or results to a message.
pub const MESSAGE_BYTES_TARGET: usize = 64 << 10;

impl From<Status> for MultiplexedError {
    fn from(status: Status) -> Self {
        let entry = |name| {
            let value = status.metadata().get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        Self {
            status: status.code().into(),
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
            code: entry(CODE_METADATA),
            actor: entry(ACTOR_METADATA),
        }
    }
}

impl From<MultiplexedError> for Status {
    fn from(error: MultiplexedError) -> Self {
        let mut metadata = MetadataMap::new();
        for (name, value) in [(CODE_METADATA, error.code), (ACTOR_METADATA, error.actor)] {
            if !value.is_empty()
                && let Ok(value) = value.parse()
            {
                metadata.insert(name, value);
            }
        }
        Self::with_details_and_metadata(error.status.into(), error.message, error.details, metadata)
    }
}
