//! Command lists: commands that travel to a shard as words, and that are parsed when they run.
//!
//! The front end encodes the commands, and the node adds the conditions under which they run:
//!
//! ```text
//! 01 | 22 | level | database u8 | slot | events | optional prefixes | rules | commands
//! rules:    command rules | optional channel patterns      (from level 28 on)
//! commands: mode u8 | flags u8 | guards | (number of words | words)*
//! guard:    key | digest of its row
//! ```
//!
//! The same bytes are a write in the log, or the request of a read.

use breccia_ring::slot_of;
use breccia_store::{Reader as ShardReader, StoreError, Transaction};
use breccia_types::redis::{CommandList, Database, KeyPrefixes, RedisRules};
use breccia_types::strings::StringReply;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Level, Slot, Timestamp};
use bytes::Bytes;

use crate::arguments::{ArgumentRange, Arguments};
use crate::codec::{COMMANDS, VERSION};
use crate::encoder::Protocol;
use crate::messages::events::KeyspaceEvents;
use crate::messages::signal::take_database;
use crate::rows::Scope;
use crate::run;

const IS_RESP3: u8 = 1;
/// Set unless the commands only read and delete.
const NEEDS_SPACE: u8 = 2;
/// The position of the flags in the encoded commands.
const FLAGS_AT: usize = 1;

/// The purpose of a command list. The numbers are stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One command of a client.
    Single = 0,
    /// One command of a client that is blocked.
    Retry = 1,
    /// The commands of a transaction.
    Transaction = 2,
    /// One command that clients cannot call.
    Internal = 3,
}

/// A watched key, and the digest that its row had.
pub(crate) type Guard = (Bytes, Bytes);

/// Encodes the commands of a list.
#[derive(Debug)]
pub(crate) struct ListBuilder(Vec<u8>);

impl ListBuilder {
    /// Starts a list, with room for `bytes` bytes of commands.
    pub(crate) fn new(mode: Mode, protocol: Protocol, guards: &[Guard], bytes: usize) -> Self {
        let mut encoded = Vec::with_capacity(bytes + 4);
        let mut to = Writer::new(&mut encoded);
        to.put_array(&[mode as u8, if protocol == Protocol::Resp3 { IS_RESP3 } else { 0 }]);
        to.put_many(guards, |to, (key, digest)| {
            to.put_bytes(key);
            to.put_bytes(digest);
        });
        Self(encoded)
    }

    /// Appends a command. `needs_space` says whether it must be rejected when the disk is full.
    pub(crate) fn push<'w>(
        &mut self,
        words: impl ExactSizeIterator<Item = &'w [u8]>,
        needs_space: bool,
    ) {
        if let Some(flags) = self.0.get_mut(FLAGS_AT).filter(|_| needs_space) {
            *flags |= NEEDS_SPACE;
        }
        let mut to = Writer::new(&mut self.0);
        to.put_count(words.len());
        words.for_each(|word| to.put_bytes(word));
    }

    pub(crate) fn finish(self, database: Database, slot: Slot) -> CommandList {
        CommandList { database, slot, encoded: self.0.into() }
    }
}

/// Creates the list for an internal command on a key.
#[must_use]
pub fn internal(database: Database, key: &[u8], words: &[&[u8]]) -> CommandList {
    internal_in(database, slot_of(database.partition(), key), words)
}

/// Creates the list for an internal command in a slot.
pub(crate) fn internal_in(database: Database, slot: Slot, words: &[&[u8]]) -> CommandList {
    let spec = words.first().and_then(|name| crate::table::find_internal(name));
    let mut list = ListBuilder::new(Mode::Internal, Protocol::Resp2, &[], 0);
    list.push(words.iter().copied(), spec.is_none_or(crate::table::Spec::needs_space));
    list.finish(database, slot)
}

/// The conditions that the node of the client adds to a command list.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// The keyspace notifications that are enabled.
    pub events: KeyspaceEvents,
    /// The keys that the client may access, unless it may access all.
    pub prefixes: Option<KeyPrefixes>,
    /// The client's rules for the commands and channels of its scripts.
    pub rules: RedisRules,
}

/// Encodes a command list for the log, or for a read on another node. The list follows the newest
/// rules that a cluster of this feature level has, also when it is replayed after an upgrade.
#[must_use]
pub fn encode(list: &CommandList, conditions: &Conditions, cluster: Level) -> Bytes {
    let is_upgraded = cluster >= Level::SAFE_DEFAULTS;
    encode_at(
        list,
        conditions,
        if is_upgraded { Level::SAFE_DEFAULTS } else { Level::GUARDED_LOADS },
    )
}

/// Encodes a command list that follows the rules of a feature level.
pub(crate) fn encode_at(list: &CommandList, conditions: &Conditions, level: Level) -> Bytes {
    let mut encoded = Vec::with_capacity(list.encoded.len() + 12);
    let mut to = Writer::new(&mut encoded);
    to.put_array(&[VERSION, COMMANDS]);
    to.put_varint(level.get().into());
    to.put_u8(list.database.get());
    to.put_varint(list.slot.get().into());
    to.put_varint(conditions.events.0.into());
    to.put_option(conditions.prefixes.as_ref(), |to, KeyPrefixes { read, write, publish }| {
        for prefixes in [read, write, publish] {
            to.put_many(prefixes, |to, prefix| to.put_bytes(prefix));
        }
    });
    if level >= Level::SAFE_DEFAULTS {
        let put_texts = |to: &mut Writer<'_>, texts: &[String]| {
            to.put_many(texts, |to, text| to.put_bytes(text.as_bytes()));
        };
        put_texts(&mut to, &conditions.rules.commands);
        to.put_option(conditions.rules.channels.as_deref(), put_texts);
    }
    to.put_array(&list.encoded);
    encoded.into()
}

