//! Evaluates the edits of a statement on its locked rows.

use breccia_node::LockOptions;
use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_schema::UniqueValue;
use breccia_shard::edits::{Editor, Effect, LastAction, check_returned, has_guarded_value};
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Changed, Edit, IfAbsent, Report};
use breccia_types::kv::{Expiry, Row};
use breccia_types::{RequestError, TableId};
use bytes::Bytes;

use super::Size;
use super::log::{Entry, Log};
use super::watch::Watch;

/// What the commit adds for each unique value that a row gains, besides two copies of its key.
const CLAIM_SIZE: Size = Size { steps: 2, bytes: 80 };

/// The evaluation of one statement.
pub(super) struct Trial {
    /// `None` for an untyped table.
    pub(super) codec: Option<RowCodec>,
    pub(super) options: LockOptions,
    pub(super) changed: Vec<Changed>,
    /// The unique values that rows did not have before.
    pub(super) gained: Vec<UniqueValue>,
    /// The unique values that rows have no longer.
    pub(super) lost: Vec<UniqueValue>,
    /// The rows that were updated to other unique values.
    pub(super) rekeyed: Vec<Bytes>,
    pub(super) watch: Option<Watch>,
    index: u32,
    last_action: LastAction,
    editor: Editor,
    returned_bytes: usize,
}

impl Trial {
    pub(super) fn new(table: TableId, codec: Option<RowCodec>, options: LockOptions) -> Self {
        Self {
            watch: codec.as_ref().and_then(|codec| Watch::new(table, codec, options.stamp)),
            codec,
            options,
            changed: Vec::new(),
            gained: Vec::new(),
            lost: Vec::new(),
            rekeyed: Vec::new(),
            index: 0,
            last_action: LastAction::default(),
            editor: Editor::default(),
            returned_bytes: 0,
        }
    }

    /// Whether an edit inserts, would change this row, or would fail on it.
    pub(super) fn may_change(&mut self, edit: &Edit, row: Option<&Row>) -> bool {
        edit.action.if_absent == IfAbsent::Insert
            || !matches!(self.effect(edit, row.map(|row| &row.value)), Ok(Effect::Unchanged))
    }

    /// Adds an edit to the log, if it changes its row. `committed` is used only if the log does not
    /// have the row yet.
    pub(super) fn edit(
        &mut self,
        edit: Edit,
        committed: Option<Row>,
        log: &mut Log,
        overlay: &mut Overlay,
    ) -> Result<(), RequestError> {
        let latest = log.latest(&edit.key);
        let before = latest.map_or_else(|| committed.clone(), Entry::to_row);
        let stored = latest.map_or(committed, |entry| entry.stored.clone());
        let expires_at = before.as_ref().and_then(|row| row.expires_at);
        let old = before.map(|row| row.value);
        let expiry = match latest.filter(|_| old.is_some()) {
            Some(entry) if edit.action.expiry == Expiry::Never => entry.expiry,
            _ => edit.action.expiry,
        };
        let was_deleted = latest.is_some_and(|entry| entry.was_deleted);
        let effect = self.evaluate(&edit, old.as_ref())?;
        let value = match effect {
            Effect::Unchanged => return Ok(()),
            Effect::Put(value) => Some(value),
            Effect::Delete => None,
        };
        if let Some(watch) = &mut self.watch {
            watch.note(&edit, old.as_ref(), value.as_ref())?;
        }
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
        self.lost.extend(kept.iter().filter(|it| !unique_values.contains(it)));
        if old.is_some() && value.is_some() && kept != unique_values {
            self.rekeyed.push(edit.key.clone());
        }
        let entry = Entry {
            stamp: self.options.stamp,
            expires_at: if let Expiry::At(time) = edit.action.expiry {
                Some(time)
            } else {
                expires_at
            },
            stored,
            expiry,
            was_deleted: was_deleted || value.is_none(),
            row: BufferedRow { value, revision: edit.action.revision },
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
        let effect = self.effect(edit, old)?;
        let index = self.index;
        self.index += 1;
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

    fn effect(&mut self, edit: &Edit, old: Option<&Bytes>) -> Result<Effect, RequestError> {
        if !has_guarded_value(self.codec.as_mut(), edit, old) {
            return Err(RequestError::GuardFailed { index: self.index as usize });
        }
        if let Some(action) = self.last_action.advance(edit) {
            self.editor = Editor::new(action)?;
        }
        Ok(self.editor.edit(self.codec.as_mut(), edit, old.map(Bytes::as_ref))?)
    }

    fn unique_values(&mut self, row: Option<&Bytes>) -> Vec<UniqueValue> {
        let codec = self.codec.as_mut().filter(|codec| codec.schema().has_uniques());
        codec.zip(row).map(|(codec, row)| codec.unique_values(row)).unwrap_or_default()
    }
}
