//! Limits the messages of the SQL services before they are decoded.
//!
//! The text of a statement may be long. Its parameters may not, because decoding multiplies their
//! size, and the generated services have only one limit for a whole message.

use axum::BoxError;
use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use breccia_postgres_dialect::syntax::TEXT_BYTES_MAX;
use breccia_types::RequestError;
use bytes::{Buf, Bytes, BytesMut};
use futures::stream::{TryStreamExt, try_unfold};
use prost::Message;

use super::status_of;
use crate::http::parameters::ENCODED_BYTES_MAX;

/// Bytes of a message to one of the SQL services.
pub(super) const BYTES_MAX: usize = TEXT_BYTES_MAX + ENCODED_BYTES_MAX;
/// Each message follows a flag for compression and its length.
const PREFIX_BYTES: usize = 5;
/// The method whose message has no parameters, and has its text at the top level.
const PLAIN_QUERY: &str = "/breccia.v1.Sql/Query";

/// The field that `ParameterizedQueryRequest` and `ExecuteRequest` have in common.
#[derive(Message)]
struct Outline {
    #[prost(message, optional, tag = "1")]
    statement: Option<Text>,
}

#[derive(Message)]
struct Text {
    #[prost(bytes = "bytes", tag = "1")]
    sql: Bytes,
}

/// The messages of a request.
struct Reader {
    pieces: BodyDataStream,
    buffer: BytesMut,
}

/// Makes the body of a request fail at the first message that exceeds a limit.
pub(super) async fn limit(request: Request) -> Request {
    if request.uri().path() == PLAIN_QUERY {
        return request;
    }
    request.map(|body| {
        let reader = Reader { pieces: body.into_data_stream(), buffer: BytesMut::new() };
        Body::from_stream(try_unfold(reader, Reader::next))
    })
}

impl Reader {
    /// Returns the next message with its prefix.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, BoxError> {
        loop {
            if let Some(mut length) = self.buffer.get(1..PREFIX_BYTES) {
                let length = usize::try_from(length.get_u32())?;
                if length > BYTES_MAX {
                    return Err(too_long("sql", "the message", BYTES_MAX));
                }
                if self.buffer.len() >= PREFIX_BYTES + length {
                    let framed = self.buffer.split_to(PREFIX_BYTES + length).freeze();
                    check_parameters(framed.slice(PREFIX_BYTES..))?;
                    return Ok(Some((framed, self)));
                }
            }
            match self.pieces.try_next().await? {
                Some(piece) => self.buffer.extend_from_slice(&piece),
                None if self.buffer.is_empty() => return Ok(None),
                // The service reports that the message is incomplete.
                None => return Ok(Some((self.buffer.split().freeze(), self))),
            }
        }
    }
}

fn check_parameters(message: Bytes) -> Result<(), BoxError> {
    let length = message.len();
    if length <= ENCODED_BYTES_MAX {
        return Ok(());
    }
    let statement = Outline::decode(message).ok().and_then(|outline| outline.statement);
    if length - statement.map_or(0, |text| text.sql.len()) > ENCODED_BYTES_MAX {
        return Err(too_long("parameters", "the array", ENCODED_BYTES_MAX));
    }
    Ok(())
}

fn too_long(argument: &'static str, subject: &str, bytes_max: usize) -> BoxError {
    let reason = format!("{subject} is longer than {bytes_max} bytes");
    status_of(&RequestError::InvalidArgument { argument, reason }).into()
}
