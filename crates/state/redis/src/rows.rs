//! The keys of one database, as a command sees them.

mod raw;

use std::cell::{Cell, OnceCell};

use breccia_store::collection::{Body, Head, Kind, Large};
use breccia_store::{Savepoint, StoreError, StoredRow, Transaction, key, row};
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::redis::{Database, KeyPrefixes, RedisRules};
use breccia_types::strings::{ExpiryChange, StringRefusal, StringReply};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Level, RequestError, Slot, Timestamp};
use bytes::{Buf, Bytes};
use parking_lot::MutexGuard;
use thiserror::Error;

pub(crate) use self::raw::TOO_MUCH_WORK;
use crate::bits::paged::{self, Source, TOO_LONG_TO_READ};
use crate::collection::field_expiry::has_emptied;
use crate::command::Now;
use crate::error::ReplyError;
use crate::front::metrics::Lookups;
use crate::messages::events::{EventClass, KeyspaceEvents};
use crate::messages::signal::Signal;
use crate::{collection, expiries};

/// The reason why a command stopped without a regular reply.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    /// A string command was rejected and the client receives an error. Nothing was written.
    #[error("rejected: {0:?}")]
    Refused(StringRefusal),
    /// The command was rejected and the client receives this error. Its writes are undone.
    #[error(transparent)]
    Reply(#[from] ReplyError),
    /// A limit was reached. The whole command list is undone, and the client receives this error.
    #[error("{0}")]
    Limit(&'static str),
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<StringRefusal> for ApplyError {
    fn from(refusal: StringRefusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The result of applying a string command.
pub(crate) type ApplyResult = Result<StringReply, ApplyError>;
/// The result of any step of a command.
pub(crate) type Outcome<T = ()> = Result<T, ApplyError>;

/// Rejects a command with a fixed error text, which starts with its code.
pub(crate) const fn reject<T>(text: &'static str) -> Outcome<T> {
    Err(ApplyError::Reply(ReplyError::Text(text)))
}

/// Where a command was called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Caller {
    /// The client sent the command on its own. Only such a command can block.
    #[default]
    Client,
    /// The client is blocked, and its command is being tried again.
    BlockedClient,
    /// The command is part of a transaction.
    Transaction,
    /// A script called the command.
    Script,
}

/// The conditions under which commands run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scope {
    pub(crate) database: Database,
    /// The slot to which keys are restricted. `None` if the keys were checked before the log.
    pub(crate) slot: Option<Slot>,
    pub(crate) caller: Caller,
    /// The keyspace notifications to send.
    pub(crate) events: KeyspaceEvents,
    /// The keys that the client may access; `None` for all.
    pub(crate) prefixes: Option<KeyPrefixes>,
    /// The client's rules for the commands and channels of its scripts.
    pub(crate) rules: RedisRules,
    /// Whether the writes are discarded, because the commands run outside the log.
    pub(crate) is_read: bool,
    /// The feature level whose rules the commands follow.
    pub(crate) level: Level,
}

/// The value of a key, of any type.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) value: Value,
    pub(crate) expires_at: Option<Timestamp>,
}

/// A string, or the head of a collection.
#[derive(Debug, Clone)]
pub(crate) enum Value {
    String(Bytes),
    Collection(Head),
}

/// A string as its key's row has it.
pub(crate) enum StoredString {
    Whole(Bytes, Option<Timestamp>),
    Paged(Large),
}

impl Value {
    /// The kind of the collection, or `None` for a string.
    pub(crate) const fn kind(&self) -> Option<Kind> {
        match self {
            Self::String(_) => None,
            Self::Collection(head) => Some(head.kind),
        }
    }
}

/// A state to which the writes and signals of a command list can be rolled back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    savepoint: Savepoint,
    signals: usize,
}

/// One command list's view of a database.
pub(crate) struct Rows<'c, 't> {
    pub(crate) transaction: &'c mut Transaction<'t>,
    pub(crate) scope: Scope,
    signals: Vec<Signal>,
    /// The work done so far. See [`Rows::charge`].
    work: Cell<usize>,
    work_max: usize,
    /// The permission to read many rows, once it is needed.
    large_read: OnceCell<MutexGuard<'static, ()>>,
    random: Cell<u64>,
    /// The fuel that scripts have used.
    pub(crate) fuel_used: u64,
    /// Whether a rank had to be counted over many rows. See [`Rows::request_ranks`].
    pub(crate) lacks_ranks: Cell<Option<Bytes>>,
    /// The keys that have been looked up.
    pub(crate) lookups: Cell<Lookups>,
}

