//! Replies to writes.

use breccia_types::strings::StringReply;
use breccia_types::{RequestError, ShardId, join_parts};

use crate::command::WriteReply;
use crate::encoder::Encoder;
use crate::error::ReplyError;

/// What became of one write.
type WriteResult = Result<StringReply, RequestError>;

/// Encodes the reply to a write.
///
/// # Errors
/// What the node reported, or why the write was refused.
pub(crate) fn encode(
    encoder: &mut Encoder,
    outcome: WriteResult,
    shown: WriteReply,
) -> Result<(), ReplyError> {
    match (outcome?, shown) {
        (StringReply::Refused(refusal), _) => return Err(refusal.into()),
        (_, WriteReply::Ok) => encoder.ok(),
        (StringReply::Nil, WriteReply::Restored) => return Err(ReplyError::KeyTaken),
        (StringReply::Ok, WriteReply::OneOrZero) => encoder.integer(1),
        (StringReply::Nil, WriteReply::OneOrZero) => encoder.integer(0),
        (StringReply::Ok, _) => encoder.ok(),
        (StringReply::Nil, WriteReply::Plain) => encoder.null(),
        (StringReply::Integer(number), _) => encoder.integer(number),
        (StringReply::Bulk(value), _) => encoder.bulk(&value),
        (StringReply::Numbers(numbers), _) => {
            encoder.array(numbers.len());
            for number in numbers {
                match number {
                    Some(number) => encoder.integer(number),
                    None => encoder.null(),
                }
            }
        }
    }
    Ok(())
}

/// Encodes the sum of the replies to several writes, all of which are taken.
///
/// # Errors
/// As [`join_parts`]: that nothing was done is said only if that is so of every write.
pub(crate) fn encode_sum(
    encoder: &mut Encoder,
    outcomes: impl Iterator<Item = WriteResult>,
) -> Result<(), ReplyError> {
    let parts = outcomes.map(|outcome| match outcome {
        Ok(StringReply::Integer(number)) => (ShardId::default(), Ok(number)),
        Ok(_) => (ShardId::default(), Ok(0)),
        Err(error) => (shard_of(&error), Err(error)),
    });
    encoder.integer(join_parts(parts, i64::saturating_add).unwrap_or(Ok(0))?);
    Ok(())
}

/// The shard that an error is about.
fn shard_of(error: &RequestError) -> ShardId {
    match error {
        RequestError::Busy { shard } | RequestError::ShardUnavailable { shard, .. } => *shard,
        _ => ShardId::default(),
    }
}
