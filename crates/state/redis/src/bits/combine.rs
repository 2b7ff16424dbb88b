//! BITOP.

use breccia_types::strings::{BitOperator, StringRefusal, StringWrite};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Now, Parsed, write};
use crate::error::ReplyError;
use crate::rows::{ApplyResult, Rows, length_reply};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Bitmap
    "bitop" -4 [WRITE DENY_OOM] FROM_SECOND parse(bitop),
        "2.6.0" "O(N)" "Combines the bits of several values into one.";
};

/// Bytes of the values that one BITOP may combine: every replica reads them while the shard waits.
const COMBINED_BYTES_MAX: usize = 512 << 20;

fn bitop(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let operators = [
        ("AND", BitOperator::And),
        ("OR", BitOperator::Or),
        ("XOR", BitOperator::Xor),
        ("NOT", BitOperator::Not),
    ];
    let operator = operators.into_iter().find(|(name, _)| arguments.is(1, name));
    let (_, operator) = operator.ok_or(ReplyError::Syntax)?;
    if operator == BitOperator::Not && arguments.len() != 4 {
        return Err(ReplyError::NotOfSeveral);
    }
    let (destination, sources) = (arguments.bytes(2), arguments.bytes_from(3).collect());
    write(StringWrite::CombineBits { operator, destination, sources })
}

pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    operator: BitOperator,
    destination: &[u8],
    sources: &[Bytes],
) -> ApplyResult {
    let (mut combined, mut bytes) = (Vec::new(), 0_usize);
    for (at, key) in sources.iter().enumerate() {
        let (value, _) = rows.get_or_empty(key)?;
        bytes = bytes.saturating_add(value.len());
        if bytes > COMBINED_BYTES_MAX {
            return Err(StringRefusal::TooLong.into());
        }
        if at == 0 {
            combined = value.to_vec();
            continue;
        }
        // Behind its end a value has zeros.
        combined.resize(combined.len().max(value.len()), 0);
        let (both, behind) = combined.split_at_mut(value.len());
        let pairs = both.iter_mut().zip(&value);
        match operator {
            BitOperator::And => {
                pairs.for_each(|(byte, other)| *byte &= other);
                behind.fill(0);
            }
            BitOperator::Or => pairs.for_each(|(byte, other)| *byte |= other),
            BitOperator::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
            // It has one source.
            BitOperator::Not => {}
        }
    }
    if operator == BitOperator::Not {
        combined.iter_mut().for_each(|byte| *byte = !*byte);
    }
    if combined.is_empty() {
        rows.remove(destination)?;
    } else {
        rows.put_as("set", destination, &combined, None)?;
    }
    Ok(length_reply(combined.len()))
}
