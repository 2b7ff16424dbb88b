//! A page of the members of a Redis collection, from a replica or from a backup.

use breccia_redis::reply::Reply;
use breccia_types::RequestError;
use breccia_types::strings::StringReply;
use bytes::Bytes;

use crate::base::outcome::no_reply;

/// One page of the members of a Redis collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberPage {
    /// A JSON object with `type`, `version` and `members`. Every page has the version that the
    /// collection had when the first page was read.
    pub part: Bytes,
    /// The cursor of the next page, or `None` on the last page.
    pub cursor: Option<Bytes>,
}

impl MemberPage {
    /// Decodes the reply to an [`export_command`](breccia_redis::transfer::export_command).
    pub(crate) fn of(reply: &StringReply) -> Result<Option<Self>, RequestError> {
        match Reply::of(reply) {
            Some(Reply::Null) => Ok(None),
            Some(Reply::Array(pair)) => match <[Reply; 2]>::try_from(pair) {
                Ok([Reply::Text(part), Reply::Null]) => Ok(Some(Self { part, cursor: None })),
                Ok([Reply::Text(part), Reply::Text(cursor)]) => {
                    Ok(Some(Self { part, cursor: Some(cursor) }))
                }
                _ => Err(no_reply()),
            },
            Some(Reply::Error(text)) => Err(rejection("key", &text)),
            _ => Err(no_reply()),
        }
    }
}

/// Converts an error of the Redis protocol, which starts with its code.
pub(crate) fn rejection(argument: &'static str, text: &str) -> RequestError {
    let reason = match text.split_once(' ') {
        Some(("ERR", "invalid cursor")) => return RequestError::InvalidCursor,
        Some(("ERR", reason)) => reason,
        Some(("WRONGTYPE", _)) => "it holds a string, which has no members",
        _ => text,
    };
    RequestError::InvalidArgument { argument, reason: reason.to_owned() }
}
