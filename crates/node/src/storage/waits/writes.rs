//! Passes commands to the log, at once or after the transactions that they conflict with.

use breccia_replication::{Proposal, ProposeError, ShardConsensus};
use breccia_shard::Services;
use breccia_shard::transactions::{
    Claim, Decide, Intent, Reply, Request, SERVICE_ID, Verdict, lock_timeout_of,
};
use breccia_types::{Command, NodeClock, Outcome};
use futures::future::{BoxFuture, Either, FutureExt, TryFutureExt, ready};
use tokio::time::Instant;

use super::queue::{Kind, Needs};
use super::{State, WaitError};
use crate::storage::local::LocalShard;
use crate::storage::row_locks::{Owner, Standing, UNLOCKED};

type Outcomes = Result<Vec<Outcome>, WaitError>;

/// Commands that went straight to the log, or through the queue.
type Submitted = Either<Proposal, BoxFuture<'static, Outcomes>>;

impl LocalShard {
    /// Proposes commands together, as soon as no transaction is in their way, but not after
    /// `deadline`. Calls that write the same row take effect in order.
    pub(crate) fn submit(
        &self,
        (commands, standing): (Vec<Command>, Option<Standing>),
        services: &Services,
        clock: &NodeClock,
        deadline: Option<Instant>,
    ) -> Result<impl Future<Output = Outcomes> + Send + use<>, WaitError> {
        let submitted = if commands.first().is_some_and(|first| first.service == SERVICE_ID) {
            self.submit_transaction(commands, standing, clock, deadline)?
        } else {
            self.submit_writes(commands, standing, services, deadline)?
        };
        Ok(outcomes(submitted))
    }

    fn submit_writes(
        &self,
        commands: Vec<Command>,
        standing: Option<Standing>,
        services: &Services,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        let claims = || commands.iter().flat_map(|command| services.claims(command));
        // A new leader may not know all locks yet, and the log could reject some of the commands.
        if commands.len() > 1 && self.group.is_changing_leader() && claims().next().is_some() {
            return Err(WaitError::Log(ProposeError::NoQuorum));
        }
        let state = self.data.waits.state.read();
        let open = &state.open;
        if !state.queue.has_claims()
            && self.data.locks().is_empty()
            && !open.parked.has_claims()
            && (open.table.is_empty() || !claims().any(|claim| open.table.blocks(&claim)))
        {
            self.data.waits.note_unlocked_write();
            return self.propose_now(commands);
        }
        drop(state);
        let needs = self.needs(Kind::Write, claims().collect());
        let state = &mut *self.data.waits.state.write();
        if standing.is_none()
            && let Some(obstacle) = self.open_obstacle(state, &needs)
        {
            let parked = self.park(state, (needs, obstacle), commands, deadline)?;
            return Ok(Either::Right(parked.outcomes().boxed()));
        }
        self.data.waits.note_unlocked_write();
        self.enqueue(state, needs, commands, true, deadline)
    }

    fn submit_transaction(
        &self,
        commands: Vec<Command>,
        standing: Option<Standing>,
        clock: &NodeClock,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        let mut last = None;
        for command in commands.iter().filter(|command| command.service == SERVICE_ID) {
            last = Request::decode(command.payload.clone()).ok();
            // The timestamp comes from a shard's log, never from a coordinator's clock. It has thus
            // passed the same checks against wrong clocks as those that replicas follow.
            if let Some(after) = last.as_ref().and_then(Request::after) {
                clock.advance_past(after);
            }
        }
        // Coordinators send prepares and decisions one at a time.
        let Some(request) = last.filter(|_| commands.len() == 1) else {
            return self.propose_now(commands);
        };
        // The log will reject a command for a dropped table, so it need not wait for locks.
        let submitted = if request.steps().is_empty() || self.uses_dropped_table(&request) {
            self.propose_now(commands)?
        } else {
            self.submit_steps(&request, commands, standing, deadline)?
        };
        Ok(match standing {
            Some(Standing::Holder { owner, releases: true, .. }) if may_commit(&request) => {
                self.releasing(submitted, owner)
            }
            _ => submitted,
        })
    }

