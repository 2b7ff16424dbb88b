//! The queue of proposals for a shard's log, limited in commands per shard and in bytes per node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use breccia_activity::Wait;
use breccia_raft::Moment;
use breccia_types::limits::{
    ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_WAITING_MAX,
    PROPOSALS_WAITING_MAX,
};
use breccia_types::{Command, Outcome};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::clock;
use crate::consensus::{Proposal, ProposalReply, ProposeError};

/// The bytes of commands that are queued or being replicated, across all shards of the node.
#[derive(Debug, Default)]
pub(crate) struct ByteBudget(AtomicUsize);

/// An entry's share of the byte budget, which is released on drop.
#[derive(Debug)]
struct BudgetCharge {
    budget: Arc<ByteBudget>,
    bytes: usize,
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

impl ByteBudget {
    fn take(&self, bytes: usize) -> bool {
        let fits = |taken: usize| {
            let after = taken.saturating_add(bytes);
            (after <= PROPOSAL_BYTES_WAITING_MAX).then_some(after)
        };
        self.0.try_update(Ordering::AcqRel, Ordering::Acquire, fits).is_ok()
    }
}

/// The queue in front of a shard's log.
pub(crate) struct ProposalQueue {
    state: Mutex<QueueState>,
    budget: Arc<ByteBudget>,
}

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<QueuedProposal>,
    /// The total number of commands in `waiting`.
    commands: usize,
    /// When the queue was last empty.
    since: Moment,
    is_closed: bool,
}

/// Commands that were proposed together, with the channel for their outcomes.
struct QueuedProposal {
    commands: Vec<Command>,
    reply: OutcomeSender,
}

/// The channel that receives the outcomes of a proposal.
type OutcomeSender = oneshot::Sender<ProposalReply>;

/// The channels of all proposals in one entry.
pub(crate) struct PendingReplies {
    /// The number of commands in each proposal, and its channel.
    proposals: Vec<(usize, OutcomeSender)>,
    /// None of the proposals was queued before this time.
    pub(crate) queued_since: Moment,
    _charge: BudgetCharge,
}

impl ProposalQueue {
    pub(crate) fn new(budget: Arc<ByteBudget>) -> Self {
        Self { state: Mutex::default(), budget }
    }

    /// Queues commands, or rejects them immediately.
    pub(crate) fn push(&self, commands: Vec<Command>) -> Proposal {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.is_closed {
            return Proposal::refused(ProposeError::Closed);
        }
        let bytes = bytes_of(&commands);
        if bytes > PROPOSAL_BYTES_MAX {
            return Proposal::refused(ProposeError::TooLarge { commands: commands.len(), bytes });
        }
        // An empty queue accepts a proposal with any number of commands.
        let has_room =
            state.commands == 0 || state.commands + commands.len() <= PROPOSALS_WAITING_MAX;
        if !has_room || !self.budget.take(bytes) {
            return Proposal::refused(ProposeError::Busy);
        }
        if state.waiting.is_empty() {
            state.since = clock::now();
        }
        state.commands += commands.len();
        state.waiting.push_back(QueuedProposal { commands, reply });
        Proposal::waiting(receiver)
    }

    /// Takes the commands for the next entry, if any are queued: whole proposals, in order. Their
    /// bytes count against the budget until the replies are sent.
    pub(crate) fn take_entry(&self) -> Option<(Vec<Command>, PendingReplies)> {
        let mut state = self.state.lock();
        let ((taken, bytes), queued_since) = (state.take_entry(), state.since);
        drop(state);
        let mut all = Vec::with_capacity(taken.iter().map(|it| it.commands.len()).sum());
        let mut proposals = Vec::with_capacity(taken.len());
        for QueuedProposal { commands, reply } in taken {
            proposals.push((commands.len(), reply));
            all.extend(commands);
        }
        let charge = BudgetCharge { budget: Arc::clone(&self.budget), bytes };
        let replies = PendingReplies { proposals, queued_since, _charge: charge };
        (replies.proposals() > 0).then_some((all, replies))
    }

    /// Fails all queued proposals with `error`.
    pub(crate) fn refuse_all(&self, error: &ProposeError) {
        while let Some((_, replies)) = self.take_entry() {
            replies.send(Err(error.clone()));
        }
    }

    /// Rejects all further proposals. Queued proposals can still be taken.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    /// The number of queued commands.
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().commands
    }
}

