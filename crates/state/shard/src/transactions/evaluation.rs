//! Turns the edits of a command into plain writes, and checks all its writes against their schemas.
//! Nothing is stored here, so a failure leaves neither rows nor locks behind.

mod unique;

use std::collections::HashMap;

use breccia_store::{StoreError, StoredRow, Transaction};
use breccia_types::condition::RowTag;
use breccia_types::edit::{Changed, Edit, Guard, IfPresent, Report};
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::table::RowKind;
use breccia_types::transaction::Step;
use breccia_types::{TableId, Violation};
use bytes::Bytes;

use self::unique::Values;
use super::{PlacedStep, Reply};
use crate::edits::{Editor, Effect, LastAction, check_returned, has_guarded_value};
use crate::kv::condition::tag_of;
use crate::typed::{Checked, Enforcer};
use crate::unique::UNCLAIMED;

/// Each run of an action counts as this fraction of its size. Otherwise, a long list of arguments
/// that is searched for each row could stall the shard.
const ACTION_COST_DIVISOR: usize = 16;

/// Replaces each edit with its write, or with a check that locks a row which stays unchanged.
/// Returns the reports, or the reply with which the shard declines the steps.
pub(super) fn evaluate(
    transaction: &Transaction<'_>,
    typed: &mut Enforcer,
    steps: &mut [PlacedStep],
) -> Result<Result<Vec<Changed>, Reply>, StoreError> {
    evaluate_over(transaction, typed, steps, Rows::default())
}

/// Like [`evaluate`], for steps that see some rows in place of the stored ones.
pub(super) fn evaluate_over(
    transaction: &Transaction<'_>,
    typed: &mut Enforcer,
    steps: &mut [PlacedStep],
    Rows(edited): Rows,
) -> Result<Result<Vec<Changed>, Reply>, StoreError> {
    let commands = steps.len();
    let mut evaluation = Evaluation { edited, ..Evaluation::default() };
    evaluation.rows_are_distinct = commands == 1;
    for placed in steps {
        let index = placed.index;
        let reply = match evaluation.step(transaction, typed, placed) {
            Ok(()) if evaluation.bytes <= TRANSACTION_BYTES_MAX => continue,
            Ok(()) => Reply::TooLarge { commands, bytes: evaluation.bytes },
            Err(Stop::Violation(violation)) => Reply::Violated { index, violation },
            Err(Stop::Guard) => Reply::RowChanged { index },
            Err(Stop::Revision(table)) => Reply::SchemaChanged { table },
            Err(Stop::Store(error)) => return Err(error),
        };
        return Ok(Err(reply));
    }
    if evaluation.unique.values().any(Values::lacks_claim) {
        return Ok(Err(Reply::RowChanged { index: UNCLAIMED }));
    }
    Ok(Ok(evaluation.changed))
}

/// Rows that a transaction has written, with `None` for a deleted one.
#[derive(Default)]
pub(super) struct Rows(HashMap<RowId, Option<StoredRow>>);

impl Rows {
    pub(super) fn insert(&mut self, table: TableId, key: Bytes, row: Option<StoredRow>) {
        self.0.insert(RowId { table, key }, row);
    }
}

#[derive(Default)]
struct Evaluation {
    /// Whether no step can see the row of another.
    rows_are_distinct: bool,
    last_action: LastAction,
    editor: Editor,
    /// The rows as earlier edits have left them.
    edited: HashMap<RowId, Option<StoredRow>>,
    /// The rows whose unique values may have changed.
    unique: HashMap<RowId, Values>,
    changed: Vec<Changed>,
    /// The size of the rows that were parsed or written, which the coordinator cannot know.
    bytes: usize,
    returned_bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct RowId {
    table: TableId,
    key: Bytes,
}

/// The reason why a step cannot be applied.
enum Stop {
    Violation(Box<Violation>),
    Guard,
    Revision(TableId),
    Store(StoreError),
}

impl From<Box<Violation>> for Stop {
    fn from(violation: Box<Violation>) -> Self {
        Self::Violation(violation)
    }
}

impl Evaluation {
    fn step(
        &mut self,
        transaction: &Transaction<'_>,
        typed: &mut Enforcer,
        placed: &mut PlacedStep,
    ) -> Result<(), Stop> {
        match &mut placed.step {
            Step::Edit(edit) => placed.step = self.edit(transaction, typed, placed.index, edit)?,
            // Writes to untyped tables do not count, because older replicas have no such limit.
            Step::Write(write) if write.table().is_some_and(|it| typed.codec(it.id).is_some()) => {
                typed.admit_write(write)?;
                self.track_write(transaction, typed, write)?;
                self.bytes += write.bytes();
            }
            _ => {}
        }
        Ok(())
    }

