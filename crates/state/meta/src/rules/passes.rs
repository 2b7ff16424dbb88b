//! [Passes](breccia_shard::passes) in the catalog, and the phases of schema changes.
//!
//! One command changes a table's schema and starts or ends the phase that goes with it, so a schema
//! with a change in progress always has a pass that completes it.

use std::fmt;

use breccia_schema::{Change, Rewrite, Schema};
use breccia_types::limits::REQUEST_ID_REMEMBERED;
use breccia_types::{Table, TableId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::typed::table_or_copy;
use super::{RulesRecord, set_schema};
use crate::records::Records;
use crate::{MetaError, MetaRefusal, MetaReply, base64_text, refused};
use breccia_shard::passes::{Definition, PassEnd, PassKind, PassRule, PhaseId, Work};

/// The most passes that can run in a cluster. Replicas must agree on this limit and the next two.
const RUNNING_MAX: usize = 32;
/// The number of ended passes that are kept, apart from edits whose request ids are remembered.
const ENDED_KEPT: usize = 64;
/// The most passes that can be recorded.
const RECORDS_MAX: usize = 2_048;

/// The id of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PassId(pub u64);

/// The request that has started a pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassOrigin {
    /// The id of the pass, which is derived from the request id if there is one.
    pub id: PassId,
    /// A digest of the statement, if the request has an id.
    pub statement: Option<u64>,
    /// The caller's name.
    pub user: String,
    /// The name of the table.
    pub name: String,
    /// The table.
    pub table: TableId,
}

/// A pass that is running or has recently ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassRecord {
    /// The request that started the pass.
    pub origin: PassOrigin,
    /// When the pass started.
    pub started_at: Timestamp,
    /// When the pass last started or ended a phase.
    pub changed_at: Timestamp,
    /// The current or last phase, or 0 if the pass needed none.
    pub phase: PhaseId,
    /// The kind of that phase.
    pub kind: PassKind,
    /// Why the pass is being stopped, if it is.
    pub stop: Option<PassEnd>,
    /// The result, once no shard can change another row.
    pub result: Option<PassResult>,
}

/// The result of a phase in all shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassResult {
    /// How the phase has ended.
    pub end: PassEnd,
    /// The number of rows visited.
    pub rows_read: u64,
    /// The number of rows updated, deleted or rewritten.
    pub rows_changed: u64,
}

/// A step in the life of a pass. Repeating a step has no effect.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PassStep {
    /// Starts a non-atomic update or deletion.
    Edit {
        /// The request.
        origin: PassOrigin,
        /// The encoded [`Definition`].
        #[serde(with = "base64_text")]
        definition: Bytes,
    },
    /// Starts a schema change.
    Alter {
        /// The request.
        origin: PassOrigin,
        /// The revision that the schema must have, or `None` for an untyped table.
        from: Option<u64>,
        /// The schema of the first phase.
        to: Box<Schema>,
    },
    /// Starts to rebuild the entries of a table's unique constraints, if they may be incomplete.
    Claim {
        /// The request.
        origin: PassOrigin,
    },
    /// Has the shards stop a pass, unless it is a rewrite that must be completed.
    Stop {
        /// The pass.
        id: PassId,
        /// The reason.
        end: PassEnd,
    },
    /// Ends a phase. A schema change is then continued, completed or abandoned.
    Finish {
        /// The phase.
        phase: PhaseId,
        /// Its result.
        result: PassResult,
    },
}