    fn submit_steps(
        &self,
        request: &Request,
        commands: Vec<Command>,
        standing: Option<Standing>,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        let kind = match request {
            Request::Prepare(prepare) => Kind::Prepare(prepare.attempt),
            _ => Kind::Write,
        };
        let needs = self.needs(kind, request.claims().collect());
        let limit = commands.first().and_then(lock_timeout_of).map(|it| Instant::now() + it);
        let deadline = deadline.into_iter().chain(limit).min();
        let state = &mut *self.data.waits.state.write();
        if let Some(Standing::Holder { owner, token, .. }) = standing {
            self.check_open(state)?;
            if !state.open.table.is_intact(owner, token) {
                return self.refuse(request, &commands);
            }
            state.open.table.note_commit(owner);
        } else if standing != Some(Standing::Exempt) && self.open_obstacle(state, &needs).is_some()
        {
            // Its coordinator locks the rows, unless it has not learned of an upgrade yet.
            return if standing.is_some() { Err(WaitError::Locked) } else { Ok(conflict()) };
        } else {
            self.data.waits.note_unlocked_write();
        }
        if kind == Kind::Write && !request.waits() {
            return self.propose_now(commands);
        }
        self.enqueue(state, needs, commands, request.waits(), deadline)
    }

    /// Fails the steps of an owner that has lost its locks. An earlier copy of a decision may have
    /// committed, which only the log can tell.
    fn refuse(&self, request: &Request, commands: &[Command]) -> Result<Submitted, WaitError> {
        let Request::Decide(Decide { attempt, shard, identity, .. }) = *request else {
            return Err(WaitError::Locked);
        };
        let abort = Request::Decide(Decide { attempt, shard, identity, intent: Intent::Abort });
        let abort = abort.command(commands.first().and_then(|command| command.request_id));
        let aborting = outcomes(self.propose_now(vec![abort])?).map_ok(|mut outcomes| {
            if matches!(reply_among(&outcomes), Some(Reply::Aborted)) {
                outcomes = vec![Ok(Reply::RowChanged { index: UNLOCKED }.encode())];
            }
            outcomes
        });
        Ok(Either::Right(aborting.boxed()))
    }

    /// Releases an owner's locks as soon as a command has committed its rows.
    fn releasing(&self, submitted: Submitted, owner: Owner) -> Submitted {
        let shard = self.clone();
        let releasing = outcomes(submitted).inspect_ok(move |outcomes| {
            if let Some(Reply::Committed(_) | Reply::CommittedEdits { .. } | Reply::Done { .. }) =
                reply_among(outcomes)
            {
                shard.release_committed(owner);
            }
        });
        Either::Right(releasing.boxed())
    }

    fn uses_dropped_table(&self, request: &Request) -> bool {
        let dropped = self.data.dropped();
        let mut tables = request.steps().iter().filter_map(|placed| placed.step.table());
        tables.any(|table| dropped.rejects(table))
    }

    fn propose_now(&self, commands: Vec<Command>) -> Result<Submitted, WaitError> {
        let proposal = self.data.unless_sealing(|| self.group.propose(commands));
        proposal.map(Either::Left).ok_or(WaitError::Sealed)
    }

    fn needs(&self, kind: Kind, mut claims: Vec<Claim>) -> Needs {
        let locks = self.data.locks().read();
        for claim in &mut claims {
            if let Claim::Row { table, mode, .. } = claim {
                *mode = locks.effective_mode(*table, *mode);
            }
        }
        Needs { kind, claims }
    }

    /// Passes commands through the queue. Only a prepare may decline to wait.
    fn enqueue(
        &self,
        state: &mut State,
        needs: Needs,
        commands: Vec<Command>,
        may_wait: bool,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        match self.obstacle(state, &needs) {
            None if needs.kind == Kind::Write => self.propose_now(commands),
            Some(_) if !may_wait => Ok(conflict()),
            obstacle => {
                let admission = self.admit(state, needs, obstacle, commands, deadline)?;
                Ok(Either::Right(admission.outcomes().boxed()))
            }
        }
    }
}

fn outcomes(submitted: Submitted) -> impl Future<Output = Outcomes> + Send {
    match submitted {
        Either::Left(proposal) => Either::Left(proposal.map_err(WaitError::Log)),
        Either::Right(queued) => Either::Right(queued),
    }
}

fn conflict() -> Submitted {
    Either::Right(ready(Ok(vec![Ok(Reply::Conflict.encode())])).boxed())
}

fn may_commit(request: &Request) -> bool {
    match request {
        Request::Decide(_) => true,
        Request::Finish(finishes) => finishes.iter().all(|it| it.verdict != Verdict::Discard),
        _ => false,
    }
}

fn reply_among(outcomes: &[Outcome]) -> Option<Reply> {
    Reply::decode(outcomes.first()?.clone().ok()?).ok()
}
