//! What clients can ask, read: every command is one of these values before anything is done about it.

use breccia_types::NodeClock;
use breccia_types::kv::Row;
use breccia_types::strings::StringWrite;
use bytes::Bytes;

use crate::connection::ConnectionCommand;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::keys::keyspace::KeyspaceQuery;
use crate::server::ServerCommand;
use crate::strings::lcs::LcsShown;
use crate::tables::TableCommand;

/// A command, or why it is none.
pub(crate) type Parsed = Result<Command, ReplyError>;

/// A command, checked as far as its words tell.
pub(crate) enum Command {
    /// Writes rows of one slot.
    Write(StringWrite, WriteReply),
    /// Writes rows of several slots, not atomically together; the replies are added up.
    WriteScattered(Vec<StringWrite>),
    /// Reads the row of a key, and shows something of it.
    Read(Bytes, Show),
    /// Reads several rows.
    ReadMany(ReadMany),
    /// Asks about all keys together.
    Keyspace(KeyspaceQuery),
    /// Concerns other tables, or functions.
    Tables(TableCommand),
    /// Asks about the connection, or changes it.
    Connection(ConnectionCommand),
    /// Asks about the server, or changes its settings.
    Server(ServerCommand),
    /// Has the same answer at any time.
    Answer(Answer),
}

/// Encodes what a command shows of a row, if there is one.
pub(crate) type Show =
    Box<dyn FnOnce(Option<&Row>, &NodeClock, &mut Encoder) -> Result<(), ReplyError> + Send>;

/// Encodes an answer that depends on nothing.
pub(crate) type Answer = Box<dyn FnOnce(&mut Encoder) + Send>;

/// A command that shows something of a row, if there is one.
pub(crate) fn read(
    key: Bytes,
    show: impl FnOnce(Option<&Row>, &NodeClock, &mut Encoder) + Send + 'static,
) -> Parsed {
    let show = |row: Option<&Row>, clock: &NodeClock, reply: &mut Encoder| {
        show(row, clock, reply);
        Ok(())
    };
    Ok(Command::Read(key, Box::new(show)))
}

/// A command whose answer depends on nothing.
pub(crate) fn answer(encode: impl FnOnce(&mut Encoder) + Send + 'static) -> Parsed {
    Ok(Command::Answer(Box::new(encode)))
}

/// A write that is replied to as it is.
pub(crate) const fn write(write: StringWrite) -> Parsed {
    Ok(Command::Write(write, WriteReply::Plain))
}

/// How a write's reply is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteReply {
    /// As it is.
    Plain,
    /// `OK` whatever it is.
    Ok,
    /// 1 for `Ok`, 0 for nothing.
    OneOrZero,
    /// `OK`, or that the key is taken.
    Restored,
}

/// A read of several rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadMany {
    /// Their values.
    Values {
        /// Their keys.
        keys: Vec<Bytes>,
    },
    /// How many of them there are.
    Existing {
        /// Their keys.
        keys: Vec<Bytes>,
    },
    /// The distinct elements in a union of sketches.
    Distinct {
        /// Their keys.
        keys: Vec<Bytes>,
    },
    /// The longest common subsequence of two values.
    CommonSubsequence {
        /// The key of one.
        first: Bytes,
        /// The key of the other.
        second: Bytes,
        /// What of it is shown.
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