impl fmt::Display for PassId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Applies a step. A rejected step writes nothing.
pub(super) fn apply(
    records: &mut Records<'_, '_>,
    step: PassStep,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let mut rules = records.rules()?.unwrap_or_default();
    if let PassStep::Edit { origin, .. }
    | PassStep::Alter { origin, .. }
    | PassStep::Claim { origin } = &step
    {
        if rules.pass(origin.id).is_some() {
            return Ok(MetaReply::Done);
        }
        if rules.obstacle_to_pass(origin.table, now).is_some() {
            return Ok(refused(MetaRefusal::Superseded));
        }
    }
    match step {
        PassStep::Edit { origin, definition } => start_edit(records, origin, definition, now),
        PassStep::Alter { origin, from, mut to } => {
            if let Some(old) = records.schema_rule(origin.table)? {
                // The new column would get the values of a lost one that had its id.
                if to.advanced().last_column_id > old.schema.last_column_id
                    && rules.typed.may_have_lost_columns(origin.table)
                {
                    return Ok(refused(MetaRefusal::Superseded));
                }
                to = with_phases(&rules, origin.table, &old.schema, to);
            }
            let work = work_of(&to);
            let revision = Some(to.revision);
            let reply = set_schema(records, &origin.name, origin.table, from, Some(*to), now)?;
            let MetaReply::Table { table } = reply else { return Ok(reply) };
            start(records, origin, work.map(|work| Definition::new(&table, revision, work)), now)
        }
        PassStep::Claim { origin } => {
            let table = live_table(records, &origin)?.filter(|it| rules.typed.lacks_entries(it.id));
            let Some((table, rule)) = table.zip(records.schema_rule(origin.table)?) else {
                return Ok(refused(MetaRefusal::Superseded));
            };
            let definition = Definition::new(&table, Some(rule.schema.revision), Work::Claim);
            start(records, origin, Some(definition), now)
        }
        PassStep::Stop { id, end } => {
            let table = rules.pass(id).map(|pass| pass.origin.table);
            let rule = table.map(|table| records.schema_rule(table)).transpose()?.flatten();
            // The consumers of a feed need every row in its new form.
            let is_optional = rule.is_some_and(|rule| rule.schema.only_packs())
                && table.is_some_and(|table| rules.retention(table).is_none());
            if is_optional || rules.pass(id).is_some_and(|pass| pass.kind != PassKind::Rewrite) {
                rules.stop_pass(id, end, now);
            }
            records.put_rules(&rules);
            Ok(MetaReply::Done)
        }
        PassStep::Finish { phase, result } => {
            if let Some(pass) = rules.running_passes().find(|pass| pass.phase == phase) {
                let rule = rules.wanted.passes.get(&phase);
                let definition = rule.and_then(|it| Definition::decode(it.definition.clone()).ok());
                let is_claim = definition.is_some_and(|it| it.work == Work::Claim);
                finish(records, pass.clone(), result, is_claim, now)?;
            }
            Ok(MetaReply::Done)
        }
    }
}

/// Adds the phases that a change needs because of the state of its table.
fn with_phases(
    rules: &RulesRecord,
    table: TableId,
    old: &Schema,
    mut to: Box<Schema>,
) -> Box<Schema> {
    if rules.retention(table).is_some() {
        to.republish_rows(old);
    }
    // A rewrite cannot fail, so it would pass over rows that do not fit the old schema.
    if work_of(&to) != Some(Work::Rewrite) || !rules.typed.unverified.contains(&table) {
        return to;
    }
    let revision = to.revision;
    Box::new(Schema { revision, change: Some(Change::Check { target: to }), ..old.clone() })
}

fn start_edit(
    records: &mut Records<'_, '_>,
    origin: PassOrigin,
    definition: Bytes,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let definition = Definition::decode(definition)
        .map_err(|it| MetaError::Malformed { what: "a pass", reason: it.to_string() })?;
    if live_table(records, &origin)?.is_none() {
        return Ok(refused(MetaRefusal::UnknownTable));
    }
    if records.schema_rule(origin.table)?.map(|it| it.schema.revision) != definition.revision {
        return Ok(refused(MetaRefusal::Superseded));
    }
    start(records, origin, Some(definition), now)
}

fn start(
    records: &mut Records<'_, '_>,
    origin: PassOrigin,
    definition: Option<Definition>,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let mut rules = records.rules()?.unwrap_or_default();
    rules.start_pass(origin, definition.as_ref(), now);
    records.put_rules(&rules);
    Ok(MetaReply::Done)
}

