//! The payloads of FUNCTION DUMP and FUNCTION RESTORE, which hold the sources of libraries.

use bytes::Bytes;

use super::{Payload, Writer};
use crate::error::ReplyError;

/// The byte before each source.
const LIBRARY: u8 = 245;

pub(crate) fn dump<'s>(sources: impl Iterator<Item = &'s str>) -> Vec<u8> {
    let mut to = Writer::default();
    for source in sources {
        to.raw(&[LIBRARY]);
        to.string(source.as_bytes());
    }
    to.finish()
}

/// Returns the sources in a payload, or an error if there are more than `most`.
pub(crate) fn restore(payload: &Bytes, most: usize) -> Result<Vec<Bytes>, ReplyError> {
    let Payload { mut value_type, mut value, .. } = match Payload::open(payload) {
        // Only the version and the checksum are present.
        Err(ReplyError::DumpFormat) if payload.len() == dump([].into_iter()).len() => {
            return Ok(Vec::new());
        }
        opened => opened?,
    };
    let mut sources = Vec::new();
    while value_type == LIBRARY && sources.len() < most {
        sources.push(value.string()?);
        if value.is_empty() {
            return Ok(sources);
        }
        value_type = value.byte()?;
    }
    Err(ReplyError::Text(match value_type {
        LIBRARY => "ERR the payload has too many libraries",
        _ => "ERR given type is not a function",
    }))
}
