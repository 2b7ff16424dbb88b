//! The key-value service: the table operations that are available to every front end.

use std::time::Duration;

use breccia_store::{NewVersion, Reader, StoreError, StoredRow, Transaction};
use breccia_types::kv::{Expiry, KvReply, KvWrite};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{ServiceId, Timestamp};
use bytes::Bytes;

use crate::commit::CommitCounts;
use crate::service::{DroppedTables, ReadError, Service, ServiceContext, WriteError};
use crate::transactions::{Claim, claims_of_write};
use crate::typed::{Enforcer, rejection};
use crate::unique::check_direct;

pub mod codec;
pub mod condition;
pub mod read;

pub use read::{read, read_stored};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(1);

/// The service for puts, deletes, compare-and-sets, merges and batches of them.
#[derive(Debug, Clone, Copy, Default)]
pub struct KvService;

impl Service for KvService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        self.write_checked(context, &mut CommitCounts::default(), &mut Enforcer::default(), command)
    }

    fn write_checked(
        &self,
        context: &mut ServiceContext<'_, '_>,
        _: &mut CommitCounts,
        typed: &mut Enforcer,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let mut command = codec::decode_write(command)?;
        if let Err(violation) = typed.admit_write(&mut command)
            && !tables_of(&command).any(|table| context.dropped.rejects(table))
        {
            return Err(rejection(&violation));
        }
        typed.resolve_guards(context.transaction, &mut command)?;
        check_direct(context.transaction, typed, &command)?;
        match apply(context.transaction, context.dropped, &command)? {
            // A new table may now have the same name, so a retry must not get this reply.
            reply @ KvReply::TableDropped => {
                Err(WriteError::Undone { reply: codec::encode_reply(&reply) })
            }
            mut reply => {
                typed.show_actual(&command, &mut reply).map_err(|it| rejection(&it))?;
                Ok(codec::encode_reply(&reply))
            }
        }
    }

    fn knows(&self, command: &Bytes) -> bool {
        codec::check_write(command).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        codec::decode_write(command.clone()).is_ok_and(|write| frees_space(&write))
    }

    fn claims(&self, command: &Bytes) -> Vec<Claim> {
        codec::decode_write(command.clone()).as_ref().map(claims_of_write).unwrap_or_default()
    }

    fn read(&self, shard: &dyn Reader, now: Timestamp, request: Bytes) -> Result<Bytes, ReadError> {
        let reply = read(shard, now, &codec::decode_read(request)?)?;
        Ok(codec::encode_read_reply(&reply))
    }
}

/// Whether a write only removes rows.
pub(crate) fn frees_space(write: &KvWrite) -> bool {
    match write {
        KvWrite::DeleteRange { .. } | KvWrite::DropTable { .. } => true,
        KvWrite::Delete { table, .. } => table.kind != RowKind::Versioned,
        KvWrite::Batch(writes) => writes.iter().all(frees_space),
        KvWrite::Conditional { write, .. } => frees_space(write),
        KvWrite::Put { .. } | KvWrite::CompareAndSet { .. } | KvWrite::Merge { .. } => false,
    }
}

/// Applies one command.
///
/// # Errors
/// Any error from reading the shard.
pub fn apply(
    transaction: &mut Transaction<'_>,
    dropped: &mut DroppedTables,
    command: &KvWrite,
) -> Result<KvReply, StoreError> {
    let is_rejected = |table: TableRef| match command {
        // A retired table still has its rows.
        KvWrite::DropTable { .. } => dropped.is_gone(table.id),
        _ => dropped.rejects(table),
    };
    if tables_of(command).any(is_rejected) {
        return Ok(KvReply::TableDropped);
    }
    match command {
        KvWrite::Batch(commands) => apply_batch(transaction, commands),
        KvWrite::DropTable { table } => {
            transaction.delete_range(*table, &[], None)?;
            dropped.drop_table(transaction, table.id);
            Ok(done(transaction.timestamp()))
        }
        command => apply_one(transaction, command),
    }
}

/// Checks every guard against the state before the batch, then applies all commands.
fn apply_batch(
    transaction: &mut Transaction<'_>,
    commands: &[KvWrite],
) -> Result<KvReply, StoreError> {
    for (index, command) in commands.iter().enumerate() {
        if let KvWrite::CompareAndSet { table, key, expected, .. } = command {
            let actual = transaction.get(*table, key)?.map(|row| row.value);
            if actual != *expected {
                return Ok(KvReply::GuardFailed {
                    index: u32::try_from(index).unwrap_or(u32::MAX),
                });
            }
        }
    }
    let mut replies = Vec::with_capacity(commands.len());
    for command in commands {
        replies.push(match command {
            KvWrite::CompareAndSet { table, key, new, expiry, .. } => {
                write_or_remove(transaction, *table, key, new.as_deref(), *expiry)?;
                KvReply::Swapped { swapped: true, actual: None }
            }
            command => apply_one(transaction, command)?,
        });
    }
    Ok(KvReply::Batch(replies))
}

/// Applies a put, a deletion or a merge of a transaction. A version gets the timestamp of the
/// decision, so that a read as of any time sees all of the transaction or none of it.
pub(crate) fn apply_decided(
    transaction: &mut Transaction<'_>,
    write: &KvWrite,
    decided_at: Timestamp,
) -> Result<(), StoreError> {
    if let KvWrite::Put { table, key, expiry, version: None, .. }
    | KvWrite::Delete { table, key, expiry, version: None } = write
        && table.kind == RowKind::Versioned
    {
        // An earlier write of the same transaction has this timestamp too, and is replaced.
        let later = transaction.newest_instant(table.id, key)?.filter(|it| *it > decided_at);
        // An expired version must not count, because only some replicas have compacted it away.
        let ttl = ttl_of_versions(*expiry);
        let now = transaction.timestamp();
        let later = later.filter(|it| ttl.is_none_or(|ttl| it.saturating_add(ttl) > now));
        let version = later.map_or(decided_at, Timestamp::next);
        return apply_one(transaction, &write.clone().at_version(version)).map(drop);
    }
    apply_one(transaction, write).map(drop)
}

