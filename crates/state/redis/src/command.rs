//! Parsed commands. Every command becomes one of these values before it is executed.

use breccia_store::collection::{Kind, json};
use breccia_types::kv::Row;
use breccia_types::strings::{StringRefusal, StringWrite};
use breccia_types::{Level, NodeClock, Right, Timestamp};
use bytes::Bytes;

use crate::bits::paged::{Source, TOO_LONG_TO_READ};
use crate::connection::ConnectionCommand;
use crate::connection::transaction::TransactionCommand;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::keys::keyspace::KeyspaceQuery;
use crate::messages::MessageCommand;
use crate::rows::Outcome;
use crate::server::ServerCommand;
use crate::strings::lcs::LcsShown;
use crate::table::Spec;
use crate::tables::TableCommand;

/// A parsed command, or the error from parsing it.
pub(crate) type Parsed = Result<Command, ReplyError>;

/// The time as a command sees it: the node's clock, or the timestamp of a command in the log.
pub(crate) trait Now {
    fn now(&self) -> Timestamp;

    /// The feature level in effect at that time.
    fn level(&self) -> Level {
        Level::KNOWN
    }
}

impl Now for NodeClock {
    fn now(&self) -> Timestamp {
        Self::now(self)
    }
}

impl Now for Timestamp {
    fn now(&self) -> Timestamp {
        *self
    }
}

/// A command whose arguments have been validated.
pub(crate) enum Command {
    /// Runs in its keys' shard, where its arguments are validated.
    InShard,
    /// Deletes the keys of all databases.
    FlushAll,
    /// Begins, ends or guards a transaction.
    Transaction(TransactionCommand),
    /// Sends messages, or concerns subscriptions.
    Messages(MessageCommand),
    /// Writes rows of one slot.
    Write(StringWrite, WriteReply),
    /// Writes rows of several slots, atomically only within each slot. The replies are summed.
    WriteScattered(Vec<StringWrite>),
    /// Reads the row of a key, and encodes a reply from it.
    Read(Bytes, Show),
    /// Reads part of a string, and encodes a reply from it.
    ReadPart(Bytes, ShowPart),
    /// Reads several rows.
    ReadMany(ReadMany),
    /// Queries the whole keyspace.
    Keyspace(KeyspaceQuery),
    /// Concerns other tables, or functions.
    Tables(TableCommand),
    /// Queries or changes the connection.
    Connection(ConnectionCommand),
    /// Queries the server or changes its settings.
    Server(ServerCommand),
    /// Returns a reply that depends on no state.
    Answer(Answer),
}

impl Command {
    /// The permissions that a client must have on the keys of this command of `spec`.
    pub(crate) fn key_rights(&self, spec: &Spec) -> &'static [Right] {
        match self {
            Self::Write(write, _) if !write.tells_values() => &[Right::Write],
            Self::WriteScattered(_) => &[Right::Write],
            _ => spec.key_rights(),
        }
    }
}

/// Encodes the reply to a read from the row, which may not exist.
pub(crate) type Show =
    Box<dyn FnOnce(Option<&Row>, &dyn Now, &mut Encoder) -> Result<(), ReplyError> + Send>;

/// Encodes the reply to a read from parts of a string, which may not exist.
pub(crate) type ShowPart =
    Box<dyn FnOnce(Option<Source<'_, '_, '_>>, &mut Encoder) -> Outcome + Send>;

/// Encodes a reply that depends on no state.
pub(crate) type Answer = Box<dyn FnOnce(&mut Encoder) + Send>;

/// Creates a command that reads a string, which may not exist, and encodes a reply from it.
pub(crate) fn read(
    key: Bytes,
    show: impl FnOnce(Option<&Row>, &dyn Now, &mut Encoder) + Send + 'static,
) -> Parsed {
    let show = |row: Option<&Row>, clock: &dyn Now, reply: &mut Encoder| {
        check_string(row)?;
        show(row, clock, reply);
        Ok(())
    };
    Ok(Command::Read(key, Box::new(show)))
}

/// Like [`read`], for a command that may need only some pages of a long string.
pub(crate) fn read_part(
    key: Bytes,
    show: impl FnOnce(Option<Source<'_, '_, '_>>, &mut Encoder) -> Outcome + Send + 'static,
) -> Parsed {
    Ok(Command::ReadPart(key, Box::new(show)))
}

/// Like [`read`], for a key of any type.
pub(crate) fn read_any(
    key: Bytes,
    show: impl FnOnce(Option<&Row>, &dyn Now, &mut Encoder) + Send + 'static,
) -> Parsed {
    let show = |row: Option<&Row>, clock: &dyn Now, reply: &mut Encoder| {
        show(row, clock, reply);
        Ok(())
    };
    Ok(Command::Read(key, Box::new(show)))
}

/// The kind of the collection in a row, or `None` if the row is a string.
pub(crate) fn kind_of(row: &Row) -> Option<Kind> {
    row.version.and_then(|_| json::kind_of(&row.value))
}

/// The name of the type of a row, as TYPE reports it.
pub(crate) fn type_name(row: &Row) -> &'static str {
    kind_of(row).filter(|kind| *kind != Kind::Bitmap).map_or("string", Kind::name)
}

/// Rejects a row that is a collection.
pub(crate) fn check_string(row: Option<&Row>) -> Result<(), ReplyError> {
    match row.and_then(kind_of) {
        Some(Kind::Bitmap) => Err(ReplyError::Text(TOO_LONG_TO_READ)),
        Some(_) => Err(StringRefusal::WrongType.into()),
        None => Ok(()),
    }
}

/// Creates a command whose reply depends on no state.
pub(crate) fn answer(encode: impl FnOnce(&mut Encoder) + Send + 'static) -> Parsed {
    Ok(Command::Answer(Box::new(encode)))
}

/// Creates a write whose outcome is sent to the client unchanged.
pub(crate) const fn write(write: StringWrite) -> Parsed {
    Ok(Command::Write(write, WriteReply::Plain))
}

/// The conversion from a write's outcome to its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteReply {
    /// The outcome, unchanged.
    Plain,
    /// `OK` for any outcome other than an error.
    Ok,
    /// 1 for `Ok`, and 0 for `Nil`.
    OneOrZero,
    /// `OK`, or a `BUSYKEY` error if the key exists.
    Restored,
}

/// A read of several rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadMany {
    /// The values of the rows.
    Values {
        /// The keys of the rows.
        keys: Vec<Bytes>,
    },
    /// The number of rows that exist.
    Existing {
        /// The keys of the rows.
        keys: Vec<Bytes>,
    },
    /// The number of distinct elements in a union of sketches.
    Distinct {
        /// The keys of the rows.
        keys: Vec<Bytes>,
    },
    /// The longest common subsequence of two values.
    CommonSubsequence {
        /// The key of the first value.
        first: Bytes,
        /// The key of the second value.
        second: Bytes,
        /// The form of the reply.
        shown: LcsShown,
    },
}

impl ReadMany {
    /// The keys of the rows that are read.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (few, many): (_, &[Bytes]) = match self {
            Self::CommonSubsequence { first, second, .. } => ([Some(first), Some(second)], &[]),
            Self::Values { keys } | Self::Existing { keys } | Self::Distinct { keys } => {
                ([None, None], keys)
            }
        };
        few.into_iter().flatten().chain(many)
    }
}
