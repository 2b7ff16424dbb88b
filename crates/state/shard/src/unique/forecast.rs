//! Predicts the unique values that a transaction will give its rows. The shards verify the
//! prediction, so a wrong one only costs another attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_schema::limits::COMMAND_COST_MAX;
use breccia_schema::{Error, Schema, SqlState};
use breccia_types::TableId;
use breccia_types::edit::{Action, Guard, IfAbsent, IfPresent};
use breccia_types::kv::KvWrite;
use breccia_types::transaction::Step;
use bytes::Bytes;

use super::{Claim, EntryId, UniqueTable};
use crate::edits::{Editor, Effect, LastAction};
use crate::schema_rules::SchemaRule;
use crate::transactions::PlacedStep;
use crate::typed::{Checked, RowCodec};

/// The cost of each byte of a computed row, which the forecast holds in memory.
const KEPT_BYTE_COST: usize = 16;

/// The rows of one table that may gain unique values in a transaction.
#[derive(Debug)]
pub struct Forecast {
    /// The table.
    pub table: UniqueTable,
    codec: RowCodec,
    /// The value that each row is assumed to have before the transaction.
    before: BTreeMap<Bytes, Option<Bytes>>,
    /// The writes to those rows, in order.
    steps: Vec<Step>,
    /// The rows whose result depends on a stored value that their steps do not show.
    pub unread: Vec<Bytes>,
}

impl Forecast {
    /// Returns a forecast for each table in which the steps may set a unique column.
    #[must_use]
    pub fn all<'r>(
        rule_of: impl Fn(TableId) -> Option<&'r SchemaRule>,
        steps: &[PlacedStep],
    ) -> BTreeMap<TableId, Self> {
        let mut all: BTreeMap<TableId, Self> = BTreeMap::new();
        let mut last_action = LastAction::default();
        let mut last_table = None;
        let mut action_sets = false;
        for PlacedStep { step, .. } in steps {
            let Some((table, key)) = step.table().zip(step.key()) else { continue };
            let rule = rule_of(table.id).filter(|rule| rule.schema.has_uniques());
            let Some(rule) = rule else { continue };
            let sets = if let Step::Edit(edit) = step {
                let is_other_table = last_table.replace(table) != Some(table);
                if last_action.advance(edit).is_some() || is_other_table {
                    action_sets = may_set(&edit.action, &rule.schema);
                }
                action_sets
            } else {
                stored_by(step).is_some()
            };
            if sets {
                let new = || Self::new(UniqueTable::new(table.id, rule));
                all.entry(table.id).or_insert_with(new).before.insert(key.clone(), None);
            }
        }
        let mut seen = BTreeSet::new();
        for PlacedStep { step, .. } in steps {
            if let Some((table, key)) = step.table().zip(step.key())
                && let Some(forecast) = all.get_mut(&table.id)
                && forecast.before.contains_key(key)
            {
                let step = forecast.packed(step.clone());
                if seen.insert((table.id, key)) {
                    forecast.assume(key, &step);
                }
                forecast.steps.push(step);
            }
        }
        all
    }

    fn new(table: UniqueTable) -> Self {
        let codec = RowCodec::new(Arc::clone(&table.schema));
        Self { table, codec, before: BTreeMap::new(), steps: Vec::new(), unread: Vec::new() }
    }

    /// Gives the stored form to the values that a client has sent.
    fn packed(&mut self, mut step: Step) -> Step {
        let values = match &mut step {
            Step::Check { expected, .. } => [expected.as_mut(), None],
            Step::Write(KvWrite::Put { value, .. }) => [Some(value), None],
            Step::Write(KvWrite::CompareAndSet { expected, new, .. }) => {
                [expected.as_mut(), new.as_mut()]
            }
            _ => [None, None],
        };
        for value in values.into_iter().flatten() {
            *value = self.codec.pack_sent(value);
        }
        step
    }

    /// Assumes that the first step of a row succeeds. A put claims all its values.
    fn assume(&mut self, key: &Bytes, first: &Step) {
        let expected = match first {
            Step::Check { expected, .. } | Step::Write(KvWrite::CompareAndSet { expected, .. }) => {
                expected
            }
            Step::Edit(edit) => match &edit.guard {
                Guard::Value(expected) => expected,
                _ if edit.action.if_present == IfPresent::Fail => return,
                _ => return self.unread.push(key.clone()),
            },
            _ => return,
        };
        self.before.insert(key.clone(), expected.clone());
    }

    /// Returns about the number of bytes that [`Forecast::claims`] parses, apart from unread rows.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let of_action = |it: &Step| if let Step::Edit(edit) = it { edit.action.bytes() } else { 0 };
        self.steps.iter().map(|step| step.bytes() + of_action(step)).sum()
    }

    /// Returns the claims in the order of their rows' first steps. `stored` has the value of each
    /// unread row. A step that fails is skipped, because its shard will report that.
    ///
    /// # Errors
    /// SQLSTATE 54000 if the programs need too much work.
    pub fn claims(self, stored: Vec<Option<Bytes>>) -> Checked<Vec<Claim>> {
        let Self { table, mut codec, mut before, steps, unread } = self;
        before.extend(unread.into_iter().zip(stored));
        let mut after = simulate(&mut codec, &steps, before.clone())?;
        let mut claims = Vec::with_capacity(after.len());
        for key in steps.iter().filter_map(Step::key) {
            let Some(new) = after.remove(key).flatten() else { continue };
            let old = before.remove(key).flatten();
            for value in codec.gained_values(old.as_deref(), &new) {
                let entry = EntryId { table: table.rows.table.id, value };
                claims.push(Claim { entry, key: key.clone() });
            }
        }
        Ok(claims)
    }
}