impl QueueState {
    /// Removes the proposals for the next entry, and returns them with their size in bytes.
    fn take_entry(&mut self) -> (Vec<QueuedProposal>, usize) {
        let mut taken = Vec::with_capacity(self.waiting.len().min(ENTRY_COMMANDS_MAX));
        let (mut commands, mut bytes) = (0, 0);
        while let Some(next) = self.waiting.front() {
            let next_bytes = bytes_of(&next.commands);
            let fits = commands + next.commands.len() <= ENTRY_COMMANDS_MAX
                && bytes + next_bytes <= ENTRY_BYTES_MAX;
            if !fits && !taken.is_empty() {
                break;
            }
            commands += next.commands.len();
            bytes += next_bytes;
            taken.extend(self.waiting.pop_front());
        }
        self.commands = self.commands.saturating_sub(commands);
        (taken, bytes)
    }
}

impl PendingReplies {
    /// The number of proposals in the entry.
    pub(crate) const fn proposals(&self) -> usize {
        self.proposals.len()
    }

    /// Sends each proposal its outcomes, or sends the error to all of them.
    pub(crate) fn send(self, result: Result<Vec<Outcome>, ProposeError>) {
        self.send_timed(result, None);
    }

    /// Like [`PendingReplies::send`], with the wait for the entry.
    pub(crate) fn send_timed(self, result: Result<Vec<Outcome>, ProposeError>, wait: Option<Wait>) {
        let mut outcomes = result.map(Vec::into_iter);
        for (commands, reply) in self.proposals {
            let answer = match &mut outcomes {
                Ok(outcomes) => Ok(outcomes.by_ref().take(commands).collect()),
                Err(error) => Err(error.clone()),
            };
            // The client may have stopped waiting.
            let _ = reply.send((answer, wait));
        }
    }
}

/// The bytes that commands occupy in the queue. Never 0, so a queue without bytes is empty.
fn bytes_of(commands: &[Command]) -> usize {
    commands.iter().map(|command| command.payload.len() + size_of::<Command>()).sum::<usize>() + 1
}

#[cfg(test)]
mod tests {
    use breccia_types::ServiceId;
    use bytes::Bytes;

    use super::*;

    fn commands(count: usize, bytes: usize) -> Vec<Command> {
        let payload = Bytes::from(vec![0; bytes]);
        vec![Command { service: ServiceId::new(1), request_id: None, payload }; count]
    }

    #[test]
    fn entries_are_bounded_in_bytes_but_never_split_a_proposal() {
        let queue = ProposalQueue::new(Arc::default());
        let half = ENTRY_BYTES_MAX / 2 + 1;
        let _kept = [(1, half), (1, half), (3, ENTRY_BYTES_MAX)]
            .map(|(count, bytes)| queue.push(commands(count, bytes)));
        for commands in [1, 1, 3] {
            let (taken, replies) = queue.take_entry().expect("an entry");
            assert_eq!((taken.len(), replies.proposals()), (commands, 1));
        }
        assert_eq!(queue.waiting(), 0);
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once_and_takes_again_when_drained() {
        let queue = ProposalQueue::new(Arc::default());
        let _kept = queue.push(commands(PROPOSALS_WAITING_MAX, 0));
        assert_eq!(queue.push(commands(1, 0)).await, Err(ProposeError::Busy));
        assert_eq!(queue.take_entry().expect("an entry").1.proposals(), 1);
        let proposal = queue.push(commands(1, 0));
        queue.close();
        queue.refuse_all(&ProposeError::NoQuorum);
        assert_eq!(proposal.await, Err(ProposeError::NoQuorum));
        assert_eq!(queue.push(commands(1, 0)).await, Err(ProposeError::Closed));
    }

    #[tokio::test]
    async fn a_proposal_that_no_other_node_would_take_is_refused_and_the_next_is_not() {
        let queue = ProposalQueue::new(Arc::default());
        let half = PROPOSAL_BYTES_MAX / 2 + 1;
        let refused = queue.push(commands(2, half)).await;
        assert!(matches!(refused, Err(ProposeError::TooLarge { commands: 2, .. })), "{refused:?}");
        let _small = queue.push(commands(1, half));
        assert_eq!(queue.take_entry().expect("an entry").1.proposals(), 1);
    }

    #[tokio::test]
    async fn one_shards_bytes_make_another_busy_until_its_entry_is_answered() {
        let budget = Arc::new(ByteBudget::default());
        let (one, other) = (ProposalQueue::new(budget.clone()), ProposalQueue::new(budget));
        let each = PROPOSAL_BYTES_WAITING_MAX / 4;
        let kept: Vec<_> = (0..4).map(|_| one.push(commands(1, each))).collect();
        assert_eq!(other.push(commands(1, each)).await, Err(ProposeError::Busy));
        let taken = one.take_entry();
        assert_eq!(other.push(commands(1, each)).await, Err(ProposeError::Busy));
        drop(taken);
        let _kept = (kept, other.push(commands(1, each)));
        assert_eq!(other.waiting(), 1);
    }
}
