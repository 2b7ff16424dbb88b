//! Evaluates the edits of a statement as the shards will, and chooses their guards.

use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_schema::UniqueValue;
use breccia_shard::edits::{Editor, Effect, LastAction, check_returned};
use breccia_shard::typed::RowCodec;
use breccia_types::RequestError;
use breccia_types::edit::{Changed, Edit, Guard, IfPresent, Report};
use breccia_types::kv::{Expiry, Row};
use bytes::Bytes;

use super::Size;
use super::log::{Entry, Log};
use super::statement::rejection;

/// What the commit adds for each unique value that a row gains, besides two copies of its key.
const CLAIM_SIZE: Size = Size { steps: 2, bytes: 80 };

/// The evaluation of one statement.
#[derive(Default)]
pub(super) struct Trial {
    /// `None` for an untyped table.
    pub(super) codec: Option<RowCodec>,
    /// Whether the client gets more of the changed rows than their keys.
    pub(super) reveals_rows: bool,
    pub(super) changed: Vec<Changed>,
    /// The unique values that rows did not have before.
    pub(super) gained: Vec<UniqueValue>,
    stamp: u64,
    index: u32,
    last_action: LastAction,
    editor: Editor,
    returned_bytes: usize,
}

impl Trial {
    pub(super) fn new(codec: Option<RowCodec>, reveals_rows: bool, stamp: u64) -> Self {
        Self { codec, reveals_rows, stamp, ..Self::default() }
    }

    /// Adds an edit to the log. `committed` is used only if the log does not have the row yet.
    pub(super) fn edit(
        &mut self,
        mut edit: Edit,
        committed: Option<Row>,
        log: &mut Log,
        overlay: &mut Overlay,
    ) -> Result<(), RequestError> {
        let latest = log.latest(&edit.key);
        let before = latest.map_or(committed, Entry::to_row);
        let expires_at = before.as_ref().and_then(|row| row.expires_at);
        let old = before.map(|row| row.value);
        let stored = latest.map_or_else(|| old.clone(), |entry| entry.row.stored.clone());
        let effect = self.evaluate(&edit, old.as_ref())?;
        let changes = effect != Effect::Unchanged;
        // As in PostgreSQL, a committed row that did not match is free to change.
        if !changes && latest.is_none_or(|entry| entry.is_exact) {
            return Ok(());
        }
        let is_insert = matches!(edit.action.if_present, IfPresent::Fail | IfPresent::Skip);
        let is_old_exact = latest.is_some_and(|entry| entry.is_exact)
            || matches!(edit.guard, Guard::Value(_))
            || (changes && is_insert);
        if changes && self.reveals_rows && !is_old_exact {
            overlay.reads().record(&log.table, &edit.key, stored.as_ref()).map_err(rejection)?;
        }
        if edit.guard == Guard::None {
            edit.guard = Guard::Changes(changes);
        }
        let value = match effect {
            Effect::Unchanged => old.clone(),
            Effect::Put(value) => Some(value),
            Effect::Delete => None,
        };
        let row_bytes = old.iter().chain(&value).map(Bytes::len).max().unwrap_or_default();
        let bytes = edit.bytes().max(edit.key.len() + row_bytes);
        let mut total = log.size().plus(Size { steps: 1, bytes });
        let unique_values = self.unique_values(value.as_ref());
        let kept = self.unique_values(old.as_ref());
        for &gained in unique_values.iter().filter(|it| !kept.contains(it)) {
            self.gained.push(gained);
            total = total.plus(CLAIM_SIZE);
            total.bytes += 2 * edit.key.len();
        }
        let entry = Entry {
            stamp: self.stamp,
            expires_at: if let Expiry::At(time) = edit.action.expiry {
                Some(time)
            } else {
                expires_at
            },
            is_exact: is_old_exact || value.is_none(),
            row: BufferedRow { value, stored, revision: edit.action.revision },
            edit,
            unique_values,
            total,
            previous: None,
        };
        log.push(entry, overlay);
        Ok(())
    }

    /// Returns the effect of an edit, and adds its report.
    fn evaluate(&mut self, edit: &Edit, old: Option<&Bytes>) -> Result<Effect, RequestError> {
        let index = self.index;
        self.index += 1;
        if matches!(&edit.guard, Guard::Value(expected) if expected.as_ref() != old) {
            return Err(RequestError::GuardFailed { index: index as usize });
        }
        if let Some(action) = self.last_action.advance(edit) {
            self.editor = Editor::new(action)?;
        }
        let effect = self.editor.edit(self.codec.as_mut(), edit, old.map(Bytes::as_ref))?;
        let changed = match (&effect, edit.action.report) {
            (Effect::Unchanged, _) | (_, Report::Nothing) => return Ok(effect),
            (_, Report::Position) => Changed { index, key: Bytes::new(), row: Bytes::new() },
            (Effect::Put(row), _) => Changed { index, key: edit.key.clone(), row: row.clone() },
            _ => Changed { index, key: edit.key.clone(), row: old.cloned().unwrap_or_default() },
        };
        self.returned_bytes += changed.bytes();
        check_returned(self.returned_bytes, &edit.key)?;
        self.changed.push(changed);
        Ok(effect)
    }

    fn unique_values(&mut self, row: Option<&Bytes>) -> Vec<UniqueValue> {
        let codec = self.codec.as_mut().filter(|codec| codec.schema().has_uniques());
        codec.zip(row).map(|(codec, row)| codec.unique_values(row)).unwrap_or_default()
    }
}
