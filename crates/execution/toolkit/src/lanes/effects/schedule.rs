//! The order in which a leader attempts its shard's effects.
//!
//! Each method has its own queue, so that a slow external system delays only its own effects.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use breccia_shard::commit::pending::{CallId, RETRY_DELAY_MAX};
use breccia_types::Timestamp;

/// The names of a service and of one of its methods.
pub(super) type MethodName = Arc<(String, String)>;

/// The effects of a shard that are not known to have ended.
#[derive(Default)]
pub(super) struct Schedule {
    /// The position of each effect's method in `methods`, and its state.
    effects: HashMap<CallId, (usize, State)>,
    methods: Vec<MethodQueue>,
    delayed: BTreeSet<(Timestamp, CallId)>,
}

#[derive(Clone, Copy)]
enum State {
    Delayed {
        until: Timestamp,
    },
    Ready,
    /// An attempt is in progress. It `is_outdated` if the record may have changed since it began.
    Started {
        is_outdated: bool,
    },
}

struct MethodQueue {
    name: MethodName,
    ready: VecDeque<CallId>,
    started: usize,
}

impl Schedule {
    /// Adds an effect whose next attempt is due at `due`.
    pub(super) fn add(&mut self, id: CallId, method: (&str, &str), due: Timestamp, now: Timestamp) {
        let is_named =
            |queue: &MethodQueue| (queue.name.0.as_str(), queue.name.1.as_str()) == method;
        let at = self.methods.iter().position(is_named).unwrap_or_else(|| {
            let name = Arc::new((method.0.to_owned(), method.1.to_owned()));
            self.methods.push(MethodQueue { name, ready: VecDeque::new(), started: 0 });
            self.methods.len() - 1
        });
        self.delay(id, at, due, now);
    }

    /// Returns the effects to attempt now. Each must be returned with [`Schedule::finish`].
    pub(super) fn start(
        &mut self,
        now: Timestamp,
        concurrency: impl Fn(&MethodName) -> usize,
    ) -> Vec<(CallId, MethodName)> {
        while let Some(&(_, id)) = self.delayed.first().filter(|(until, _)| *until <= now) {
            self.revisit(id);
        }
        let mut started = Vec::new();
        for (at, queue) in self.methods.iter_mut().enumerate() {
            let most = concurrency(&queue.name);
            while queue.started < most
                && let Some(id) = queue.ready.pop_front()
            {
                queue.started += 1;
                self.effects.insert(id, (at, State::Started { is_outdated: false }));
                started.push((id, Arc::clone(&queue.name)));
            }
        }
        started
    }

    /// Records the end of an attempt. The effect is forgotten unless it has a time to run again.
    pub(super) fn finish(&mut self, id: CallId, again_at: Option<Timestamp>, now: Timestamp) {
        let Some((at, state)) = self.effects.remove(&id) else { return };
        if let Some(queue) = self.methods.get_mut(at) {
            queue.started = queue.started.saturating_sub(1);
        }
        if let Some(again_at) = again_at {
            let is_outdated = matches!(state, State::Started { is_outdated: true });
            self.delay(id, at, if is_outdated { now } else { again_at }, now);
        }
    }

    /// The time at which the first delay ends.
    pub(super) fn next_due(&self) -> Timestamp {
        self.delayed.first().map_or(Timestamp::MAX, |(until, _)| *until)
    }

    /// Ends the delay of an effect, so that its record is read again.
    pub(super) fn revisit(&mut self, id: CallId) {
        let Some((at, state)) = self.effects.get_mut(&id) else { return };
        match *state {
            State::Delayed { until } => {
                self.delayed.remove(&(until, id));
                *state = State::Ready;
                if let Some(queue) = self.methods.get_mut(*at) {
                    queue.ready.push_back(id);
                }
            }
            State::Started { .. } => *state = State::Started { is_outdated: true },
            State::Ready => {}
        }
    }

    /// Ends all delays.
    pub(super) fn revisit_all(&mut self) {
        while let Some(&(_, id)) = self.delayed.first() {
            self.revisit(id);
        }
    }

    fn delay(&mut self, id: CallId, method: usize, until: Timestamp, now: Timestamp) {
        // A parked effect is read again too, in case a notification was missed.
        let until = until.min(now.saturating_add(RETRY_DELAY_MAX));
        self.effects.insert(id, (method, State::Delayed { until }));
        self.delayed.insert((until, id));
    }
}
