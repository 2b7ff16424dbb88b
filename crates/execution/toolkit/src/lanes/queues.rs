//! The queues of a shard's lanes, and the selection of calls that run together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use breccia_shard::commit::Lane;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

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
    /// The services and methods whose last call was slow. Each of their calls is a group of its
    /// own.
    slow_methods: Vec<(String, String)>,
    /// Whether the last group was a call to a slow method.
    was_slow: bool,
}

/// The queue of one lane.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<QueuedCall>,
    /// Whether the lane is in `ready` or is part of a group.
    is_taken: bool,
    /// Whether everything that this node has proposed for the lane is known to be applied.
    is_certain: bool,
    /// The number of this leader's commits in the lane that are known to be applied.
    commits: u64,
    /// The keys whose slow calls run outside the lane, and the later calls with those keys.
    held: BTreeMap<Vec<u8>, Vec<QueuedCall>>,
    /// The slow calls that have ended, and get the lane next.
    returning: VecDeque<oneshot::Sender<()>>,
}

/// A key whose calls have left their lane.
pub(super) struct HeldKey {
    pub(super) lane: Lane,
    key: Vec<u8>,
    /// The former positions in the group of the key's calls.
    pub(super) places: Vec<usize>,
    /// The lane's [`Queue::commits`] when the calls left it.
    commits: u64,
}

/// Calls that run together.
#[derive(Default)]
pub(super) struct Group {
    pub(super) lanes: Vec<Lane>,
    pub(super) calls: Vec<QueuedCall>,
    /// The group's lanes for which a proposal of this node is not known to be applied.
    pub(super) uncertain: Vec<Lane>,
    /// Whether the group is a single call to a slow method.
    pub(super) is_alone: bool,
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

impl QueuedCall {
    /// The key whose rows, receipts or named timers the task uses. Empty if it uses none.
    fn key(&self) -> &[u8] {
        match self.task.as_ref() {
            Task::Timer(timer) if !timer.runs => &timer.call.envelope.from,
            Task::DropTimer { call, .. } => &call.envelope.from,
            task => task.invocation().map_or(&[], |it| it.key),
        }
    }

    fn calls(&self, (service, method): &(String, String)) -> bool {
        self.task.invocation().is_some_and(|it| it.service == service && it.method == method)
    }
}

impl Queues {
    /// Queues a call. Returns `false` if its lane is full.
    pub(super) fn push(&mut self, waiting: QueuedCall) -> bool {
        let lane = waiting.lane;
        let queue = self.lanes.entry(lane).or_default();
        let held = queue.held.get(waiting.key()).map_or(0, Vec::len);
        let has_room = queue.waiting.len() + held < LANE_CALLS_WAITING_MAX;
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
        if !turn.0 {
            return None;
        }
        // The calls to slow methods get every second group, however many of them are waiting.
        for allows_slow in [!self.was_slow, true] {
            let group = self.take_calls(allows_slow);
            if !group.calls.is_empty() {
                self.was_slow = group.is_alone;
                return Some(group);
            }
        }
        self.turns -= 1;
        None
    }

    /// Takes the calls to methods that are not slow, or a single slow call if it is first in line.
    fn take_calls(&mut self, allows_slow: bool) -> Group {
        let (mut group, mut bytes, mut skipped) = (Group::default(), 0, Vec::new());
        let has_room = |group: &Group, bytes: usize| {
            !group.is_alone && group.calls.len() < GROUP_CALLS_MAX && bytes < GROUP_BYTES
        };
        while has_room(&group, bytes)
            && let Some(lane) = self.ready.pop_front()
        {
            let Some(queue) = self.lanes.get_mut(&lane) else { continue };
            let before = group.calls.len();
            while has_room(&group, bytes)
                && let Some(next) = queue.waiting.pop_front()
            {
                // A call whose caller is gone has not started yet, so it is dropped.
                if next.reply.is_closed() {
                    continue;
                }
                if let Some(held) = queue.held.get_mut(next.key()) {
                    held.push(next);
                    continue;
                }
                let is_slow = self.slow_methods.iter().any(|method| next.calls(method));
                if is_slow && !(allows_slow && group.calls.is_empty()) {
                    queue.waiting.push_front(next);
                    break;
                }
                bytes += next.task.bytes();
                group.is_alone = is_slow;
                group.calls.push(next);
            }
            if group.calls.len() > before {
                group.lanes.push(lane);
                group.uncertain.extend((!queue.is_certain).then_some(lane));
            } else if queue.waiting.is_empty() {
                queue.is_taken = false;
            } else {
                skipped.push(lane);
            }
        }
        skipped.into_iter().rev().for_each(|lane| self.ready.push_front(lane));
        group
    }

