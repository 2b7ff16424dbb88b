//! The feature level of a shard, which determines the commands and records that its replicas may
//! use.
//!
//! A command in the shard's own log raises the level, so every replica switches to the new rules at
//! the same entry. The meaning of a command depends on the level, never on a node's version.
//!
//! ```text
//! command  version u8 = 1 | 1 | level varint
//!                         | 2 | level varint | digest of the members, 16 bytes
//! record   `level`: u16 BE; absent at the initial level
//! ```

use breccia_store::{Reader, ShardBatch, StoreError, Transaction, key};
use breccia_types::id::digest;
use breccia_types::wire::{DecodeError, Reader as Fields, Writer};
use breccia_types::{Command, Level, ServiceId};
use bytes::Bytes;

/// The service id in log entries for commands that concern the shard itself.
pub const SERVICE_ID: ServiceId = ServiceId::new(0);

/// The prefix of the meta shard's records of the cluster's members.
pub const MEMBERS: &[u8] = b"mm";
/// The name of the record that stores the feature level.
const LEVEL: &[u8] = b"level";
const VERSION: u8 = 1;
const RAISE: u8 = 1;
const RAISE_IF: u8 = 2;
/// The reply if the cluster's members have changed. Otherwise the reply is empty.
const CHANGED: &[u8] = &[1];

/// The command that raises a shard to a feature level.
#[must_use]
pub fn raise_to(level: Level) -> Command {
    RaiseCommand { level, members: None }.encode()
}

/// The command that raises the meta shard to a feature level. It has no effect if a node has joined
/// or restarted since the members had this digest, because that node might not support the level.
#[must_use]
pub fn raise_cluster_to(level: Level, members_digest: [u8; 16]) -> Command {
    RaiseCommand { level, members: Some(members_digest) }.encode()
}

/// A digest of the records under [`MEMBERS`].
#[must_use]
pub fn digest_of_members(stored: &[(Vec<u8>, Bytes)]) -> [u8; 16] {
    let records = stored.iter().flat_map(|(name, member)| [name.as_slice(), member.as_ref()]);
    digest(&records.collect::<Vec<_>>().concat())
}

/// Whether the members had changed, given the reply to [`raise_cluster_to`].
#[must_use]
pub fn has_changed(reply: &[u8]) -> bool {
    reply == CHANGED
}

/// A command that raises a shard's feature level, optionally only if the members are unchanged.
pub(crate) struct RaiseCommand {
    pub(crate) level: Level,
    members: Option<[u8; 16]>,
}

impl RaiseCommand {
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

    /// Raises the shard's level, unless it is already that high or the members have changed.
    /// Returns the reply.
    pub(crate) fn carry_out(
        &self,
        transaction: &mut Transaction<'_>,
        level: &mut Level,
    ) -> Result<Bytes, StoreError> {
        if let Some(members) = self.members
            && digest_of_members(&transaction.own_first(MEMBERS, usize::MAX)?) != members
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

pub(crate) fn decode(payload: &Bytes) -> Result<RaiseCommand, DecodeError> {
    let mut from = Fields::versioned(payload.clone(), VERSION)?;
    let is_conditional = match from.take_u8()? {
        RAISE => false,
        RAISE_IF => true,
        tag => return Err(from.unknown("operation", tag)),
    };
    let level = from.take_number()?;
    let members = if is_conditional { Some(from.take_array()?) } else { None };
    from.finish()?;
    Ok(RaiseCommand { level: Level::new(level), members })
}

/// Reads the feature level of a shard.
///
/// # Errors
/// Any error from reading the shard, or [`StoreError::TooOld`] if this build does not support the
/// level.
pub fn level_of(shard: &dyn Reader) -> Result<Level, StoreError> {
    known(shard.get(&record())?)
}

/// Reads the feature level of a shard within a command's transaction.
///
/// # Errors
/// See [`level_of`].
pub fn level_in(transaction: &Transaction<'_>) -> Result<Level, StoreError> {
    known(transaction.get_own(LEVEL)?)
}

fn put(transaction: &mut Transaction<'_>, level: Level) {
    transaction.put_own(LEVEL, level.get().to_be_bytes().to_vec());
}

/// Sets the feature level of a newly created shard.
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

const LEVEL_RECORD: &str = "the shard's feature level record";

/// The error for a shard whose feature level is too high for this build.
pub(crate) fn too_new(level: Level) -> StoreError {
    let known = Level::KNOWN;
    StoreError::TooOld {
        detail: format!("it has feature level {level}, but this version supports up to {known}"),
    }
}
