//! Plans an `insert` whose `on conflict` applies to unique constraints.
//!
//! The conflicting row can be in any shard, so this node finds it. If another write takes a value
//! before the commit, the commit fails like a guard, and the statement is planned again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use breccia_postgres_dialect::write::{Conflict, Insert, Operation};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_schema::UniqueValue;
use breccia_types::Violation;
use breccia_types::edit::Edit;
use breccia_types::kv::Row;
use bytes::Bytes;

use super::Execution;
use super::edits::EditList;
use super::guarded::{Guarded, Match};
use super::insert::{BATCH_ROWS, check_moves, conflict_error, duplicate_key, proposed_row};
use crate::errors::definite;

/// The rows that had some unique values before the statement.
type Holders = HashMap<UniqueValue, Row>;

/// A proposed row's relation to the rows that existed before the statement.
struct Candidate {
    /// The proposed row's values of the arbiters.
    values: Vec<UniqueValue>,
    is_key_taken: bool,
    /// A row with which the proposed one conflicts.
    rival: Option<Row>,
    /// The change to `rival`, unless the statement skips it.
    update: Option<Update>,
}

struct Update {
    assigned: Vec<Value>,
    /// The updated row's values of the arbiters.
    values: Vec<UniqueValue>,
}

/// The rows that the statement has inserted or updated so far.
#[derive(Default)]
struct Claims {
    keys: HashSet<Bytes>,
    values: HashSet<UniqueValue>,
}

impl Execution<'_> {
    pub(super) async fn arbitrate(
        &self,
        insert: &Arc<Insert>,
        proposed: &[Edit],
    ) -> Result<EditList> {
        let mut guarded = Guarded::start(self).await?;
        let mut claims = Claims::default();
        for batch in proposed.chunks(BATCH_ROWS) {
            let mut candidates = self.candidates(insert, batch).await?;
            self.find_rivals(&mut candidates).await?;
            let candidates = self.with_updates(insert, batch, candidates).await?;
            let holders = self.holders(assigned_values(&candidates)).await?;
            let mut matches = Vec::new();
            let decided = batch.iter().zip(candidates).try_for_each(|(edit, candidate)| {
                let decision = claims.decide(insert, edit, candidate, &holders);
                decision
                    .map(|found| matches.extend(found))
                    .map_err(|error| insert.layout.in_row(error, &edit.key))
            });
            // The errors of earlier rows take precedence.
            guarded.add(matches).await?;
            check_moves(&guarded, proposed)?;
            decided?;
        }
        Ok(guarded.finish())
    }

    /// The ids of the unique constraints that `on conflict` names.
    pub(super) fn arbiters(&self) -> &[u32] {
        match &self.write.operation {
            Operation::Insert(insert) => &insert.arbiters.uniques,
            Operation::Modify(_) | Operation::Merge(_) => &[],
        }
    }

    /// Whether another write may have taken a value of an arbiter since the planning. Its row can
    /// show up in another constraint first, so the statement's first duplicate is never final.
    pub(super) fn has_lost_race(&self, violation: &Violation, had_duplicate: bool) -> bool {
        let is_tentative = !had_duplicate && !self.arbiters().is_empty();
        let uniques = self.write.table.schema.iter().flat_map(|schema| &schema.uniques);
        uniques
            .filter(|it| is_tentative || self.arbiters().contains(&it.id))
            .any(|it| violation.constraint.as_ref() == Some(&it.name))
    }

    /// Compares each proposed row with the one that has its key.
    async fn candidates(&self, insert: &Arc<Insert>, batch: &[Edit]) -> Result<Vec<Candidate>> {
        let keys = Vec::from_iter(batch.iter().map(|edit| edit.key.clone()));
        let stored = self.stored_rows(&keys).await?;
        let proposed = Vec::from_iter(batch.iter().map(proposed_row));
        let insert = Arc::clone(insert);
        let mut decoder = self.decoder();
        self.compute(move |_, _| {
            let mut candidates = Vec::with_capacity(proposed.len());
            for (new, mut rival) in proposed.iter().zip(stored) {
                let values = arbiter_values(&insert, &decoder.row(&new.key, &new.value)?)?;
                let is_key_taken = rival.is_some();
                if let Some(old) = &rival
                    && !insert.arbiters.has_key
                {
                    let held = arbiter_values(&insert, &decoder.row(&old.key, &old.value)?)?;
                    if !held.iter().any(|value| values.contains(value)) {
                        rival = None;
                    }
                }
                candidates.push(Candidate { values, is_key_taken, rival, update: None });
            }
            Ok(candidates)
        })
        .await
    }

    async fn find_rivals(&self, candidates: &mut [Candidate]) -> Result<()> {
        let open = Vec::from_iter(candidates.iter_mut().filter(|it| it.rival.is_none()));
        let values = Vec::from_iter(open.iter().flat_map(|it| &it.values).copied());
        let holders = self.holders(values).await?;
        for candidate in open {
            candidate.rival = candidate.values.iter().find_map(|it| holders.get(it)).cloned();
        }
        Ok(())
    }

    async fn holders(&self, mut values: Vec<UniqueValue>) -> Result<Holders> {
        if values.is_empty() {
            return Ok(Holders::new());
        }
        values.sort_unstable();
        values.dedup();
        let rows = match self.request.transaction {
            Some(transaction) => transaction.holders(&self.table, &values).await,
            None => self.statements.node.transactions().holders(&self.table, &values).await,
        };
        let pairs = values.into_iter().zip(rows.map_err(definite)?);
        Ok(pairs.filter_map(|(value, row)| Some((value, row?))).collect())
    }

    async fn with_updates(
        &self,
        insert: &Arc<Insert>,
        batch: &[Edit],
        mut candidates: Vec<Candidate>,
    ) -> Result<Vec<Candidate>> {
        let Conflict::Update(upsert) = &insert.conflict else { return Ok(candidates) };
        let rivals = Vec::from_iter(candidates.iter().map(|it| it.rival.clone()));
        // The lookup withholds the value of a row that the user may not read.
        if rivals.iter().flatten().any(|row| row.value.is_empty()) {
            let message = "permission denied for the row that ON CONFLICT would update";
            return Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        let mut updates = self.updates(upsert, batch, &rivals).await?.into_iter();
        let insert = Arc::clone(insert);
        let mut decoder = self.decoder();
        self.compute(move |_, _| {
            let Conflict::Update(upsert) = &insert.conflict else { return Ok(candidates) };
            for candidate in &mut candidates {
                let Some(old) = &candidate.rival else { continue };
                let Some(assigned) = updates.next().flatten() else { continue };
                let mut row = decoder.row(&old.key, &old.value)?;
                let outcome = upsert.change.assign_values(
                    &insert.layout,
                    &mut row,
                    &mut assigned.iter().cloned(),
                );
                // A bad value fails again when the update is applied, which it may never be.
                let outcome = outcome.and_then(|()| insert.layout.generate(&mut row));
                let values =
                    outcome.and_then(|()| arbiter_values(&insert, &row)).unwrap_or_default();
                candidate.update = Some(Update { assigned, values });
            }
            Ok(candidates)
        })
        .await
    }
}