impl<'c, 't> Rows<'c, 't> {
    /// Creates the view for a string command on database 0, whose size was checked before the log.
    pub(crate) fn new(transaction: &'c mut Transaction<'t>) -> Self {
        Self::within(transaction, Scope::default(), usize::MAX)
    }

    /// Creates a view whose commands may do up to `work_max` work.
    pub(crate) fn within(
        transaction: &'c mut Transaction<'t>,
        scope: Scope,
        work_max: usize,
    ) -> Self {
        let random = Cell::new(transaction.timestamp().as_micros().cast_unsigned());
        let (signals, work, large_read, fuel_used, lacks_ranks, lookups) = Default::default();
        Self {
            transaction,
            scope,
            signals,
            work,
            work_max,
            large_read,
            random,
            fuel_used,
            lacks_ranks,
            lookups,
        }
    }

    pub(crate) const fn table(&self) -> TableRef {
        TableRef::new(self.scope.database.table_id(), RowKind::Plain)
    }

    /// The timestamp of the current command.
    pub(crate) const fn now(&self) -> Timestamp {
        self.transaction.timestamp()
    }

    /// Returns a random number, which is the same on every replica. The generator is SplitMix64,
    /// seeded with the timestamp.
    pub(crate) fn random(&self) -> u64 {
        self.random.set(self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mixed = self.random.get();
        let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// Returns a random number below `end`, or 0 if `end` is 0.
    pub(crate) fn random_below(&self, end: usize) -> usize {
        usize::try_from(self.random() % (end as u64).max(1)).unwrap_or_default()
    }

    /// The stored bytes of a key's row, unless it is missing or has expired.
    pub(crate) fn stored(&self, key: &[u8]) -> Outcome<Option<Bytes>> {
        let stored = self.transaction.get_raw(&key::row(self.table().id, key))?;
        let live = match stored {
            Some(stored) if !row::decode_head(&stored)?.is_expired(self.now()) => Some(stored),
            _ => None,
        };
        self.lookups.set(self.lookups.get() + Lookups::one(live.is_some()));
        // An expired row costs nothing, because compaction may have dropped it on other replicas.
        self.charge(live.as_ref().map_or(0, Bytes::len))?;
        Ok(live)
    }

    /// Like [`Rows::stored`], but leaves out a hash whose fields have all expired.
    pub(crate) fn visible(&self, key: &[u8]) -> Outcome<Option<Bytes>> {
        let Some(stored) = self.stored(key)? else { return Ok(None) };
        if self.scope.level >= Level::GUARDED_LOADS && row::is_collection(&stored) {
            let head = Head::decode(stored.slice(row::decode_head(&stored)?.bytes..))?;
            if has_emptied(self, &head)? {
                return Ok(None);
            }
        }
        Ok(Some(stored))
    }

    pub(crate) fn exists(&self, key: &[u8]) -> Outcome<bool> {
        Ok(self.entry(key)?.is_some())
    }

    /// The value of a key, of any type.
    pub(crate) fn entry(&self, key: &[u8]) -> Outcome<Option<Entry>> {
        match self.unswept_entry(key)? {
            Some(Entry { value: Value::Collection(head), .. }) if has_emptied(self, &head)? => {
                Ok(None)
            }
            entry => Ok(entry),
        }
    }

    /// Like [`Rows::entry`], but also finds a hash whose fields have all expired.
    pub(crate) fn unswept_entry(&self, key: &[u8]) -> Outcome<Option<Entry>> {
        let Some(mut stored) = self.stored(key)? else { return Ok(None) };
        let (head, is_collection) = (row::decode_head(&stored)?, row::is_collection(&stored));
        stored.advance(head.bytes);
        let value = match is_collection {
            true => Value::Collection(Head::decode(stored)?),
            false => Value::String(stored),
        };
        Ok(Some(Entry { value, expires_at: head.expires_at }))
    }

    /// The string of a key. A collection is rejected with WRONGTYPE.
    pub(crate) fn get(&self, key: &[u8]) -> Outcome<Option<StoredRow>> {
        let Some(Entry { value, expires_at }) = self.entry(key)? else { return Ok(None) };
        let value = self.whole_string(value)?.ok_or(StringRefusal::WrongType)?;
        Ok(Some(StoredRow { value, expires_at }))
    }

    /// The bytes of a string, however it is stored, or `None` for a value of another type.
    pub(crate) fn whole_string(&self, value: Value) -> Outcome<Option<Bytes>> {
        match (paged::pages_of(&value), &value) {
            (Some(large), _) if large.count > VALUE_BYTES_MAX => reject(TOO_LONG_TO_READ),
            (Some(large), _) => {
                Ok(Some(Source::Paged(self, large).read(&(0..large.count))?.into()))
            }
            (None, Value::String(value)) => Ok(Some(value.clone())),
            (None, Value::Collection(_)) => Ok(None),
        }
    }

    /// The string of a key, without reading its pages. A missing key yields an empty string.
    pub(crate) fn string(&self, key: &[u8]) -> Outcome<StoredString> {
        Ok(match self.entry(key)? {
            None => StoredString::Whole(Bytes::new(), None),
            Some(Entry { value: Value::String(value), expires_at }) => {
                StoredString::Whole(value, expires_at)
            }
            Some(Entry { value, .. }) => StoredString::Paged(
                paged::pages_of(&value).ok_or(StringRefusal::WrongType)?.clone(),
            ),
        })
    }

    /// The string and the expiry of a key. A missing key yields an empty string that never expires.
    pub(crate) fn get_or_empty(&self, key: &[u8]) -> Outcome<(Bytes, Option<Timestamp>)> {
        Ok(self.get(key)?.map_or_else(Default::default, |row| (row.value, row.expires_at)))
    }

    /// Sets a key to a string; an expiry that is not in the future removes the key. The members of
    /// a large collection that is overwritten are swept later.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Outcome {
        self.before_put(key, value.len(), expires_at)?;
        Ok(self.transaction.put(self.table(), key, value, expires_at)?)
    }

    /// Like [`Rows::put`], and sends the notification `event` for strings.
    pub(crate) fn put_as(
        &mut self,
        event: &str,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Outcome {
        self.put(key, value, expires_at)?;
        self.notify(EventClass::String, event, key);
        Ok(())
    }

    /// Like [`Rows::delete`], and sends the notification `del` if the key existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Outcome<bool> {
        let existed = self.delete(key)?;
        if existed {
            self.notify(EventClass::Generic, "del", key);
        }
        Ok(existed)
    }

    /// Changes the expiry of a key that has this value, and sends the matching notification.
    pub(crate) fn set_expiry(
        &mut self,
        key: &[u8],
        value: Value,
        expires_at: Option<Timestamp>,
    ) -> Outcome {
        self.put_entry(key, &Entry { value, expires_at })?;
        let event = match expires_at {
            None => "persist",
            Some(_) if self.has_passed(expires_at) => "del",
            Some(_) => "expire",
        };
        self.notify(EventClass::Generic, event, key);
        Ok(())
    }

    /// Sets a key to a value of any type; an expiry that is not in the future removes the key.
    pub(crate) fn put_entry(&mut self, key: &[u8], entry: &Entry) -> Outcome {
        match &entry.value {
            Value::String(value) => self.put(key, value, entry.expires_at),
            Value::Collection(_) if self.has_passed(entry.expires_at) => self.delete(key).map(drop),
            Value::Collection(head) => {
                let stored = row::encode_collection(head, entry.expires_at);
                self.before_put(key, stored.len(), entry.expires_at)?;
                self.transaction.put_raw(key::row(self.table().id, key), stored);
                Ok(())
            }
        }
    }

    /// Whether an expiry is not in the future.
    pub(crate) fn has_passed(&self, expires_at: Option<Timestamp>) -> bool {
        expires_at.is_some_and(|at| at <= self.now())
    }

    fn before_put(&mut self, key: &[u8], bytes: usize, expires_at: Option<Timestamp>) -> Outcome {
        if key.len() > KEY_BYTES_MAX {
            return Err(ReplyError::from(RequestError::KeyTooLong { bytes: key.len() }).into());
        }
        self.charge(key.len() + bytes)?;
        let events = self.scope.events;
        if events.has(EventClass::Expired) || events.has(EventClass::New) {
            let previous = self.unswept_entry(key)?;
            if previous.is_none() {
                self.notify(EventClass::New, "new", key);
            }
            expiries::change(self, key, previous.and_then(|entry| entry.expires_at), expires_at)?;
        }
        Ok(())
    }

    /// Returns a row's expiry after `change`, given its current expiry.
    pub(crate) fn expiry(
        &self,
        change: ExpiryChange,
        present: Option<Timestamp>,
    ) -> Option<Timestamp> {
        match change {
            ExpiryChange::Keep => present,
            ExpiryChange::To(expiry) => self.transaction.resolve(expiry),
        }
    }

    /// Deletes a key of any type, and returns whether it existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> Outcome<bool> {
        let Some(entry) = self.entry(key)? else { return Ok(false) };
        if let Value::Collection(Head { body: Body::Large(large), .. }) = &entry.value {
            collection::discard(self, large)?;
        }
        self.unlink(key, &entry)?;
        Ok(true)
    }