fn may_set(action: &Action, schema: &Schema) -> bool {
    let sets = match action.if_present {
        _ if action.if_absent == IfAbsent::Insert => true,
        IfPresent::Replace => true,
        IfPresent::Update => Editor::new(action).is_ok_and(|it| it.assigns_unique(schema)),
        _ => false,
    };
    sets && action.revision == Some(schema.revision)
}

fn simulate(
    codec: &mut RowCodec,
    steps: &[Step],
    mut rows: BTreeMap<Bytes, Option<Bytes>>,
) -> Checked<BTreeMap<Bytes, Option<Bytes>>> {
    let mut last_action = LastAction::default();
    let mut editor = Editor::default();
    let mut cost = 0;
    for step in steps {
        let Some(row) = step.key().and_then(|key| rows.get_mut(key)) else { continue };
        match step {
            Step::Write(_) => *row = stored_by(step).cloned(),
            // Unlike the editor, this does not verify the whole row.
            Step::Edit(edit) if row.is_none() => {
                *row = (edit.action.if_absent == IfAbsent::Insert).then(|| edit.row.clone());
            }
            Step::Edit(edit) => {
                if let Some(action) = last_action.advance(edit) {
                    editor = Editor::new(action)?;
                }
                match editor.edit(Some(&mut *codec), edit, row.as_deref()) {
                    Ok(Effect::Put(new)) => *row = Some(new),
                    Ok(Effect::Delete) => *row = None,
                    Ok(Effect::Unchanged) | Err(_) => {}
                }
                cost += codec.take_cost() + row.as_ref().map_or(0, Bytes::len) * KEPT_BYTE_COST;
                if cost > COMMAND_COST_MAX {
                    let message = "the write needs too much work; change fewer rows at a time";
                    let error = Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message);
                    return Err(codec.violation(&error, &edit.key));
                }
            }
            _ => {}
        }
    }
    Ok(rows)
}

const fn stored_by(step: &Step) -> Option<&Bytes> {
    match step {
        Step::Write(
            KvWrite::Put { value, .. } | KvWrite::CompareAndSet { new: Some(value), .. },
        ) => Some(value),
        _ => None,
    }
}