fn apply_one(transaction: &mut Transaction<'_>, command: &KvWrite) -> Result<KvReply, StoreError> {
    let timestamp = transaction.timestamp();
    match command {
        KvWrite::Put { table, key, value, expiry, version } => {
            let instant = match version {
                Some(version) => *version,
                None => next_instant(transaction, *table, key)?,
            };
            let new = NewValue { value, expiry: *expiry, instant };
            put(transaction, *table, key, &new)?;
            Ok(done(instant))
        }
        KvWrite::Delete { table, key, expiry, version } => {
            let instant = match version {
                Some(version) => *version,
                None => next_instant(transaction, *table, key)?,
            };
            let existed = delete(transaction, *table, key, *expiry, instant)?;
            Ok(KvReply::Deleted { existed })
        }
        KvWrite::DeleteRange { table, from, to } => {
            transaction.delete_range(*table, from, to.as_deref())?;
            Ok(done(timestamp))
        }
        KvWrite::CompareAndSet { table, key, expected, new, expiry } => {
            let actual = transaction.get(*table, key)?.map(|StoredRow { value, .. }| value);
            if actual != *expected {
                return Ok(KvReply::Swapped { swapped: false, actual });
            }
            write_or_remove(transaction, *table, key, new.as_deref(), *expiry)?;
            Ok(KvReply::Swapped { swapped: true, actual: None })
        }
        KvWrite::Merge { table, key, operand, expiry } => {
            let expires_at = transaction.resolve(*expiry);
            transaction.merge(*table, key, operand, expires_at)?;
            Ok(done(timestamp))
        }
        KvWrite::Conditional { condition, write } => {
            if !condition::holds(transaction, condition, write)? {
                return Ok(KvReply::GuardFailed { index: 0 });
            }
            apply_one(transaction, write)
        }
        // `apply` handles these commands, and the codec rejects them within a batch.
        KvWrite::Batch(_) | KvWrite::DropTable { .. } => Ok(done(timestamp)),
    }
}

/// A value to be written, with its expiry and the timestamp of its version.
struct NewValue<'v> {
    value: &'v [u8],
    expiry: Expiry,
    instant: Timestamp,
}

fn put(
    transaction: &mut Transaction<'_>,
    table: TableRef,
    key: &[u8],
    new: &NewValue<'_>,
) -> Result<(), StoreError> {
    match table.kind {
        RowKind::Versioned => {
            let ttl = ttl_of_versions(new.expiry);
            let version = NewVersion { instant: new.instant, value: Some(new.value), ttl };
            transaction.put_version(table.id, key, &version);
            Ok(())
        }
        RowKind::Plain | RowKind::Monoid => {
            let expires_at = transaction.resolve(new.expiry);
            transaction.put(table, key, new.value, expires_at)
        }
    }
}

fn delete(
    transaction: &mut Transaction<'_>,
    table: TableRef,
    key: &[u8],
    expiry: Expiry,
    instant: Timestamp,
) -> Result<bool, StoreError> {
    if table.kind != RowKind::Versioned {
        return transaction.delete(table, key);
    }
    let existed = transaction.get(table, key)?.is_some();
    let version = NewVersion { instant, value: None, ttl: ttl_of_versions(expiry) };
    transaction.put_version(table.id, key, &version);
    Ok(existed)
}

fn write_or_remove(
    transaction: &mut Transaction<'_>,
    table: TableRef,
    key: &[u8],
    new: Option<&[u8]>,
    expiry: Expiry,
) -> Result<(), StoreError> {
    let instant = next_instant(transaction, table, key)?;
    match new {
        Some(value) => put(transaction, table, key, &NewValue { value, expiry, instant }),
        None => delete(transaction, table, key, expiry, instant).map(|_| ()),
    }
}

/// The timestamp for a version that supersedes the newest one. This is the command's timestamp,
/// unless a client has written a later version, which would hide the new one. In that case it is
/// the timestamp just after that version's.
///
/// # Errors
/// Any error from reading the shard.
pub fn next_instant(
    transaction: &Transaction<'_>,
    table: TableRef,
    key: &[u8],
) -> Result<Timestamp, StoreError> {
    let timestamp = transaction.timestamp();
    if table.kind != RowKind::Versioned {
        return Ok(timestamp);
    }
    let newest = transaction.newest_instant(table.id, key)?;
    Ok(newest.map_or(timestamp, |newest| timestamp.max(newest.next())))
}

/// The time to live of a version. Versions, including deletion markers, expire only by the table's
/// time to live; the node rejects other expiries.
const fn ttl_of_versions(expiry: Expiry) -> Option<Duration> {
    match expiry {
        Expiry::After(ttl) => Some(ttl),
        Expiry::Never | Expiry::At(_) => None,
    }
}

const fn done(version: Timestamp) -> KvReply {
    KvReply::Done { version }
}

fn tables_of(command: &KvWrite) -> impl Iterator<Item = TableRef> {
    let commands = match command {
        KvWrite::Batch(commands) => commands.as_slice(),
        command => std::slice::from_ref(command),
    };
    commands.iter().filter_map(KvWrite::table)
}
