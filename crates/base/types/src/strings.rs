//! The commands and replies of the string service, which implements Redis's strings and keys. A
//! Redis key and its value are a row of the table `redis`.

use std::time::Duration;

use bytes::Bytes;

use crate::kv::Expiry;
use crate::redis::CommandList;
use crate::time::Timestamp;

/// The effect of a write on a row's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryChange {
    /// The row keeps its current expiry.
    Keep,
    /// The row gets this expiry. A time in the past deletes the row.
    To(Expiry),
}

impl Default for ExpiryChange {
    fn default() -> Self {
        Self::To(Expiry::Never)
    }
}

/// The condition under which SET writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SetCondition {
    /// Always.
    #[default]
    Always,
    /// Only if there is no row (NX).
    IfAbsent,
    /// Only if there is a row (XX).
    IfPresent,
}

/// The condition under which EXPIRE takes effect: the flags NX, XX, GT and LT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExpireCondition {
    /// NX: only if the row has no expiry.
    pub if_none: bool,
    /// XX: only if the row has an expiry.
    pub if_some: bool,
    /// GT: only if later than the current expiry (no expiry counts as infinitely late).
    pub if_later: bool,
    /// LT: only if earlier than the current expiry.
    pub if_earlier: bool,
}

/// The operator with which BITOP combines the corresponding bits of its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BitOperator {
    /// The bit is set if it is set in all sources.
    And,
    /// The bit is set if it is set in any source.
    Or,
    /// The bit is set if it is set in an odd number of sources.
    Xor,
    /// The bit is set if it is clear in the single source.
    Not,
}

/// An integer field within the bits of a value, as addressed by BITFIELD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BitField {
    /// Whether the integer is signed.
    pub is_signed: bool,
    /// The width in bits, from 1 to 64.
    pub width: u8,
    /// The offset of the field, in bits.
    pub offset: u64,
}

impl BitField {
    /// Returns the offset of the first bit after the field.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.width as u64)
    }
}

/// One subcommand of BITFIELD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BitFieldStep {
    /// The field to access.
    pub field: BitField,
    /// The action to perform on the field.
    pub action: BitFieldAction,
}

/// The action that BITFIELD performs on a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BitFieldAction {
    /// Returns the field's value.
    Get,
    /// Sets the field and returns its previous value.
    Set(i64, BitOverflow),
    /// Adds to the field and returns its new value.
    Increment(i64, BitOverflow),
}

/// The handling of a value that overflows its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BitOverflow {
    /// The value wraps around.
    #[default]
    Wrap,
    /// The value is clamped to the field's range.
    Saturate,
    /// The value is not written, and the reply is nil.
    Fail,
}

