//! The slots of a command's keys. The partition rule of the table `redis` is Redis
//! Cluster's.

use std::collections::BTreeMap;

use breccia_ring::slot_of;
use breccia_types::{Partition, Slot};
use bytes::Bytes;

use crate::command::{Command, ReadMany};
use crate::error::ReplyError;
use crate::tables::TableCommand;

/// The slot of a key.
pub(crate) fn of(key: &[u8]) -> Slot {
    slot_of(Partition::HashTag, key)
}

/// Checks that the keys of a command that is atomic share a slot of database 0.
pub(crate) fn check(command: &Command) -> Result<(), ReplyError> {
    match command {
        Command::Write(write, _) if write.keys().nth(1).is_some() => shared(write.keys()).map(drop),
        Command::ReadMany(read @ ReadMany::CommonSubsequence { .. }) => {
            shared(read.keys()).map(drop)
        }
        Command::Tables(TableCommand::Call(call)) => shared(call.keys.iter()).map(drop),
        _ => Ok(()),
    }
}

/// The slot of keys in database 0, if there are any keys. They must all be in that slot.
pub(crate) fn shared(
    keys: impl Iterator<Item = impl AsRef<[u8]>>,
) -> Result<Option<Slot>, ReplyError> {
    let mut slots = keys.map(|key| of(key.as_ref()));
    let first = slots.next();
    match slots.all(|slot| Some(slot) == first) {
        true => Ok(first),
        false => Err(ReplyError::CrossSlot),
    }
}

/// Groups keys by slot.
pub(crate) fn grouped(keys: impl Iterator<Item = Bytes>) -> BTreeMap<Slot, Vec<Bytes>> {
    let mut groups: BTreeMap<Slot, Vec<Bytes>> = BTreeMap::new();
    for key in keys {
        groups.entry(of(&key)).or_default().push(key);
    }
    groups
}
