//! Keyspace notifications: which are enabled, and the messages that they become.

use std::fmt;

use breccia_store::collection::Kind;
use breccia_types::redis::Database;
use bytes::Bytes;

use super::mailbox::Message;
use super::signal::{Audience, Signal};

/// The letters of the setting `notify-keyspace-events`. The index of a letter is its bit, which is
/// stored in the log and in the meta shard.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";
/// The classes that the letter `A` stands for: those before `n`.
const ALL_CLASSES: u16 = (1 << 10) - 1;
const KEYSPACE: u16 = 1 << 11;
const KEYEVENT: u16 = 1 << 12;

/// A class of events, and the index of its letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventClass {
    Generic = 0,
    String = 1,
    List = 2,
    Set = 3,
    Hash = 4,
    SortedSet = 5,
    Expired = 6,
    Stream = 8,
    New = 10,
}

impl EventClass {
    /// The class of the commands on a kind of collection.
    pub(crate) const fn of(kind: Kind) -> Self {
        match kind {
            Kind::Hash => Self::Hash,
            Kind::List => Self::List,
            Kind::Set => Self::Set,
            Kind::SortedSet => Self::SortedSet,
            Kind::Stream => Self::Stream,
            Kind::Bitmap => Self::String,
        }
    }
}

/// The keyspace notifications that are enabled: the setting `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyspaceEvents(pub u16);

impl KeyspaceEvents {
    /// Parses the letters of the setting.
    pub(crate) fn parse(letters: &[u8]) -> Option<Self> {
        let bits_of = |letter: &u8| match letter {
            b'A' => Some(ALL_CLASSES),
            _ => LETTERS.iter().position(|known| known == letter).map(|bit| 1 << bit),
        };
        letters.iter().try_fold(0, |bits, letter| Some(bits | bits_of(letter)?)).map(Self)
    }

    /// Whether any notification can be sent.
    #[must_use]
    pub const fn are_enabled(self) -> bool {
        self.0 & (KEYSPACE | KEYEVENT) != 0 && self.0 & !(KEYSPACE | KEYEVENT) != 0
    }

    /// Whether the expiry of a key causes a notification.
    #[must_use]
    pub const fn include_expiry(self) -> bool {
        self.has(EventClass::Expired)
    }

    pub(crate) const fn has(self, class: EventClass) -> bool {
        self.0 & 1 << class as u16 != 0 && self.are_enabled()
    }

    /// The messages for an event on a key.
    pub(crate) fn messages<'a>(
        self,
        database: Database,
        event: &'a str,
        key: &'a [u8],
    ) -> impl Iterator<Item = Signal> + use<'a> {
        let event = event.as_bytes();
        let forms = [(KEYSPACE, "keyspace", key, event), (KEYEVENT, "keyevent", event, key)];
        let enabled = forms.into_iter().filter(move |(bit, ..)| self.0 & bit != 0);
        enabled.map(move |(_, form, subject, payload)| {
            let prefix = format!("__{form}@{}__:", database.number());
            Signal::Message {
                audience: match database {
                    Database::STANDALONE => Audience::StandaloneReaders,
                    _ => Audience::Readers,
                },
                channel: [prefix.as_bytes(), subject].concat().into(),
                payload: Bytes::copy_from_slice(payload),
            }
        })
    }
}

/// The database and the key that a notification names.
pub(crate) fn key_of(message: &Message) -> Option<(Database, &[u8])> {
    let rest = message.channel.get("__keyspace@".len()..)?;
    let (number, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'_')?);
    let database = match message.audience {
        Audience::StandaloneReaders => Database::STANDALONE,
        _ => Database::new(str::from_utf8(number).ok()?.parse().ok()?)?,
    };
    let is_in_channel = message.channel.starts_with(b"__keyspace@");
    Some((database, if is_in_channel { rest.strip_prefix(b"__:")? } else { &message.payload }))
}

/// Whether the channel of a notification belongs to a database with the number 0.
pub(crate) fn is_of_database_zero(channel: &[u8]) -> bool {
    channel.starts_with(b"__keyspace@0__:") || channel.starts_with(b"__keyevent@0__:")
}

/// Formats the letters as Redis does.
impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & ALL_CLASSES == ALL_CLASSES;
        let rest = if has_all { self.0 & !ALL_CLASSES } else { self.0 };
        let letters = LETTERS.iter().enumerate().filter(|(bit, _)| rest & 1 << bit != 0);
        let letters: String = letters.map(|(_, letter)| char::from(*letter)).collect();
        write!(f, "{}{letters}", if has_all { "A" } else { "" })
    }
}