/// Whether a command of the string service is a command list.
#[must_use]
pub fn is_list(command: &[u8]) -> bool {
    command.starts_with(&[VERSION, COMMANDS])
}

/// A decoded command list and its conditions.
#[derive(Debug)]
pub struct Batch {
    /// The commands.
    pub list: CommandList,
    /// The conditions under which they run.
    pub conditions: Conditions,
    /// The feature level whose rules the commands follow.
    pub level: Level,
}

impl Batch {
    /// Decodes what [`encode`] produced. The commands are decoded when they run.
    ///
    /// # Errors
    /// [`DecodeError`], also if this build does not support the feature level.
    pub fn decode(command: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(command.clone(), VERSION)?;
        let (operation, at) = (from.take_u8()?, from.position());
        let level = Level::new(from.take_number()?);
        if operation != COMMANDS || level > Level::KNOWN {
            return Err(DecodeError::OutOfRange { at });
        }
        let (database, slot) = (take_database(&mut from)?, Slot::from_crc(from.take_number()?));
        let events = KeyspaceEvents(from.take_number()?);
        let prefixes = from.take_option(|from| {
            let mut prefixes = || from.take_many(1, Reader::take_bytes);
            Ok(KeyPrefixes { read: prefixes()?, write: prefixes()?, publish: prefixes()? })
        })?;
        let mut rules = RedisRules::default();
        if level >= Level::SAFE_DEFAULTS {
            rules.commands = from.take_many(1, Reader::take_text)?;
            rules.channels = from.take_option(|from| from.take_many(1, Reader::take_text))?;
        }
        let list = CommandList { database, slot, encoded: command.slice(from.position()..) };
        Ok(Self { list, conditions: Conditions { events, prefixes, rules }, level })
    }

    /// Whether the commands may run when the disk is full.
    #[must_use]
    pub fn frees_space(&self) -> bool {
        self.list.encoded.get(FLAGS_AT).is_some_and(|flags| flags & NEEDS_SPACE == 0)
    }

    /// Applies the commands, and returns their reply and the fuel that they count as.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn apply(
        self,
        transaction: &mut Transaction<'_>,
    ) -> Result<(StringReply, u64), StoreError> {
        let scope = self.conditions.scope(&self.list, self.level, false);
        run::run_list(transaction, scope, &self.list.encoded)
    }

    /// Runs the commands on one state of a shard, and discards their writes.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(self, shard: &dyn ShardReader, now: Timestamp) -> Result<StringReply, StoreError> {
        let mut transaction = Transaction::new(shard);
        transaction.begin(now);
        let scope = self.conditions.scope(&self.list, self.level, true);
        Ok(run::run_list(&mut transaction, scope, &self.list.encoded)?.0)
    }
}

impl Conditions {
    fn scope(self, list: &CommandList, level: Level, is_read: bool) -> Scope {
        let Self { events, prefixes, rules } = self;
        let (database, slot) = (list.database, Some(list.slot));
        Scope { database, slot, events, prefixes, rules, is_read, level, ..Scope::default() }
    }
}

/// Runs commands on one state of a shard without checking permissions, and discards their writes.
///
/// # Errors
/// Any error from reading the shard.
pub fn read(
    shard: &dyn ShardReader,
    now: Timestamp,
    list: &CommandList,
) -> Result<StringReply, StoreError> {
    let (list, conditions) = (list.clone(), Conditions::default());
    Batch { list, conditions, level: Level::REDIS_COLLECTIONS }.read(shard, now)
}

/// Decodes the commands of a list, one after the other.
pub(crate) struct ListReader<'e> {
    encoded: &'e Bytes,
    from: Reader,
    places: Vec<ArgumentRange>,
    pub(crate) mode: Mode,
    pub(crate) protocol: Protocol,
    pub(crate) guards: Vec<Guard>,
}

impl<'e> ListReader<'e> {
    pub(crate) fn new(encoded: &'e Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::new(encoded.clone());
        let number = from.take_u8()?;
        let modes = [Mode::Single, Mode::Retry, Mode::Transaction, Mode::Internal];
        let mode = modes.into_iter().find(|mode| *mode as u8 == number);
        let mode = mode.ok_or_else(|| from.unknown("mode of a command list", number))?;
        let is_resp3 = from.take_u8()? & IS_RESP3 != 0;
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let guards = from.take_many(2, |from| Ok((from.take_bytes()?, from.take_bytes()?)))?;
        Ok(Self { encoded, from, places: Vec::new(), mode, protocol, guards })
    }

    /// The next command, or `None` after the last one.
    pub(crate) fn next(&mut self) -> Result<Option<Arguments<'_>>, DecodeError> {
        if self.from.remaining() == 0 {
            return Ok(None);
        }
        self.places.clear();
        for _ in 0..self.from.take_count(1)? {
            let bytes = self.from.take_bytes()?.len();
            let end = self.from.position();
            self.places.push(ArgumentRange { start: end - bytes, end });
        }
        Ok(Some(Arguments::new(self.encoded, &self.places)))
    }
}
