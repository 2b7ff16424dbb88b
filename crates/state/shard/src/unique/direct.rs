//! Keeps a command that is not part of a transaction from giving a row a unique value.

use breccia_schema::{Error, SqlState};
use breccia_store::{StoreError, Transaction};
use breccia_types::Violation;
use breccia_types::kv::KvWrite;

use crate::kv::condition;
use crate::service::WriteError;
use crate::typed::{Enforcer, rejection};

/// Nodes recognize the rejection by this text, so a change needs a feature level.
const MESSAGE: &str = "this kind of write cannot give a unique column a new value";

/// Checks an admitted write, unless its guards fail.
///
/// # Errors
/// A [`rejection`] for which [`needs_transaction`] holds, or any error from reading the shard.
pub fn check_direct(
    transaction: &Transaction<'_>,
    typed: &mut Enforcer,
    write: &KvWrite,
) -> Result<(), WriteError> {
    let writes = match write {
        KvWrite::Batch(writes) => writes.as_slice(),
        write => std::slice::from_ref(write),
    };
    for write in writes {
        if let Some(violation) = gain(transaction, typed, write)? {
            let applies = guards_hold(transaction, writes)?;
            return if applies { Err(rejection(&violation)) } else { Ok(()) };
        }
    }
    Ok(())
}

/// Whether a write was rejected only because it has not claimed its values.
#[must_use]
pub fn needs_transaction(violation: &Violation) -> bool {
    violation.message == MESSAGE
}

fn gain(
    transaction: &Transaction<'_>,
    typed: &mut Enforcer,
    write: &KvWrite,
) -> Result<Option<Box<Violation>>, StoreError> {
    match write {
        KvWrite::Put { table, key, value, .. }
        | KvWrite::CompareAndSet { table, key, new: Some(value), .. } => {
            let Some(codec) = typed.unique_codec(table.id) else { return Ok(None) };
            let old = transaction.get(*table, key)?.map(|row| row.value);
            if codec.gained_values(old.as_deref(), value).is_empty() {
                return Ok(None);
            }
            Ok(Some(codec.violation(&Error::new(SqlState::FEATURE_NOT_SUPPORTED, MESSAGE), key)))
        }
        KvWrite::Conditional { write, .. } => gain(transaction, typed, write),
        _ => Ok(None),
    }
}

fn guards_hold(transaction: &Transaction<'_>, writes: &[KvWrite]) -> Result<bool, StoreError> {
    for write in writes {
        let holds = match write {
            KvWrite::CompareAndSet { table, key, expected, .. } => {
                transaction.get(*table, key)?.map(|row| row.value) == *expected
            }
            // In a batch, a failed condition would not stop the other writes.
            KvWrite::Conditional { condition, write } if writes.len() == 1 => {
                condition::holds(transaction, condition, write)?
                    && guards_hold(transaction, std::slice::from_ref(&**write))?
            }
            _ => true,
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}