fn finish(
    records: &mut Records<'_, '_>,
    mut pass: PassRecord,
    mut result: PassResult,
    is_claim: bool,
    now: Timestamp,
) -> Result<(), MetaError> {
    let stop = pass.stop.take();
    let rule = records.schema_rule(pass.origin.table)?;
    let packs = rule.is_some_and(|rule| rule.schema.rewrites().contains(&Rewrite::Pack));
    let mut next = None;
    if !pass.kind.is_edit() {
        if let Some(stop) = stop {
            result.end = stop;
        }
        if !is_claim {
            next = advance_schema(records, &pass.origin, &mut result.end, now)?;
        }
    }
    let mut rules = records.rules()?.unwrap_or_default();
    if is_claim && result.end == PassEnd::Done {
        // A recovery during the pass may have lost entries behind its cursors.
        let table = pass.origin.table;
        rules.typed.unclaimed.retain(|id, since| *id != table || *since >= pass.phase.0);
    } else if pass.kind == PassKind::Check && result.end == PassEnd::Done {
        rules.typed.unverified.remove(&pass.origin.table);
    } else if packs && result.end == PassEnd::Done {
        // A recovery during the pass may have brought back rows behind its cursors.
        let table = pass.origin.table;
        rules.typed.recovered.retain(|id, since| *id != table || *since >= pass.phase.0);
    }
    rules.wanted.passes.remove(&pass.phase);
    rules.revise(now);
    pass.changed_at = now;
    match next {
        Some(definition) => {
            pass.phase = rules.start_phase(&definition, now);
            pass.kind = definition.kind();
        }
        None => pass.result = Some(result),
    }
    // The ended passes stay in the order of their ends, in which they are forgotten.
    rules.passes.retain(|other| other.origin.id != pass.origin.id);
    rules.passes.push(pass);
    records.put_rules(&rules);
    Ok(())
}

/// Gives a table the schema that follows a phase, and returns the next phase if there is one.
/// Corrects `end` if the change cannot go on.
fn advance_schema(
    records: &mut Records<'_, '_>,
    origin: &PassOrigin,
    end: &mut PassEnd,
    now: Timestamp,
) -> Result<Option<Definition>, MetaError> {
    let rule = records.schema_rule(origin.table)?;
    let Some((table, rule)) = live_table(records, origin)?.zip(rule) else {
        *end = PassEnd::TableGone;
        return Ok(None);
    };
    let from = Some(rule.schema.revision);
    if *end == PassEnd::Done || (*end == PassEnd::Canceled && rule.schema.only_packs()) {
        let schema = rule.schema.advanced();
        let next = work_of(&schema).map(|it| Definition::new(&table, Some(schema.revision), it));
        let reply = set_schema(records, &table.name, table.id, from, Some(schema), now)?;
        if matches!(reply, MetaReply::Table { .. }) {
            return Ok(next);
        }
        *end = PassEnd::Interrupted;
    }
    if work_of(&rule.schema) == Some(Work::Rewrite) {
        return Ok(Some(Definition::new(&table, from, Work::Rewrite)));
    }
    set_schema(records, &table.name, table.id, from, rule.schema.abandoned(), now)?;
    Ok(None)
}

const fn work_of(schema: &Schema) -> Option<Work> {
    match schema.change {
        Some(Change::Convert | Change::Check { .. }) => Some(Work::Check),
        Some(Change::Rewrite(_)) => Some(Work::Rewrite),
        _ => None,
    }
}

fn live_table(records: &Records<'_, '_>, origin: &PassOrigin) -> Result<Option<Table>, MetaError> {
    table_or_copy(records, &origin.name, origin.table)
}

impl PassRecord {
    /// Whether the record keeps a retry from changing the rows again.
    fn is_remembered(&self, now: Timestamp) -> bool {
        self.kind.is_edit()
            && self.origin.statement.is_some()
            && now < self.changed_at.saturating_add(REQUEST_ID_REMEMBERED)
    }
}

impl RulesRecord {
    /// Returns a pass that is running or has recently ended.
    #[must_use]
    pub fn pass(&self, id: PassId) -> Option<&PassRecord> {
        self.passes.iter().find(|pass| pass.origin.id == id)
    }

    /// Returns the passes that have not ended.
    pub fn running_passes(&self) -> impl Iterator<Item = &PassRecord> {
        self.passes.iter().filter(|pass| pass.result.is_none())
    }

    /// Returns the last check of a table that lacks entries, if one has failed since they were lost.
    #[must_use]
    pub fn failed_claim(&self, table: TableId) -> Option<&PassRecord> {
        let since = *self.typed.unclaimed.get(&table)?;
        self.passes.iter().rfind(|pass| {
            pass.origin.table == table
                && pass.kind == PassKind::Check
                && pass.phase.0 > since
                && pass.result.as_ref().is_some_and(|result| result.end != PassEnd::Done)
        })
    }