    /// Deletes the row of a key that has this entry, but not the members of a large collection.
    pub(crate) fn unlink(&mut self, key: &[u8], entry: &Entry) -> Outcome {
        self.charge(key.len())?;
        expiries::change(self, key, entry.expires_at, None)?;
        let bytes = if let Value::String(value) = &entry.value { value.len() } else { 0 };
        self.transaction.delete_found(self.table(), key, bytes);
        if entry.value.kind() == Some(Kind::Stream) {
            // Clients that are blocked on a consumer group must learn that it is gone.
            self.signal_ready(Kind::Stream, key);
        }
        Ok(())
    }

    /// Deletes all keys of the database in this shard.
    pub(crate) fn delete_all(&mut self) -> Outcome {
        self.transaction.delete_range(self.table(), &[], None)?;
        collection::discard_all(self)?;
        expiries::discard_all(self)
    }

    /// Sends a keyspace notification, if events of its class are enabled.
    pub(crate) fn notify(&mut self, class: EventClass, event: &str, key: &[u8]) {
        if self.scope.events.has(class) {
            self.signals.extend(self.scope.events.messages(self.scope.database, event, key));
        }
    }

    /// Wakes the clients that are blocked on a key of this kind.
    pub(crate) fn signal_ready(&mut self, kind: Kind, key: &[u8]) {
        let (database, key) = (self.scope.database, Bytes::copy_from_slice(key));
        let signal = Signal::Ready { database, kind, key };
        if self.signals.last() != Some(&signal) {
            self.signals.push(signal);
        }
    }

