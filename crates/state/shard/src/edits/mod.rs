//! Decides what an edit does to one row. The transaction service stores the result.

mod cache;
mod codec;

use std::sync::Arc;

use breccia_schema::{Error, Schema, SqlState, Value, violation};
use breccia_types::Violation;
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent, RETURNED_BYTES_MAX};
use breccia_types::wire::DecodeError;
use bytes::Bytes;

pub use breccia_schema::Assignment;
use codec::decode_arguments;
pub use codec::{LastAction, Programs, encode_arguments};
pub(crate) use codec::{put_action, take_action};

use crate::typed::{Checked, RowCodec};

/// A decoded [`Action`], which can be applied to many rows. The caller checks the schema's revision.
#[derive(Debug, Default)]
pub struct Editor {
    programs: Arc<Programs>,
    /// The action's arguments, followed by those of the current edit.
    arguments: Vec<Value>,
    shared_arguments: usize,
}

/// What becomes of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The row stays as it is.
    Unchanged,
    /// The row gets this value, which satisfies the schema.
    Put(Bytes),
    /// The row is deleted.
    Delete,
}

impl Editor {
    /// Decodes the programs and arguments of an action.
    ///
    /// # Errors
    /// An internal error if they are malformed.
    pub fn new(action: &Action) -> Checked<Self> {
        let programs = cache::decoded(&action.programs).map_err(malformed)?;
        let arguments = decode_arguments(&action.arguments).map_err(malformed)?;
        let shared_arguments = arguments.len();
        Ok(Self { programs, arguments, shared_arguments })
    }

    /// Whether the action assigns a column of a unique constraint.
    pub(crate) fn assigns_unique(&self, schema: &Schema) -> bool {
        self.programs.assignments.iter().any(|it| schema.is_in_unique(it.column))
    }

    /// Applies an edit that has this editor's action. An untyped table has no `codec`.
    pub fn edit(
        &mut self,
        mut codec: Option<&mut RowCodec>,
        edit: &Edit,
        old: Option<&[u8]>,
    ) -> Checked<Effect> {
        let Some(old) = old else {
            return match edit.action.if_absent {
                IfAbsent::Skip => Ok(Effect::Unchanged),
                IfAbsent::Insert => store(codec, &edit.key, &edit.row),
            };
        };
        self.arguments.truncate(self.shared_arguments);
        self.arguments.extend(decode_arguments(&edit.arguments).map_err(malformed)?);
        let key = &edit.key;
        let Programs { filter, assignments } = &*self.programs;
        if let Some(filter) = filter
            && !typed(codec.as_deref_mut(), key)?.matches(key, old, filter, &self.arguments)?
        {
            return Ok(Effect::Unchanged);
        }
        match edit.action.if_present {
            IfPresent::Skip => Ok(Effect::Unchanged),
            IfPresent::Fail => {
                let codec = typed(codec, key)?;
                // PostgreSQL checks a row's own constraints before its key.
                codec.admit(key, &edit.row)?;
                let error = codec.duplicate_key(key, &edit.row);
                Err(codec.violation(&error, key))
            }
            IfPresent::Update => {
                let new = typed(codec, key)?.assign(key, old, assignments, &self.arguments)?;
                Ok(Effect::Put(new.into()))
            }
            IfPresent::Replace => store(codec, key, &edit.row),
            IfPresent::Delete => Ok(Effect::Delete),
        }
    }
}

/// Whether a row satisfies the guard of an edit, if that is a [`Guard::Value`].
pub fn has_guarded_value(codec: Option<&mut RowCodec>, edit: &Edit, row: Option<&Bytes>) -> bool {
    let Guard::Value(expected) = &edit.guard else { return true };
    match (codec, expected, row) {
        (Some(codec), Some(expected), Some(row)) => codec.is_same(expected, row),
        _ => expected.as_ref() == row,
    }
}

fn store(codec: Option<&mut RowCodec>, key: &[u8], row: &Bytes) -> Checked<Effect> {
    let rewritten = codec.map_or(Ok(None), |codec| codec.admit(key, row))?;
    Ok(Effect::Put(rewritten.map_or_else(|| row.clone(), Bytes::from)))
}

fn typed<'c>(codec: Option<&'c mut RowCodec>, key: &[u8]) -> Checked<&'c mut RowCodec> {
    codec.ok_or_else(|| violation(&Error::unsupported("this edit of an untyped table"), key))
}

fn malformed(error: DecodeError) -> Box<Violation> {
    violation(&Error::internal(format_args!("an edit is malformed: {error}")), &[])
}

/// The start of the message of [`check_returned`].
pub const TOO_MUCH_RETURNED: &str = "a statement with RETURNING can change at most";

/// Checks the total size of the rows that edits return, up to the row with this key.
///
/// # Errors
/// SQLSTATE 54000 if it exceeds [`RETURNED_BYTES_MAX`].
pub fn check_returned(bytes: usize, key: &[u8]) -> Checked<()> {
    if bytes <= RETURNED_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "{TOO_MUCH_RETURNED} {RETURNED_BYTES_MAX} bytes of rows; omit RETURNING, or change fewer rows"
    );
    Err(violation(&Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message), key))
}