impl Claims {
    /// Returns what the statement does with its next proposed row.
    fn decide(
        &mut self,
        insert: &Insert,
        edit: &Edit,
        candidate: Candidate,
        holders: &Holders,
    ) -> Result<Option<Match>> {
        let Candidate { values, is_key_taken, rival, update } = candidate;
        let repeats_key = self.keys.contains(&edit.key);
        if (repeats_key && insert.arbiters.has_key)
            || values.iter().any(|it| self.values.contains(it))
        {
            return conflict_error(insert, edit, true, true).map_or(Ok(None), Err);
        }
        // If the rival has been updated without claiming the value, it has given that value up.
        if let Some(rival) = rival.filter(|row| !self.keys.contains(&row.key)) {
            let Some(Update { assigned, values }) = update else { return Ok(None) };
            self.keys.insert(rival.key.clone());
            // The commit would take such a duplicate for a lost race, again and again.
            for value in values {
                let is_held = holders.get(&value).is_some_and(|row| !self.keys.contains(&row.key));
                if is_held || !self.values.insert(value) {
                    return Err(insert.layout.schema.duplicate_value(value));
                }
            }
            return Ok(Some(Match::of(rival, assigned)));
        }
        if is_key_taken || repeats_key {
            return Err(duplicate_key(insert, edit));
        }
        self.keys.insert(edit.key.clone());
        self.values.extend(values);
        Ok(Some(Match::inserted(proposed_row(edit))))
    }
}

/// Returns the values of the arbiters that updates give to rows that had others.
fn assigned_values(candidates: &[Candidate]) -> Vec<UniqueValue> {
    let changes = candidates
        .iter()
        .filter_map(|it| it.update.as_ref().filter(|update| update.values != it.values));
    changes.flat_map(|update| &update.values).copied().collect()
}

fn arbiter_values(insert: &Insert, row: &[Value]) -> Result<Vec<UniqueValue>> {
    let schema = &insert.layout.schema;
    let arbiters = schema.uniques.iter().filter(|it| insert.arbiters.uniques.contains(&it.id));
    arbiters.filter_map(|unique| unique.value_of(schema, row).transpose()).collect()
}