/// A write command on strings. All keys of a command are in the same slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StringWrite {
    /// SET and its variants. Replies `Ok`, or `Nil` if the condition was not met. With
    /// `return_previous`, always replies with the previous value or `Nil`.
    Set {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition for the write.
        condition: SetCondition,
        /// The new expiry.
        expiry: ExpiryChange,
        /// Whether to reply with the previous value.
        return_previous: bool,
    },
    /// MSET and MSETNX. Replies `Integer(1)`, or `Integer(0)` if `only_if_none_exists` is set and
    /// one of the keys exists.
    SetMany {
        /// The keys and values. If a key occurs twice, the later value is used.
        pairs: Vec<(Bytes, Bytes)>,
        /// Write nothing if any of the keys exists.
        only_if_none_exists: bool,
    },
    /// APPEND. Replies with the new length.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// SETRANGE. Replies with the new length.
    SetRange {
        /// The key.
        key: Bytes,
        /// Offset in bytes; the gap is filled with zeros.
        offset: u64,
        /// The bytes to write at the offset.
        value: Bytes,
    },
    /// SETBIT. Replies with the previous bit.
    SetBit {
        /// The key.
        key: Bytes,
        /// Offset in bits, most significant first.
        offset: u64,
        /// The bit.
        bit: bool,
    },
    /// INCRBY and its variants. Replies with the new value.
    Increment {
        /// The key.
        key: Bytes,
        /// The increment.
        by: i64,
    },
    /// INCRBYFLOAT. Replies with the new value as text.
    IncrementFloat {
        /// The key.
        key: Bytes,
        /// The increment as text, which is parsed as Redis parses it. Text that is not a number is
        /// rejected with `NotAFloat`, and infinity with `NotFinite`.
        by: Bytes,
    },
    /// GETDEL. Replies with the value, or `Nil`.
    GetDelete {
        /// The key.
        key: Bytes,
    },
    /// GETEX. Replies with the value, or `Nil`.
    GetExpire {
        /// The key.
        key: Bytes,
        /// The new expiry.
        expiry: ExpiryChange,
    },
    /// DEL and UNLINK of keys in one slot. Replies with the number of keys that existed.
    Delete {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// EXPIRE and PEXPIRE. The reply is the same as for `ExpireAt`.
    ExpireAfter {
        /// The key.
        key: Bytes,
        /// The time to live, measured from when the command is applied rather than received.
        after: Duration,
        /// The condition for the change.
        condition: ExpireCondition,
    },
    /// EXPIREAT and PEXPIREAT. Replies 1, or 0 if the row does not exist or a condition is not met.
    ExpireAt {
        /// The key.
        key: Bytes,
        /// The expiry time. A time in the past deletes the row.
        at: Timestamp,
        /// The condition for the change.
        condition: ExpireCondition,
    },
    /// PERSIST. Replies 1 if there was an expiry.
    Persist {
        /// The key.
        key: Bytes,
    },
    /// RENAME and RENAMENX, which preserve the expiry. Replies `Ok` or 1, or 0 if `only_if_absent`
    /// is set and the target exists. The command is rejected if the source does not exist.
    Rename {
        /// The row's key.
        from: Bytes,
        /// The row's new key.
        to: Bytes,
        /// Whether the target must not exist (RENAMENX).
        only_if_absent: bool,
    },
    /// COPY; the expiry is copied too. Replies 1, or 0 if there is no source or, without
    /// `replace`, the target exists.
    Copy {
        /// The row's key.
        from: Bytes,
        /// The copy's key.
        to: Bytes,
        /// Overwrite the target.
        replace: bool,
    },
    /// PFADD. Replies 1 if the sketch changed or was created.
    SketchAdd {
        /// The key.
        key: Bytes,
        /// The elements to add.
        elements: Vec<Bytes>,
    },
    /// PFMERGE. Replies `Ok`.
    SketchMerge {
        /// The key that stores the union, which includes the key's current value.
        destination: Bytes,
        /// The keys to merge into the destination.
        sources: Vec<Bytes>,
    },
    /// FLUSHDB and FLUSHALL, of one shard. Replies `Ok`.
    Flush,
    /// BITOP. Replies with the length of the result. An empty result deletes the destination.
    CombineBits {
        /// The operator.
        operator: BitOperator,
        /// The key that receives the result.
        destination: Bytes,
        /// The keys whose values are combined.
        sources: Vec<Bytes>,
    },
    /// BITFIELD. Replies `Numbers`, one for each step.
    BitFields {
        /// The key.
        key: Bytes,
        /// The subcommands, in execution order.
        steps: Vec<BitFieldStep>,
    },
    /// A command that is parsed only when it is applied. The reply depends on the command.
    Run {
        /// The command's name in lower case.
        command: Bytes,
        /// The arguments that are keys.
        keys: Vec<Bytes>,
        /// The other arguments.
        others: Vec<Bytes>,
    },
    /// Any commands, in any database: one command, a transaction or a script. Replies `Encoded`.
    /// The keys are known only when the commands run, and permissions are checked then.
    Commands(CommandList),
}

