//! The level of a shard: which commands and records its replicas may use.
//!
//! It is raised by a command in the shard's own log, so that every replica goes on by the new rules
//! at the same entry. What a command means depends on the level, never on the version of a node.
//!
//! ```text
//! command  version u8 = 1 | 1 | level varint
//!                         | 2 | level varint | digest of the members, 16 bytes
//! record   `level`: u16 BE; none is the first level
//! ```

use breccia_store::{Reader, ShardBatch, StoreError, Transaction, key};
use breccia_types::wire::{DecodeError, Reader as Fields, Writer};
use breccia_types::{Command, Level, ServiceId};
use bytes::Bytes;

use crate::meta::{ClusterState, digest_of_members, members_in};

/// The id of the shard itself in log entries, for what concerns no service.
pub const SERVICE_ID: ServiceId = ServiceId::new(0);

/// The name of the record of the level.
const LEVEL: &[u8] = b"level";
const VERSION: u8 = 1;
const RAISE: u8 = 1;
const RAISE_IF: u8 = 2;
/// The reply of a shard whose members have changed. Else it is empty.
const CHANGED: &[u8] = &[1];

/// The command that raises a shard to a level.
#[must_use]
pub fn raise_to(level: Level) -> Command {
    Raise { level, members: None }.encode()
}

/// The command that raises the meta shard to a level, unless a node has joined or been started since
/// the cluster had these members: it might not know the level.
#[must_use]
pub fn raise_cluster_to(level: Level, state: &ClusterState) -> Command {
    Raise { level, members: Some(state.members_digest) }.encode()
}

/// Whether the members had changed, given the reply to [`raise_cluster_to`].
#[must_use]
pub fn has_changed(reply: &[u8]) -> bool {
    reply == CHANGED
}

/// What a command raises its shard to, and under which condition.
pub(crate) struct Raise {
    pub(crate) level: Level,
    members: Option<[u8; 16]>,
}

impl Raise {
    fn encode(&self) -> Command {
        let mut payload = Vec::new();
        let mut to = Writer::new(&mut payload);
        to.put_array(&[VERSION, if self.members.is_some() { RAISE_IF } else { RAISE }]);
        to.put_varint(u64::from(self.level.get()));
        if let Some(members) = &self.members {
            to.put_array(members);
        }
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    /// Raises the shard, unless it is further already or the members are others. Returns the reply.
    pub(crate) fn carry_out(
        &self,
        transaction: &mut Transaction<'_>,
        level: &mut Level,
    ) -> Result<Bytes, StoreError> {
        if let Some(members) = self.members
            && digest_of_members(&members_in(transaction)?) != members
        {
            return Ok(Bytes::from_static(CHANGED));
        }
        if self.level > *level {
            *level = self.level;
            put(transaction, self.level);
        }
        Ok(Bytes::new())
    }
}

pub(crate) fn decode(payload: &Bytes) -> Result<Raise, DecodeError> {
    let mut from = Fields::versioned(payload.clone(), VERSION)?;
    let is_conditional = match from.take_u8()? {
        RAISE => false,
        RAISE_IF => true,
        tag => return Err(from.unknown("operation", tag)),
    };
    let level = from.take_number()?;
    let members = if is_conditional { Some(from.take_array()?) } else { None };
    from.finish()?;
    Ok(Raise { level: Level::new(level), members })
}

/// The level of a shard.
///
/// # Errors
/// What reading the shard reports; [`StoreError::TooOld`] if this build does not know the level.
pub fn level_of(shard: &dyn Reader) -> Result<Level, StoreError> {
    known(shard.get(&record())?)
}

/// The level of a shard, as a command sees it.
///
/// # Errors
/// As those of [`level_of`].
pub fn level_in(transaction: &Transaction<'_>) -> Result<Level, StoreError> {
    known(transaction.get_own(LEVEL)?)
}

fn put(transaction: &mut Transaction<'_>, level: Level) {
    transaction.put_own(LEVEL, level.get().to_be_bytes().to_vec());
}

/// Gives a shard that is founded its level.
pub fn put_level(batch: &mut ShardBatch, level: Level) {
    batch.put(record(), level.get().to_be_bytes().to_vec());
}

fn record() -> Vec<u8> {
    key::own(LEVEL)
}

fn known(stored: Option<Bytes>) -> Result<Level, StoreError> {
    let Some(stored) = stored else { return Ok(Level::INITIAL) };
    let level = stored.as_ref().try_into().map(u16::from_be_bytes).map(Level::new);
    match level {
        Ok(level) if level <= Level::KNOWN => Ok(level),
        Ok(level) => Err(too_new(level)),
        Err(_) => Err(StoreError::UnknownFormat { what: LEVEL_RECORD, found: 0, known: 1 }),
    }
}

const LEVEL_RECORD: &str = "the record of the shard's level";

/// This build must not touch a shard of this level.
pub(crate) fn too_new(level: Level) -> StoreError {
    let known = Level::KNOWN;
    StoreError::TooOld { detail: format!("it has level {level}, and this version knows {known}") }
}
