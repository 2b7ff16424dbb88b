//! Applies the commands of the transaction service to a shard.

use std::collections::BTreeSet;

use breccia_store::{StoreError, Transaction};
use breccia_types::edit::Changed;
use breccia_types::kv::KvWrite;
use breccia_types::limits::TRANSACTION_PARTS_BYTES_MAX;
use breccia_types::transaction::Step;
use breccia_types::{Level, Outcome, Rejected, RequestId, ShardId, TableId, Timestamp};

use super::evaluation::evaluate;
use super::locks::LockedRow;
use super::spills::SpillId;
use super::{
    Attempt, Decide, Decision, Finish, Intent, LockMode, Part, Participant, PlacedStep, Prepare,
    Reply, Request, SERVICE_ID, Verdict, WorkingLocks, records,
};
use crate::changes::Feeds;
use crate::kv;
use crate::requests::{self, IdentifiedRequest, NewRequests};
use crate::service::DroppedTables;
use crate::typed::Enforcer;
use crate::upgrade::level_in;

/// The state that a command of the transaction service reads and changes.
pub(crate) struct Applier<'a, 't> {
    pub(crate) shard: ShardId,
    pub(crate) transaction: &'a mut Transaction<'t>,
    pub(crate) locks: &'a mut WorkingLocks<'t>,
    pub(crate) dropped: &'a DroppedTables,
    pub(crate) feeds: &'a mut Feeds,
    pub(crate) changed: &'a mut BTreeSet<TableId>,
    pub(crate) requests: &'a mut NewRequests,
    pub(crate) typed: &'a mut Enforcer,
}