    /// Adds a signal, which the node of the client handles after the commands have taken effect.
    pub(crate) fn signal(&mut self, signal: Signal) {
        self.signals.push(signal);
    }

    /// The position that the next signal will have among the signals of the command list.
    pub(crate) const fn next_signal(&self) -> usize {
        self.signals.len()
    }

    /// Asks for the rank index of a sorted set to be built. The request outlasts a rollback.
    pub(crate) fn request_ranks(&self, key: &Bytes) {
        self.lacks_ranks.set(Some(key.clone()));
    }

    /// Returns the signals of the commands so far.
    pub(crate) fn take_signals(&mut self) -> Vec<Signal> {
        let database = self.scope.database;
        self.signals.extend(self.lacks_ranks.take().map(|key| Signal::Ranks { database, key }));
        std::mem::take(&mut self.signals)
    }

    /// Returns the current state, for [`Rows::roll_back`].
    pub(crate) fn mark(&mut self) -> Mark {
        Mark { savepoint: self.transaction.savepoint(), signals: self.signals.len() }
    }

    /// Undoes the writes and signals since a mark.
    pub(crate) fn roll_back(&mut self, to: Mark) {
        self.transaction.roll_back(to.savepoint);
        self.signals.truncate(to.signals);
    }
}

impl Now for Rows<'_, '_> {
    fn now(&self) -> Timestamp {
        Self::now(self)
    }

    fn level(&self) -> Level {
        self.scope.level
    }
}

/// A value's bytes, followed by zeros up to `length` if it is shorter.
pub(crate) fn widened(value: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length.max(value.len()));
    bytes.extend_from_slice(value);
    bytes.resize(length.max(value.len()), 0);
    bytes
}

/// Returns the new length of a value, or an error if it overflowed or exceeds the limit.
pub(crate) fn checked_length(length: Option<usize>) -> Result<usize, StringRefusal> {
    length.filter(|length| *length <= VALUE_BYTES_MAX).ok_or(StringRefusal::TooLong)
}

pub(crate) fn length_reply(length: usize) -> StringReply {
    StringReply::Integer(i64::try_from(length).unwrap_or(i64::MAX))
}
