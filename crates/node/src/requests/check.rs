//! Validates requests before they reach the log.

use breccia_ring::slot_of;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::limits::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, VERSION_MICROS_MAX,
};
use breccia_types::table::RowKind;
use breccia_types::version::too_far_ahead;
use breccia_types::{NodeClock, RequestError, Slot, Table, TableKind, Timestamp};

use crate::base::context::RequestContext;

/// Rejects an operation that needs a table of another kind.
pub(crate) fn needs(
    table: &Table,
    needed: RowKind,
    operation: &'static str,
) -> Result<(), RequestError> {
    if table.options.kind.row_kind() == needed {
        return Ok(());
    }
    let needed = match needed {
        RowKind::Plain => "plain",
        RowKind::Versioned => "versioned",
        RowKind::Monoid => "monoid",
    };
    let kind = table.options.kind.name();
    Err(RequestError::WrongKind { table: table.name.clone(), kind, operation, needed })
}

/// The slot of a command; all commands of a batch must share it.
pub(crate) fn slot_of_write(table: &Table, write: &KvWrite) -> Result<Slot, RequestError> {
    let slot = |key: &[u8]| Ok(slot_of(table.options.partition, key));
    match write {
        KvWrite::Put { key, .. }
        | KvWrite::Delete { key, .. }
        | KvWrite::CompareAndSet { key, .. }
        | KvWrite::Merge { key, .. } => slot(key),
        KvWrite::Conditional { write, .. } => slot_of_write(table, write),
        KvWrite::Batch(writes) => {
            let mut slots = writes.iter().map(|write| slot_of_write(table, write));
            let first = slots.next().unwrap_or_else(|| slot(&[]))?;
            for slot in slots {
                if slot? != first {
                    return Err(RequestError::CrossSlot);
                }
            }
            Ok(first)
        }
        KvWrite::DeleteRange { .. } | KvWrite::DropTable { .. } => {
            Err(RequestError::InvalidArgument {
                argument: "command",
                reason: "a range cannot be part of a batch".to_owned(),
            })
        }
    }
}

/// Checks a command against the limits and the table's kind.
pub(crate) fn check(table: &Table, write: &KvWrite, clock: &NodeClock) -> Result<(), RequestError> {
    if let KvWrite::Batch(writes) = write {
        if writes.len() > BATCH_COMMANDS_MAX || write.bytes() > BATCH_BYTES_MAX {
            let (commands, bytes) = (writes.len(), write.bytes());
            return Err(RequestError::BatchTooLarge { commands, bytes });
        }
        if writes.iter().any(|write| matches!(write, KvWrite::Batch(_))) {
            let reason = "batches cannot be nested".to_owned();
            return Err(RequestError::InvalidArgument { argument: "batch", reason });
        }
        return writes.iter().try_for_each(|write| check_nested(table, write, clock));
    }
    if write.table().is_some_and(|named| named != table.to_ref()) {
        let reason = format!("it refers to a table other than {:?}", table.name);
        return Err(RequestError::InvalidArgument { argument: "command", reason });
    }
    match write {
        KvWrite::Put { key, value, expiry, version, .. } => {
            check_key(key)?;
            check_value(value)?;
            // A table with a time to live never defers a merge, so a state can keep its expiry.
            let is_restored = matches!(expiry, Expiry::At(_)) && table.options.ttl.is_some();
            if !is_restored || table.options.kind.row_kind() != RowKind::Monoid {
                check_expiry(table, *expiry)?;
            }
            if let Some(version) = version {
                needs(table, RowKind::Versioned, "writing a version")?;
                check_version(*version, clock)?;
            }
            check_state(table, value)
        }
        KvWrite::Delete { key, version, .. } => {
            if let Some(version) = version {
                needs(table, RowKind::Versioned, "deleting at a version")?;
                check_version(*version, clock)?;
            }
            check_key(key)
        }
        KvWrite::CompareAndSet { key, new, expiry, .. } => {
            check_key(key)?;
            if table.options.kind.row_kind() == RowKind::Monoid {
                return needs(table, RowKind::Plain, "compare-and-set");
            }
            check_expiry(table, *expiry)?;
            new.as_ref().map_or(Ok(()), |new| check_value(new))
        }
        KvWrite::Merge { key, operand, expiry, .. } => {
            check_key(key)?;
            needs(table, RowKind::Monoid, "merge")?;
            check_expiry(table, *expiry)?;
            check_value(operand)?;
            check_state(table, operand)
        }
        KvWrite::DeleteRange { from, to, .. } => {
            if table.options.kind.row_kind() == RowKind::Versioned {
                return needs(table, RowKind::Plain, "deleting a range");
            }
            check_key(from)?;
            to.as_ref().map_or(Ok(()), |to| check_key(to))
        }
        KvWrite::Conditional { write, .. } if write.key().is_none() => Err(misplaced_condition()),
        KvWrite::Conditional { write, .. } => check_nested(table, write, clock),
        KvWrite::Batch(_) | KvWrite::DropTable { .. } => Ok(()),
    }
}

/// Checks a command that is part of another one.
fn check_nested(table: &Table, write: &KvWrite, clock: &NodeClock) -> Result<(), RequestError> {
    if matches!(write, KvWrite::Conditional { .. }) {
        return Err(misplaced_condition());
    }
    check(table, write, clock)
}

fn misplaced_condition() -> RequestError {
    let reason = "it must apply to a single write of one row, outside a batch".to_owned();
    RequestError::InvalidArgument { argument: "condition", reason }
}

/// Rejects a version that would date later writes of its key far in the future, or leave no
/// timestamp for them at all.
fn check_version(version: Timestamp, clock: &NodeClock) -> Result<(), RequestError> {
    let reason = if version.as_micros() > VERSION_MICROS_MAX {
        format!("it is {version}, and at most {VERSION_MICROS_MAX} microseconds are allowed")
    } else if !RequestContext::current().allows_future_versions()
        && let Some(problem) = too_far_ahead(version, clock.now())
    {
        format!(
            "{problem}, and all later writes of the key would get an even later timestamp. If \
             that is intended, use --allow-future-versions, or send \
             `breccia-future-versions: allow`"
        )
    } else {
        return Ok(());
    };
    Err(RequestError::InvalidArgument { argument: "version", reason })
}

pub(crate) const fn check_value(value: &[u8]) -> Result<(), RequestError> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(RequestError::ValueTooLong { bytes: value.len() });
    }
    Ok(())
}

/// Rejects a per-row expiry unless the table is plain. Versions and monoid states expire only by
/// the table's time to live; otherwise, the result of a read would depend on the progress of
/// compaction.
pub(super) fn check_expiry(table: &Table, expiry: Expiry) -> Result<(), RequestError> {
    let is_plain = table.options.kind.row_kind() == RowKind::Plain;
    if is_plain || expiry == table.default_expiry() {
        return Ok(());
    }
    let kind = table.options.kind.name();
    let table = table.name.clone();
    Err(RequestError::WrongKind { table, kind, operation: "a per-row expiry", needed: "plain" })
}

fn check_state(table: &Table, encoded: &[u8]) -> Result<(), RequestError> {
    let TableKind::Monoid(monoid) = &table.options.kind else {
        return Ok(());
    };
    monoid
        .check(encoded)
        .map_err(|error| RequestError::InvalidOperand { reason: error.to_string() })
}

/// Checks the length of a key.
pub(crate) const fn check_key(key: &[u8]) -> Result<(), RequestError> {
    if key.len() > KEY_BYTES_MAX {
        return Err(RequestError::KeyTooLong { bytes: key.len() });
    }
    Ok(())
}
