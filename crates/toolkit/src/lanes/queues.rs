//! The queues of a shard's lanes, and the selection of calls that run together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use breccia_service::commit::Lane;
use tokio::sync::OwnedSemaphorePermit;

use super::task::{Responder, Task};
use crate::limits::{GROUP_BYTES, GROUP_CALLS_MAX, LANE_CALLS_WAITING_MAX};

/// The maximum number of groups that run or commit concurrently, not counting slow groups.
const GROUPS_AT_ONCE: usize = 1;

/// The queues of all lanes of a shard.
#[derive(Default)]
pub(super) struct Queues {
    lanes: BTreeMap<Lane, Queue>,
    /// Lanes that have waiting calls and are not part of a group, in order of arrival.
    ready: VecDeque<Lane>,
    /// The number of tasks that hold a [`Turn`].
    turns: usize,
}

/// The queue of one lane.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<QueuedCall>,
    /// Whether the lane is in `ready` or is part of a group.
    is_taken: bool,
    /// Whether everything that this node has proposed for the lane is known to be applied.
    is_certain: bool,
}

/// Calls that run together.
pub(super) struct Group {
    pub(super) lanes: Vec<Lane>,
    pub(super) calls: Vec<QueuedCall>,
    /// The group's lanes for which a proposal of this node is not known to be applied.
    pub(super) uncertain: Vec<Lane>,
}

impl Group {
    /// Whether everything proposed for the group's lanes is known to be applied.
    pub(super) const fn is_certain(&self) -> bool {
        self.uncertain.is_empty()
    }

    /// Records that the outcome of a commit is unknown.
    pub(super) fn set_uncertain(&mut self) {
        self.uncertain.clone_from(&self.lanes);
    }
}

/// Whether a task counts toward [`GROUPS_AT_ONCE`], and so keeps other groups from starting.
pub(super) struct Turn(bool);

impl Turn {
    pub(super) const HAS: Self = Self(true);
}

/// A queued call, and the channel for its response.
pub(super) struct QueuedCall {
    pub(super) lane: Lane,
    pub(super) task: Arc<Task>,
    /// The reason why the task fails without running its function.
    pub(super) abandoned: Option<Arc<str>>,
    pub(super) reply: Responder,
    pub(super) _room: OwnedSemaphorePermit,
}

impl Queues {
    /// Queues a call. Returns `false` if its lane is full.
    pub(super) fn push(&mut self, waiting: QueuedCall) -> bool {
        let lane = waiting.lane;
        let queue = self.lanes.entry(lane).or_default();
        let has_room = queue.waiting.len() < LANE_CALLS_WAITING_MAX;
        if has_room {
            queue.waiting.push_back(waiting);
            if !std::mem::replace(&mut queue.is_taken, true) {
                self.ready.push_back(lane);
            }
        }
        has_room
    }

    /// Returns whether a new task must start serving the queues. If so, that task holds a turn.
    pub(super) fn begin(&mut self) -> bool {
        let is_to_begin = self.turns < GROUPS_AT_ONCE && !self.ready.is_empty();
        self.turns += usize::from(is_to_begin);
        is_to_begin
    }

    /// Takes the next group. Returns `None` if no call is waiting, or other tasks hold all turns.
    pub(super) fn next_group(&mut self, turn: &mut Turn) -> Option<Group> {
        if !turn.0 {
            *turn = Turn(self.begin());
        }
        let mut group = Group { lanes: Vec::new(), calls: Vec::new(), uncertain: Vec::new() };
        let mut bytes = 0;
        while turn.0
            && group.calls.len() < GROUP_CALLS_MAX
            && bytes < GROUP_BYTES
            && let Some(lane) = self.ready.pop_front()
        {
            let Some(queue) = self.lanes.get_mut(&lane) else { continue };
            let before = group.calls.len();
            while group.calls.len() < GROUP_CALLS_MAX
                && bytes < GROUP_BYTES
                && let Some(next) = queue.waiting.pop_front()
            {
                // A call whose caller is gone has not started yet, so it is dropped.
                if !next.reply.is_closed() {
                    bytes += next.task.bytes();
                    group.calls.push(next);
                }
            }
            queue.is_taken = group.calls.len() > before;
            if queue.is_taken {
                group.lanes.push(lane);
                group.uncertain.extend((!queue.is_certain).then_some(lane));
            }
        }
        if !group.calls.is_empty() {
            return Some(group);
        }
        self.turns -= usize::from(turn.0);
        None
    }

    /// Releases the lanes of a finished group.
    pub(super) fn give_back(&mut self, lanes: &[Lane], uncertain: &[Lane]) {
        for lane in lanes {
            let Some(queue) = self.lanes.get_mut(lane) else { continue };
            queue.is_certain = !uncertain.contains(lane);
            queue.is_taken = !queue.waiting.is_empty();
            if queue.is_taken {
                self.ready.push_back(*lane);
            }
        }
    }

    /// Gives up a task's turn, so that other groups can run in parallel.
    pub(super) fn give_turn(&mut self, turn: &mut Turn) {
        self.turns -= usize::from(std::mem::replace(&mut turn.0, false));
    }

    /// Moves the calls of all lanes except `lane` from a group back to the front of their queues.
    /// Returns the former positions of the calls that remain.
    pub(super) fn take_back(&mut self, group: &mut Group, lane: Lane) -> Vec<usize> {
        let (mut places, mut others) = (Vec::new(), Vec::new());
        for (at, call) in std::mem::take(&mut group.calls).into_iter().enumerate() {
            if call.lane == lane {
                places.push(at);
                group.calls.push(call);
            } else {
                others.push(call);
            }
        }
        for call in others.into_iter().rev() {
            self.lanes.entry(call.lane).or_default().waiting.push_front(call);
        }
        let all = std::mem::replace(&mut group.lanes, vec![lane]);
        let others: Vec<_> = all.into_iter().filter(|other| *other != lane).collect();
        self.give_back(&others, &group.uncertain);
        group.uncertain.retain(|uncertain| *uncertain == lane);
        places
    }
}