impl Applier<'_, '_> {
    pub(crate) fn apply(
        &mut self,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Outcome, StoreError> {
        let waits = request.waits();
        let reply = match request {
            Request::Prepare(prepare) => self.prepare(prepare)?,
            Request::Decide(decide) if decide.is_single_shard() => {
                return self.decide_alone(decide, id);
            }
            Request::Decide(decide) => return self.decide_across_shards(decide, id),
            Request::Spill(command) => self.change_spill(command)?,
            Request::Resolve(attempt) => self.resolve(&attempt)?,
            Request::Finish(finishes) => {
                finishes.iter().try_for_each(|finish| self.finish(finish))?;
                Reply::Done { shard: self.shard }
            }
            Request::Settle(attempts) => {
                attempts.into_iter().for_each(|attempt| self.settle(attempt));
                Reply::Done { shard: self.shard }
            }
        };
        Ok(outcome_of(&reply, waits))
    }

    fn resolve(&mut self, attempt: &Attempt) -> Result<Reply, StoreError> {
        Ok(match self.ended(attempt)? {
            // A participant may return from a recovery long after the marker has expired. Whether a
            // compaction has dropped the marker changes only this reply, which is neither stored
            // nor counted toward the limit of its entry.
            Some(expired @ Reply::Expired { .. })
                if level_in(self.transaction)? >= Level::SAFE_DEFAULTS =>
            {
                let found = records::outcome_at(self.transaction, attempt, Timestamp::MIN)?;
                found.filter(|reply| matches!(reply, Reply::Committed(_))).unwrap_or(expired)
            }
            Some(reply) => reply,
            None => {
                records::put_outcome(self.transaction, attempt, None);
                Reply::Aborted
            }
        })
    }

    fn prepare(&mut self, prepare: Prepare) -> Result<Reply, StoreError> {
        let Prepare { attempt, shard, mut steps, spills, .. } = prepare;
        if shard != self.shard {
            return Ok(Reply::Moved);
        }
        if let Some(part) = self.locks.part(&attempt) {
            return Ok(Reply::Prepared { at: part.prepared_at });
        }
        let (spills, slot) = spills.unwrap_or_default();
        let spills = match self.spills_to_prepare(&spills)? {
            Ok(spills) => spills,
            Err(reply) => return Ok(reply),
        };
        if let Some(reply) = self.obstacle(&steps, None)? {
            return Ok(reply);
        }
        let has_edits = steps.iter().any(PlacedStep::is_edit);
        let changed = match evaluate(self.transaction, self.typed, &mut steps)? {
            Ok(changed) => changed,
            Err(reply) => return Ok(reply),
        };
        let rows: Vec<_> = steps.into_iter().filter_map(|step| self.lock(step)).collect();
        let bytes: usize = rows.iter().map(LockedRow::bytes).sum();
        if self.locks.part_bytes() + bytes > TRANSACTION_PARTS_BYTES_MAX {
            return Ok(Reply::Busy);
        }
        let at = self.transaction.timestamp();
        if !(rows.is_empty() && spills.is_empty()) {
            let mut part = Part::store(self.transaction, attempt, rows)?;
            for spill in spills {
                part.add_spill(spill.table.id, at, slot);
                self.prepare_spill(spill, attempt, slot);
            }
            self.locks.add_part(part);
        }
        Ok(if has_edits { Reply::PreparedEdits { at, changed } } else { Reply::Prepared { at } })
    }

    /// Returns the reason why steps cannot be applied now. Locks come before guards, because the
    /// value of a locked row may be outdated.
    pub(super) fn obstacle(
        &mut self,
        steps: &[PlacedStep],
        own: Option<SpillId>,
    ) -> Result<Option<Reply>, StoreError> {
        let mut tables = steps.iter().filter_map(|placed| placed.step.table());
        if let Some(table) = tables.find(|table| self.dropped.rejects(*table)) {
            return Ok(Some(Reply::TableDropped { table: table.id }));
        }
        let mut claims = steps.iter().filter_map(PlacedStep::claim);
        if !self.locks.is_empty() && claims.any(|claim| self.locks.blocks(&claim)) {
            return Ok(Some(Reply::Conflict));
        }
        if !self.locks.spills().is_empty()
            && let Some(reply) = self.spill_obstacle(steps, own)?
        {
            return Ok(Some(reply));
        }
        for PlacedStep { index, step, .. } in steps {
            if let Step::Check { table, key, expected }
            | Step::Write(KvWrite::CompareAndSet { table, key, expected, .. }) = step
                && let row = self.transaction.get(*table, key)?.map(|row| row.value)
                && !self.typed.is_expected(table.id, row.as_ref(), expected.as_ref())
            {
                return Ok(Some(Reply::GuardFailed { index: *index }));
            }
        }
        Ok(None)
    }

    fn lock(&self, PlacedStep { slot, step, .. }: PlacedStep) -> Option<LockedRow> {
        let table = step.table()?.id;
        let key = step.key()?.clone();
        let mode = self.locks.effective_mode(table, LockMode::of_step(&step));
        Some(LockedRow { table, key, slot, mode, write: without_guard(step) })
    }

    /// The router repeats a command that has a request id. If edits fail and leave that id unused,
    /// the client may get a definite error, so a delayed copy of the command must never commit.
    fn decide_alone(
        &mut self,
        decide: Decide,
        id: Option<RequestId>,
    ) -> Result<Outcome, StoreError> {
        let attempt = decide.attempt;
        let can_be_declined = |placed: &PlacedStep| {
            placed.is_edit()
                || placed.step.table().is_some_and(|it| self.typed.unique_codec(it.id).is_some())
        };
        let may_have_copies = match &decide.intent {
            Intent::Commit { steps, .. } => id.is_some() && steps.iter().any(can_be_declined),
            _ => false,
        };
        let ended = if may_have_copies { self.ended(&attempt)? } else { None };
        let decided = self.decide_once(decide, id, ended)?;
        if may_have_copies && decided.is_declined {
            records::put_outcome(self.transaction, &attempt, None);
        }
        Ok(decided.outcome)
    }

    fn decide_across_shards(
        &mut self,
        decide: Decide,
        id: Option<RequestId>,
    ) -> Result<Outcome, StoreError> {
        let attempt = decide.attempt;
        let ended = self.ended(&attempt)?;
        if let Some(reply @ Reply::Committed(_)) = &ended {
            return Ok(Ok(reply.encode()));
        }
        let was_undecided = ended.is_none();
        let decided = self.decide_once(decide, id, ended)?;
        // The coordinator now discards its parts, so a copy of this command must never commit.
        if was_undecided && !decided.has_committed {
            records::put_outcome(self.transaction, &attempt, None);
        }
        Ok(decided.outcome)
    }

    /// Returns the state of an attempt that can no longer be decided.
    fn ended(&self, attempt: &Attempt) -> Result<Option<Reply>, StoreError> {
        let now = self.transaction.timestamp();
        let expired = (attempt.expires_at <= now).then_some(Reply::Expired { now });
        Ok(records::outcome_at(self.transaction, attempt, now)?.or(expired))
    }

    /// Decides, unless the request id has an outcome or the attempt has `ended`.
    fn decide_once(
        &mut self,
        decide: Decide,
        id: Option<RequestId>,
        ended: Option<Reply>,
    ) -> Result<Decided, StoreError> {
        let identity = decide.identity.0.to_be_bytes();
        let request = id.map(|id| IdentifiedRequest::with_identity(id, SERVICE_ID, &identity));
        if let Some(request) = &request
            && let Some(outcome) = requests::recall(self.transaction, request)?
        {
            return Ok(Decided { outcome, has_committed: false, is_declined: false });
        }
        let waits = decide.is_single_shard();
        let reply = ended.map_or_else(|| self.decide(decide), Ok)?;
        let outcome = outcome_of(&reply, waits);
        let has_committed = matches!(reply, Reply::Committed(_) | Reply::CommittedEdits { .. });
        if let Some(request) = &request
            && (has_committed
                || matches!(reply, Reply::GuardFailed { .. } | Reply::Violated { .. }))
        {
            self.requests.remember(self.transaction, request, &outcome);
        }
        let is_declined = matches!(
            reply,
            Reply::RowChanged { .. }
                | Reply::SchemaChanged { .. }
                | Reply::TooLarge { .. }
                | Reply::TableDropped { .. }
        );
        Ok(Decided { outcome, has_committed, is_declined })
    }

    fn decide(&mut self, decide: Decide) -> Result<Reply, StoreError> {
        match decide.intent {
            _ if decide.shard != self.shard => Ok(Reply::Moved),
            Intent::Commit { steps, participants } => {
                self.commit(decide.attempt, steps, participants, None)
            }
            Intent::CommitEdits { participants, changed } => {
                self.commit(decide.attempt, Vec::new(), participants, Some(changed))
            }
            Intent::CommitValidated { participants, at } => {
                let decision = Decision { attempt: decide.attempt, at, participants };
                records::put_outcome(self.transaction, &decision.attempt, Some(&decision));
                self.locks.add_decision(decision.clone());
                Ok(Reply::Committed(decision))
            }
            Intent::GuardFailed { table, .. } | Intent::Violated { table, .. }
                if self.dropped.contains(table) =>
            {
                Ok(Reply::TableDropped { table })
            }
            Intent::GuardFailed { index, .. } => Ok(Reply::GuardFailed { index }),
            Intent::Violated { index, violation, .. } => Ok(Reply::Violated { index, violation }),
            Intent::Abort => Ok(Reply::Aborted),
        }
    }

    fn commit(
        &mut self,
        attempt: Attempt,
        mut steps: Vec<PlacedStep>,
        participants: Vec<Participant>,
        reported: Option<Vec<Changed>>,
    ) -> Result<Reply, StoreError> {
        if let Some(reply) = self.obstacle(&steps, None)? {
            return Ok(reply);
        }
        let changed = match evaluate(self.transaction, self.typed, &mut steps)? {
            Ok(changed) => reported.unwrap_or(changed),
            Err(reply) => return Ok(reply),
        };
        let is_single_shard = participants.is_empty();
        let mut decision = Decision { attempt, at: self.transaction.timestamp(), participants };
        let is_home = |participant: &Participant| participant.slots.contains(&attempt.home.get());
        if let Some(position) = decision.participants.iter().position(is_home) {
            let home = decision.participants.remove(position);
            let part = self.locks.part(&attempt).filter(|it| it.prepared_at == home.prepared_at);
            let Some(part) = part else { return Ok(Reply::Aborted) };
            // Once the first table is replaced, a retry may commit in another home.
            let tables = part.keys().map(|(table, _)| table).chain(part.spilled_tables());
            if let Some(table) = { tables }.find(|table| self.dropped.contains(*table)) {
                return Ok(Reply::TableDropped { table });
            }
            self.finish(&decision.finish(&home))?;
        }
        for write in steps.into_iter().filter_map(|placed| without_guard(placed.step)) {
            kv::apply_decided(self.transaction, &write, decision.at)?;
        }
        if !is_single_shard {
            records::put_outcome(self.transaction, &attempt, Some(&decision));
        }
        if !decision.participants.is_empty() {
            self.locks.add_decision(decision.clone());
        }
        if changed.is_empty() {
            return Ok(Reply::Committed(decision));
        }
        Ok(Reply::CommittedEdits { decision, changed })
    }

    fn finish(&mut self, finish: &Finish) -> Result<(), StoreError> {
        let Some(part) = self.locks.take_part(&finish.attempt) else { return Ok(()) };
        part.delete(self.transaction);
        self.finish_spills(finish);
        let Verdict::Commit { prepared_at, decided_at } = finish.verdict else { return Ok(()) };
        if prepared_at != part.prepared_at {
            return Ok(());
        }
        let mut skipped = BTreeSet::new();
        for row in &part.rows {
            let Some(write) = &row.write else { continue };
            // A retired table gets its writes, so that a rollback has the whole transaction.
            if !self.dropped.is_gone(row.table) {
                kv::apply_decided(self.transaction, write, decided_at)?;
            } else if skipped.insert(row.table) {
                self.feeds.record_skipped(self.transaction, row.table, decided_at);
            }
        }
        self.feeds.record_finish(self.transaction, self.dropped, self.changed, decided_at)
    }

    fn settle(&mut self, attempt: Attempt) {
        let Some(open) = self.locks.open_decision(&attempt) else { return };
        let settled = Decision { attempt, at: open.at, participants: Vec::new() };
        records::put_outcome(self.transaction, &attempt, Some(&settled));
        self.locks.remove_decision(attempt);
    }
}

/// The result of a [`Decide`].
struct Decided {
    outcome: Outcome,
    /// Whether this command has committed, as opposed to an earlier one or none.
    has_committed: bool,
    /// Whether the command has failed for a reason that may pass, but that is reported as definite.
    is_declined: bool,
}

fn outcome_of(reply: &Reply, waits: bool) -> Outcome {
    match reply {
        Reply::Conflict if waits => Err(Rejected::Locked { service: SERVICE_ID }),
        reply => Ok(reply.encode()),
    }
}

/// Returns the put, deletion or merge that remains of a step whose guard holds.
fn without_guard(step: Step) -> Option<KvWrite> {
    match step {
        Step::Write(KvWrite::CompareAndSet { table, key, new, expiry, .. }) => Some(match new {
            Some(value) => KvWrite::Put { table, key, value, expiry, version: None },
            None => KvWrite::Delete { table, key, expiry, version: None },
        }),
        Step::Write(write) => Some(write),
        _ => None,
    }
}
