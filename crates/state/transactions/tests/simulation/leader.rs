//! A model of a shard's leader: its clock, its lease and its queue for locks.

use std::time::Duration;

use breccia_shard::transactions::{Claim, Decide, Intent, Reply, Request, Verdict};
use breccia_types::{Outcome, Rejected, RequestError, ShardId, Timestamp};

use crate::judge::Property;
use crate::replica::{Replica, services};
use crate::rows::{Row, Table};
use crate::run::open_decisions;
use crate::safety::Rule;
use crate::world::{Message, Situation, World};

/// The time before its deadline at which a waiting command is rejected.
const MARGIN: Duration = Duration::from_millis(20);

pub(crate) struct Leader {
    pub(crate) replica: Replica,
    pub(crate) skew: Duration,
    pub(crate) queue: Vec<Message>,
    /// The time that snapshots have made the clock pass.
    pub(crate) seen: Timestamp,
    pub(crate) term: u64,
    pub(crate) leased_until: Duration,
    pub(crate) down_until: Duration,
    pub(crate) delays_pins: bool,
}

impl Leader {
    pub(crate) const fn new(replica: Replica) -> Self {
        let (skew, leased_until, down_until) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        let seen = Timestamp::MIN;
        Self {
            replica,
            skew,
            queue: Vec::new(),
            seen,
            term: 0,
            leased_until,
            down_until,
            delays_pins: false,
        }
    }
}

impl World {
    pub(crate) fn arrive(&mut self, mut message: Message) {
        self.steps += 1;
        self.follow_split(&mut message);
        let shard = message.shard;
        let Some(leader) = self.leaders.get(&shard).filter(|it| it.down_until <= self.elapsed)
        else {
            let reason = "it has no leader".to_owned();
            return self.respond(&message, Err(RequestError::ShardUnavailable { shard, reason }));
        };
        let number = message.number;
        let patience = message.deadline.saturating_sub(self.elapsed + MARGIN);
        let parts = leader.replica.locks().read().parts().len();
        if !self.try_to_apply(&message) {
            self.leader(shard).queue.push(message);
            self.after(patience, move |world| world.time_out(shard, number));
        } else if self.leader(shard).replica.locks().read().parts().len() < parts {
            self.serve_queue(shard);
        }
    }

    /// Routes a command with steps by its first slot. Nodes do not, but shards must not rely on it.
    fn follow_split(&mut self, message: &mut Message) {
        let steps = message.request.as_ref().map(Request::steps).unwrap_or_default();
        let Some(first) = steps.first() else { return };
        let shard = self.placement.shard_of(first.slot);
        let is_divided = steps.iter().any(|step| self.placement.shard_of(step.slot) != shard);
        let is_awaited = message.call.is_some_and(|it| self.judge.calls[it].report.is_none());
        if is_divided && is_awaited && message.is_decide() && self.elapsed < message.deadline {
            self.reached.insert(Situation::DecisionMetSplitOfItsSlots);
        }
        message.shard = shard;
    }

    fn serve_queue(&mut self, shard: ShardId) {
        for message in std::mem::take(&mut self.leader(shard).queue) {
            if !self.try_to_apply(&message) {
                self.leader(shard).queue.push(message);
            } else if message.is_prepare() {
                self.reached.insert(Situation::PrepareWaited);
            }
        }
    }

    fn time_out(&mut self, shard: ShardId, number: u64) {
        let Some(leader) = self.leaders.get_mut(&shard) else { return };
        let Some(at) = leader.queue.iter().position(|it| it.number == number) else { return };
        let message = leader.queue.remove(at);
        self.reached.insert(Situation::WaitTimedOut);
        self.respond(&message, Ok(Err(Rejected::Locked { service: message.command.service })));
        self.serve_queue(shard);
    }

    /// Responds to a message, or returns `false` if it must wait.
    fn try_to_apply(&mut self, message: &Message) -> bool {
        let queue = &self.leaders[&message.shard].queue;
        let outcome = if message.is_prepare() && queue.iter().any(|it| share_a_row(it, message)) {
            Err(Rejected::Locked { service: message.command.service })
        } else {
            self.apply(message)
        };
        let may_wait = message.request.as_ref().is_none_or(Request::waits);
        if may_wait && matches!(outcome, Err(Rejected::Locked { .. })) {
            return false;
        }
        if outcome.is_ok() && (message.may_be_retried() || message.commits_across_shards()) {
            let copy = Message { number: u64::MAX, deadline: Duration::ZERO, ..message.clone() };
            if self.is_faulty() {
                self.transmit_late(copy.clone());
            }
            self.repeatable.push(copy);
        }
        self.respond(message, Ok(outcome));
        true
    }