    /// Releases the lanes of a finished group.
    pub(super) fn give_back(&mut self, lanes: &[Lane], uncertain: &[Lane]) {
        for lane in lanes {
            let Some(queue) = self.lanes.get_mut(lane) else { continue };
            queue.is_certain = !uncertain.contains(lane);
            if queue.returning.pop_front().is_some_and(|slow| slow.send(()).is_ok()) {
                continue;
            }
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

    /// Counts a commit that has been applied.
    pub(super) fn count_commit(&mut self, lanes: &[(Lane, u64)]) {
        for (lane, _) in lanes {
            self.lanes.entry(*lane).or_default().commits += 1;
        }
    }

    /// Records whether a call was slow.
    pub(super) fn set_slow(&mut self, call: &QueuedCall, is_slow: bool) {
        self.slow_methods.retain(|method| !call.calls(method));
        let slow = call.task.invocation().filter(|_| is_slow);
        self.slow_methods.extend(slow.map(|it| (it.service.to_owned(), it.method.to_owned())));
    }

    /// Returns the remaining calls of a group to their queues, if one of them is to a slow method.
    pub(super) fn regroup(&mut self, group: &mut Group) {
        if self.slow_methods.iter().any(|method| group.calls.iter().any(|it| it.calls(method))) {
            self.put_back(std::mem::take(&mut group.calls));
        }
    }

    fn put_back(&mut self, calls: Vec<QueuedCall>) {
        for call in calls.into_iter().rev() {
            self.lanes.entry(call.lane).or_default().waiting.push_front(call);
        }
    }

    /// Releases all lanes of a group. Only the calls with the key of the call at position `slow`
    /// remain in the group, and later calls with that key wait for [`Queues::release_key`].
    pub(super) fn hold_key(&mut self, group: &mut Group, slow: usize) -> Option<HeldKey> {
        let slow = group.calls.get(slow)?;
        self.set_slow(slow, true);
        let (lane, key) = (slow.lane, slow.key().to_vec());
        let (mut places, mut others) = (Vec::new(), Vec::new());
        for (at, call) in std::mem::take(&mut group.calls).into_iter().enumerate() {
            if call.lane == lane && call.key() == key {
                places.push(at);
                group.calls.push(call);
            } else {
                others.push(call);
            }
        }
        self.put_back(others);
        self.give_back(&std::mem::take(&mut group.lanes), &group.uncertain);
        group.uncertain.retain(|uncertain| *uncertain == lane);
        let queue = self.lanes.entry(lane).or_default();
        queue.held.insert(key.clone(), Vec::new());
        Some(HeldKey { lane, key, places, commits: queue.commits })
    }

    /// Takes a lane ahead of its waiting calls. If a group has the lane, the returned channel
    /// signals when that group has passed it on.
    pub(super) fn reclaim(&mut self, lane: Lane) -> Option<oneshot::Receiver<()>> {
        let queue = self.lanes.entry(lane).or_default();
        if !std::mem::replace(&mut queue.is_taken, true) || self.ready.contains(&lane) {
            self.ready.retain(|ready| *ready != lane);
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        queue.returning.push_back(sender);
        Some(receiver)
    }

    /// Returns a group to the lane that it has reclaimed. The result is the number of commits that
    /// this leader has made in the lane meanwhile, none of which concerned the key.
    pub(super) fn release_key(&mut self, group: &mut Group, held: &HeldKey) -> u64 {
        let queue = self.lanes.entry(held.lane).or_default();
        group.lanes = vec![held.lane];
        if !queue.is_certain {
            group.set_uncertain();
        }
        let (later, commits) = (queue.held.remove(&held.key), queue.commits - held.commits);
        self.put_back(later.unwrap_or_default());
        commits
    }
}
