//! Passes commands to the log, at once or after the transactions that they conflict with.

use breccia_replication::{Proposal, ProposeError, ShardConsensus};
use breccia_shard::Services;
use breccia_shard::transactions::{Claim, Reply, Request, SERVICE_ID, lock_timeout_of};
use breccia_types::{Command, NodeClock, Outcome};
use futures::future::{BoxFuture, Either, FutureExt, TryFutureExt, ready};
use tokio::time::Instant;

use super::WaitError;
use super::queue::{Kind, Needs};
use crate::storage::local::LocalShard;

type Outcomes = Result<Vec<Outcome>, WaitError>;

/// Commands that went straight to the log, or through the queue.
type Submitted = Either<Proposal, BoxFuture<'static, Outcomes>>;

impl LocalShard {
    /// Proposes commands together, as soon as no transaction is in their way, but not after
    /// `deadline`. Calls that write the same row take effect in order.
    pub(crate) fn submit(
        &self,
        commands: Vec<Command>,
        services: &Services,
        clock: &NodeClock,
        deadline: Option<Instant>,
    ) -> Result<impl Future<Output = Outcomes> + Send + use<>, WaitError> {
        let submitted = if commands.first().is_some_and(|first| first.service == SERVICE_ID) {
            self.submit_transaction(commands, clock, deadline)?
        } else {
            self.submit_writes(commands, services, deadline)?
        };
        Ok(match submitted {
            Either::Left(proposal) => Either::Left(proposal.map_err(WaitError::Log)),
            Either::Right(queued) => Either::Right(queued),
        })
    }

    fn submit_writes(
        &self,
        commands: Vec<Command>,
        services: &Services,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        let claims = || commands.iter().flat_map(|command| services.claims(command));
        // A new leader may not know all locks yet, and the log could reject some of the commands.
        if commands.len() > 1 && self.group.is_changing_leader() && claims().next().is_some() {
            return Err(WaitError::Log(ProposeError::NoQuorum));
        }
        let state = self.data.waits.state.read();
        if !state.queue.has_claims() && self.data.locks().is_empty() {
            return self.propose_now(commands);
        }
        drop(state);
        let needs = Needs { kind: Kind::Write, claims: claims().collect() };
        self.enqueue(needs, commands, true, deadline)
    }

    fn submit_transaction(
        &self,
        commands: Vec<Command>,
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
        let kind = match &request {
            // The log will reject the command, so it need not wait for locks.
            _ if self.uses_dropped_table(&request) => return self.propose_now(commands),
            Request::Prepare(prepare) => Kind::Prepare(prepare.attempt),
            _ if request.waits() => Kind::Write,
            _ => return self.propose_now(commands),
        };
        let needs = Needs { kind, claims: request.claims().collect() };
        let limit = commands.first().and_then(lock_timeout_of).map(|it| Instant::now() + it);
        self.enqueue(needs, commands, request.waits(), deadline.into_iter().chain(limit).min())
    }

    fn uses_dropped_table(&self, request: &Request) -> bool {
        let dropped = self.data.dropped();
        let mut tables = request.steps().iter().filter_map(|placed| placed.step.table());
        tables.any(|table| dropped.contains(table.id))
    }

    fn propose_now(&self, commands: Vec<Command>) -> Result<Submitted, WaitError> {
        let proposal = self.data.unless_sealing(|| self.group.propose(commands));
        proposal.map(Either::Left).ok_or(WaitError::Sealed)
    }

    /// Passes commands through the queue. Only a prepare may decline to wait.
    fn enqueue(
        &self,
        mut needs: Needs,
        commands: Vec<Command>,
        may_wait: bool,
        deadline: Option<Instant>,
    ) -> Result<Submitted, WaitError> {
        let locks = self.data.locks().read();
        for claim in &mut needs.claims {
            if let Claim::Row { table, mode, .. } = claim {
                *mode = locks.effective_mode(*table, *mode);
            }
        }
        drop(locks);
        let mut state = self.data.waits.state.write();
        let outcomes = match self.obstacle(&state, &needs) {
            None if needs.kind == Kind::Write => return self.propose_now(commands),
            Some(_) if !may_wait => ready(Ok(vec![Ok(Reply::Conflict.encode())])).boxed(),
            obstacle => {
                self.admit(&mut state, needs, obstacle, commands, deadline)?.outcomes().boxed()
            }
        };
        Ok(Either::Right(outcomes))
    }
}