    fn apply(&mut self, message: &Message) -> Outcome {
        let leader = &self.leaders[&message.shard];
        let after = message.request.as_ref().and_then(Request::after);
        let after = after.filter(|_| self.obeys(Rule::TimestampsFollowMessages));
        let at = self.clock(leader.skew).max(leader.replica.time()).max(leader.seen);
        let at = after.map_or(at, |after| at.max(after.next()));
        if self.overtakes_a_merge(message) {
            self.reached.insert(Situation::MergesFinishedOutOfOrder);
        }
        let commits = self.judge.commits.len();
        let reply = self.apply_weakened(message, at)?;
        match message.call {
            Some(call) if message.request.is_none() => self.judge.on_commit(call, at),
            Some(call) => self.observe(message, call, Reply::decode(reply.clone()).unwrap(), at),
            None => {}
        }
        if self.judge.commits.len() > commits || message.is_finish() {
            self.check_rows();
        }
        Ok(reply)
    }

    fn observe(&mut self, message: &Message, call: usize, reply: Reply, now: Timestamp) {
        let order = self.judge.calls[call].order;
        let committed = self.decisions.get(&order).map(|decision| decision.attempt);
        let is_awaited = self.elapsed < message.deadline;
        let situation = match (&message.request, reply) {
            (_, Reply::Committed(decision) | Reply::CommittedEdits { decision, .. })
                if decision.at == now =>
            {
                self.decisions.insert(order, decision);
                return self.judge.on_commit(call, now);
            }
            (
                Some(Request::Decide(Decide { intent: Intent::CommitValidated { .. }, .. })),
                Reply::Committed(decision),
            ) if committed != Some(decision.attempt) => {
                self.judge.on_commit(call, decision.at);
                self.decisions.insert(order, decision);
                Situation::CommittedAtValidation
            }
            (_, Reply::GuardFailed { index } | Reply::Violated { index, .. }) => {
                return self.judge.on_failed_guard(call, index as usize);
            }
            (Some(Request::Prepare(prepare)), Reply::Prepared { at })
                if at == now && committed == Some(prepare.attempt) =>
            {
                Situation::PartRecreated
            }
            (Some(Request::Decide(decide)), Reply::Committed(decision))
                if decision.attempt != decide.attempt
                    && open_decisions(self).contains_key(&decision.attempt) =>
            {
                Situation::RetryFoundOpenDecision
            }
            (_, Reply::Aborted) if is_awaited && message.commits_across_shards() => {
                Situation::DecisionCameAfterAbort
            }
            (_, Reply::Expired { .. }) if is_awaited => Situation::AttemptExpired,
            _ => return,
        };
        self.reached.insert(situation);
    }

    /// Whether a finish applies a merge while one that was decided earlier is pending on its row.
    fn overtakes_a_merge(&self, message: &Message) -> bool {
        let Some(Request::Finish(finishes)) = &message.request else { return false };
        let Verdict::Commit { decided_at, .. } = finishes[0].verdict else { return false };
        let locks = self.leaders[&message.shard].replica.locks().read();
        let original = |attempt, at| locks.part(attempt).filter(|part| part.prepared_at < at);
        let Some(own) = original(&finishes[0].attempt, decided_at) else { return false };
        let earlier = self.decisions.values().filter(|decision| decision.at < decided_at);
        let mut pending = earlier.filter_map(|decision| original(&decision.attempt, decision.at));
        let sums = [Table::Counts.id(), Table::Totals.id()];
        pending.any(|part| {
            let mut merged = part.keys().filter(|(table, _)| sums.contains(table));
            merged.any(|row| own.keys().any(|it| it == row))
        })
    }

    /// Checks that each row has exactly the committed writes, unless a get would wait for it.
    pub(crate) fn check_rows(&mut self) {
        for row in Row::all() {
            let replica = self.replica_of(row);
            if !replica.locks().has_pending_write(row.table.id(), row.name()) {
                self.judge.check_value(Property::Atomicity, row, replica.get(row));
            }
        }
    }
}

fn share_a_row(waiter: &Message, prepare: &Message) -> bool {
    let claims = match &waiter.request {
        Some(request) => request.claims().collect(),
        None => services().claims(&waiter.command),
    };
    prepare.request.iter().flat_map(Request::steps).any(|placed| {
        claims.iter().any(|claim| {
            matches!(claim, Claim::Row { table, key, .. }
                if placed.step.table().unwrap().id == *table && placed.step.key() == Some(key))
        })
    })
}