    fn edit(
        &mut self,
        transaction: &Transaction<'_>,
        typed: &mut Enforcer,
        index: u32,
        edit: &Edit,
    ) -> Result<Step, Stop> {
        let table = edit.table;
        let mut codec = typed.codec(table.id);
        if codec.as_ref().map(|codec| codec.schema().revision) != edit.action.revision {
            return Err(Stop::Revision(table.id));
        }
        if let Some(action) = self.last_action.advance(edit) {
            self.editor = Editor::new(action)?;
        }
        let id = RowId { table: table.id, key: edit.key.clone() };
        let stored = match self.edited.get(&id) {
            Some(edited) => edited.clone(),
            None => transaction.get(table, &edit.key).map_err(Stop::Store)?,
        };
        let expiry = expiry_of(edit, stored.as_ref());
        let old = stored.map(|row| row.value);
        if !has_guarded_value(codec.as_deref_mut(), edit, old.as_ref()) {
            return Err(Stop::Guard);
        }
        if edit.guard == Guard::Exists {
            return old
                .map(|_| Step::Check { table, key: id.key, expected: None })
                .ok_or(Stop::Guard);
        } else if let Guard::Tag(tag) = edit.guard
            && edit.action.if_present != IfPresent::Skip
        {
            check_tag(transaction, edit, tag)?;
        } else if matches!(edit.guard, Guard::Holds(_) | Guard::Lacks(_) | Guard::Tag(_)) {
            self.guard_unique(transaction, typed, edit, old.as_deref())?;
            return Ok(Step::Check { table, key: id.key, expected: None });
        }
        let has_uniques = codec.as_ref().is_some_and(|codec| codec.schema().has_uniques());
        let effect = self.editor.edit(codec, edit, old.as_deref())?;
        typed.charge(table.id, &edit.key)?;
        let changes = effect != Effect::Unchanged;
        if matches!(edit.guard, Guard::Changes(expected) if expected != changes) {
            return Err(Stop::Guard);
        }
        self.bytes += cost(edit, old.as_ref(), &effect);
        let key = id.key;
        let new = match effect {
            Effect::Unchanged => return Ok(Step::Check { table, key, expected: None }),
            Effect::Put(value) => Some(value),
            Effect::Delete => None,
        };
        if has_uniques {
            self.track_edit(typed, edit, old.as_deref(), new.as_deref());
        }
        self.report(typed, index, edit, old, new.as_ref())?;
        if !self.rows_are_distinct {
            let id = RowId { table: table.id, key: key.clone() };
            let expires_at = transaction.resolve(expiry);
            self.edited.insert(id, new.clone().map(|value| StoredRow { value, expires_at }));
        }
        Ok(Step::Write(match new {
            Some(value) => KvWrite::Put { table, key, value, expiry, version: None },
            None => KvWrite::Delete { table, key, expiry, version: None },
        }))
    }

    fn report(
        &mut self,
        typed: &mut Enforcer,
        index: u32,
        edit: &Edit,
        old: Option<Bytes>,
        new: Option<&Bytes>,
    ) -> Checked<()> {
        let changed = match edit.action.report {
            Report::Nothing => return Ok(()),
            Report::Position => Changed { index, key: Bytes::new(), row: Bytes::new() },
            Report::Row => {
                let mut row = new.cloned().or(old).unwrap_or_default();
                if new.is_none()
                    && let Some(codec) = typed.codec(edit.table.id)
                    && let Some(rewritten) = codec.rewrite(&edit.key, &row)?
                {
                    row = rewritten.into();
                }
                Changed { index, key: edit.key.clone(), row }
            }
        };
        self.returned_bytes += changed.bytes();
        self.changed.push(changed);
        check_returned(self.returned_bytes, &edit.key)
    }
}

fn check_tag(transaction: &Transaction<'_>, edit: &Edit, tag: RowTag) -> Result<(), Stop> {
    let stored = transaction.get_with_version(edit.table, &edit.key).map_err(Stop::Store)?;
    let found = stored.and_then(|row| tag_of(edit.table.kind, &row));
    if found == Some(tag) { Ok(()) } else { Err(Stop::Guard) }
}

/// Returns the expiry of an edited row. Only the rows of plain tables have one of their own.
fn expiry_of(edit: &Edit, old: Option<&StoredRow>) -> Expiry {
    let keeps = edit.action.expiry == Expiry::Never && edit.table.kind == RowKind::Plain;
    old.and_then(|row| row.expires_at).filter(|_| keeps).map_or(edit.action.expiry, Expiry::At)
}

/// Returns what an edit counts toward [`TRANSACTION_BYTES_MAX`].
fn cost(edit: &Edit, old: Option<&Bytes>, effect: &Effect) -> usize {
    let parsed = old.filter(|_| !edit.action.programs.is_empty()).map_or(0, Bytes::len);
    let written = if let Effect::Put(value) = effect { value.len() } else { 0 };
    edit.key.len() + parsed.max(written) + edit.action.bytes() / ACTION_COST_DIVISOR
}