    /// Returns the reason why a table cannot start a pass now, if there is one.
    #[must_use]
    pub fn obstacle_to_pass(&self, table: TableId, now: Timestamp) -> Option<String> {
        if let Some(other) = self.running_passes().find(|pass| pass.origin.table == table) {
            Some(format!("it is in use by pass {} ({})", other.origin.id, other.kind.name()))
        } else if self.migrations.drafts.contains_key(&table) {
            Some("an open transaction is altering it".to_owned())
        } else if self.running_passes().count() >= RUNNING_MAX {
            Some(format!("the cluster is already running {RUNNING_MAX} passes"))
        } else if self.passes.iter().filter(|pass| pass.is_remembered(now)).count() >= RECORDS_MAX {
            Some(format!("the cluster still remembers {RECORDS_MAX} non-atomic statements"))
        } else {
            None
        }
    }

    /// Stops all updates and deletions. A restore must not repeat the mistake that made it
    /// necessary, and after a recovery, a shard may have finished and forgotten the pass.
    pub(crate) fn interrupt_edits(&mut self, now: Timestamp) {
        let edits = self.running_passes().filter(|pass| pass.kind.is_edit());
        for id in edits.map(|pass| pass.origin.id).collect::<Vec<_>>() {
            self.stop_pass(id, PassEnd::Interrupted, now);
        }
    }

    /// Starts to rewrite the rows of a table whose schema has this revision.
    pub(super) fn start_rewrite(
        &mut self,
        origin: PassOrigin,
        table: &Table,
        revision: u64,
        now: Timestamp,
    ) {
        self.start_pass(origin, Some(&Definition::new(table, Some(revision), Work::Rewrite)), now);
    }

    /// Records a new pass. A schema change that needs no phase has ended already.
    fn start_pass(&mut self, origin: PassOrigin, definition: Option<&Definition>, now: Timestamp) {
        self.forget_passes(now);
        let phase = definition.map_or(PhaseId(0), |it| self.start_phase(it, now));
        let done = PassResult { end: PassEnd::Done, rows_read: 0, rows_changed: 0 };
        self.passes.push(PassRecord {
            origin,
            started_at: now,
            changed_at: now,
            phase,
            kind: definition.map_or(PassKind::Check, Definition::kind),
            stop: None,
            result: definition.is_none().then_some(done),
        });
    }

    fn stop_pass(&mut self, id: PassId, end: PassEnd, now: Timestamp) {
        if let Some(pass) = self.passes.iter_mut().find(|pass| pass.origin.id == id)
            && let Some(rule) = self.wanted.passes.get_mut(&pass.phase)
            && !rule.is_stopped
        {
            pass.stop = Some(end);
            rule.is_stopped = true;
            self.revise(now);
        }
    }

    fn start_phase(&mut self, definition: &Definition, now: Timestamp) -> PhaseId {
        let phase = PhaseId(self.revise(now));
        let rule = PassRule { definition: definition.encode(), is_stopped: false };
        self.wanted.passes.insert(phase, rule);
        phase
    }

    fn forget_passes(&mut self, now: Timestamp) {
        let may_go = |pass: &PassRecord| pass.result.is_some() && !pass.is_remembered(now);
        let mut left = self.passes.iter().filter(|pass| may_go(pass)).count();
        self.passes.retain(|pass| {
            let goes = left > ENDED_KEPT && may_go(pass);
            left -= usize::from(goes);
            !goes
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = r#"{"origin":{"id":7,"statement":9,"user":"ada","name":"t","table":16},"started_at":1,"changed_at":2,"phase":3,"kind":"update","stop":null,"result":{"end":"canceled","rows_read":5,"rows_changed":4}}"#;

    #[test]
    fn records_have_a_stable_format_and_last_as_long_as_their_request_ids() {
        let remembered: PassRecord = serde_json::from_str(RECORD).expect("decodes");
        assert_eq!(serde_json::to_string(&remembered).expect("encodes"), RECORD);
        let mut passes = vec![remembered.clone(); 2 * ENDED_KEPT];
        passes.iter_mut().skip(1).for_each(|pass| pass.origin.statement = None);
        let mut rules = RulesRecord { passes, ..RulesRecord::default() };
        rules.forget_passes(remembered.changed_at);
        assert_eq!(rules.passes.len(), ENDED_KEPT + 1);
        assert!(rules.passes.contains(&remembered));
        rules.forget_passes(remembered.changed_at.saturating_add(REQUEST_ID_REMEMBERED));
        assert!(!rules.passes.contains(&remembered));
    }
}