impl StringWrite {
    /// Returns the command's keys. A flush has none, and those of a command list are unknown.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (one, many, pairs): (_, &[Bytes], &[(Bytes, Bytes)]) = match self {
            Self::Set { key, .. }
            | Self::Append { key, .. }
            | Self::SetRange { key, .. }
            | Self::SetBit { key, .. }
            | Self::Increment { key, .. }
            | Self::IncrementFloat { key, .. }
            | Self::GetDelete { key }
            | Self::GetExpire { key, .. }
            | Self::ExpireAfter { key, .. }
            | Self::ExpireAt { key, .. }
            | Self::Persist { key }
            | Self::BitFields { key, .. }
            | Self::SketchAdd { key, .. } => ([Some(key), None], &[], &[]),
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => {
                ([Some(from), Some(to)], &[], &[])
            }
            Self::SketchMerge { destination, sources }
            | Self::CombineBits { destination, sources, .. } => {
                ([Some(destination), None], sources, &[])
            }
            Self::Delete { keys } | Self::Run { keys, .. } => ([None, None], keys, &[]),
            Self::SetMany { pairs, .. } => ([None, None], &[], pairs),
            Self::Flush | Self::Commands(_) => ([None, None], &[], &[]),
        };
        one.into_iter().flatten().chain(many).chain(pairs.iter().map(|(key, _)| key))
    }

    /// Returns the key that determines the command's slot, or `None` if the command applies to all
    /// slots.
    #[must_use]
    pub fn first_key(&self) -> Option<&Bytes> {
        self.keys().next()
    }

    /// Whether the command reveals anything about a stored value, in its reply or in another key.
    #[must_use]
    pub const fn tells_values(&self) -> bool {
        match self {
            Self::Set { return_previous, .. } => *return_previous,
            Self::SetMany { .. }
            | Self::Append { .. }
            | Self::SetRange { .. }
            | Self::Delete { .. }
            | Self::ExpireAfter { .. }
            | Self::ExpireAt { .. }
            | Self::Persist { .. }
            | Self::SketchAdd { .. }
            | Self::Flush => false,
            Self::SetBit { .. }
            | Self::Increment { .. }
            | Self::IncrementFloat { .. }
            | Self::GetDelete { .. }
            | Self::GetExpire { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::SketchMerge { .. }
            | Self::CombineBits { .. }
            | Self::BitFields { .. }
            | Self::Run { .. }
            | Self::Commands(_) => true,
        }
    }

    /// Returns the total size of the command's keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.keys().map(Bytes::len).sum::<usize>() + self.value_bytes()
    }

    /// Returns the total size of the command's values.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Set { value, .. } | Self::Append { value, .. } | Self::SetRange { value, .. } => {
                value.len()
            }
            Self::SetMany { pairs, .. } => pairs.iter().map(|(_, value)| value.len()).sum(),
            Self::SketchAdd { elements, .. } | Self::Run { others: elements, .. } => {
                elements.iter().map(Bytes::len).sum()
            }
            Self::Commands(list) => list.encoded.len(),
            Self::BitFields { steps, .. } => size_of_val(steps.as_slice()),
            _ => 0,
        }
    }
}

/// The reply to a write command on strings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StringReply {
    /// `OK`.
    Ok,
    /// There is no value, or nothing was written.
    Nil,
    /// A number.
    Integer(i64),
    /// A value.
    Bulk(Bytes),
    /// A list of numbers, some of which may be nil.
    Numbers(Vec<Option<i64>>),
    /// The result of a command list.
    Encoded {
        /// The reply in the Redis protocol.
        reply: Bytes,
        /// The messages and wake-ups that the commands caused, as `breccia-redis` encodes them.
        signals: Bytes,
    },
    /// The command was rejected, and nothing was written.
    Refused(StringRefusal),
}

/// The reason why a string command was rejected when it was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StringRefusal {
    /// `ERR value is not an integer or out of range`
    NotAnInteger,
    /// `ERR value is not a valid float`
    NotAFloat,
    /// `ERR increment or decrement would overflow`
    Overflow,
    /// `ERR increment would produce NaN or Infinity`
    NotFinite,
    /// `ERR no such key`
    NoSuchKey,
    /// `ERR string exceeds maximum allowed size (proto-max-bulk-len)`
    TooLong,
    /// `WRONGTYPE Key is not a valid HyperLogLog string value.`
    NotASketch,
    /// `INVALIDOBJ Corrupted HLL object detected`
    CorruptSketch,
    /// `ERR syntax error`
    Syntax,
    /// `WRONGTYPE Operation against a key holding the wrong kind of value`
    WrongType,
}
