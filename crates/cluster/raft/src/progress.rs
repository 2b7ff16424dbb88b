//! The leader's record of another replica's log, which determines what to send next.

use std::collections::VecDeque;
use std::time::Duration;

use breccia_types::LogIndex;

use crate::ballot::LogId;
use crate::log_ids::LogIds;
use crate::message::Appended;
use crate::moment::{Moment, Pace};

/// Maximum bytes of entries in one message, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Bytes of entries above which a message is *long*. A long message is never in flight together
/// with other entries, so it can use a separate connection, where it does not delay heartbeats.
pub const LONG_MESSAGE_BYTES: usize = 256 << 10;
/// Maximum number of messages with entries that may be in flight to a replica.
const WINDOW_MESSAGES: usize = 64;
/// Bytes of entries in flight at which sending pauses until a response arrives.
const WINDOW_BYTES: usize = 4 << 20;
/// The minimum throughput assumed for a replica's connection and log. The deadline of a message
/// grows with its size at this rate.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

/// The progress of another replica, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerProgress {
    /// Last index that is known to match the leader's log and to be durable on the replica.
    pub matched: LogIndex,
    /// Send time of the latest message that the replica has responded to.
    pub acked: Option<Moment>,
}

#[derive(Debug)]
pub(crate) struct ReplicationProgress {
    pub(crate) matched: LogIndex,
    pub(crate) acked: Option<Moment>,
    /// Index of the next entry to send.
    next: LogIndex,
    mode: SendMode,
    in_flight: VecDeque<InFlightAppend>,
    /// Send time of the last message.
    sent: Option<Moment>,
    /// Commit index in the last message sent.
    commit_sent: LogIndex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendMode {
    /// The point at which the logs match is unknown, so one message is sent at a time. Holds the
    /// send time of the outstanding probe, if there is one.
    Probing(Option<Moment>),
    /// Entries are sent without waiting for responses to earlier ones.
    Streaming,
    /// The next entries are being read from disk.
    Fetching,
    /// The entries that the replica needs were purged, so it is receiving a snapshot.
    Installing,
}

/// A message with entries that the replica has not acknowledged yet.
#[derive(Debug)]
struct InFlightAppend {
    last: LogIndex,
    bytes: usize,
    sent: Moment,
    /// Time after which the message is presumed lost.
    deadline: Moment,
}

/// The data to send to a replica next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextSend {
    /// The entries after `previous`. If there are none, an empty message checks whether the logs
    /// match.
    Entries { previous: LogId },
    /// A snapshot, because the entries that the replica needs were purged.
    Snapshot,
}

impl ReplicationProgress {
    /// Starts tracking a replica whose log is unknown. The first probe is for the entry before
    /// `next`.
    pub(crate) const fn new(next: LogIndex) -> Self {
        Self {
            matched: LogIndex::new(0),
            acked: None,
            next,
            mode: SendMode::Probing(None),
            in_flight: VecDeque::new(),
            sent: None,
            commit_sent: LogIndex::new(0),
        }
    }

    pub(crate) const fn view(&self) -> PeerProgress {
        PeerProgress { matched: self.matched, acked: self.acked }
    }

    /// The data to send now, if any.
    pub(crate) fn wants(&self, log: &LogIds) -> Option<NextSend> {
        let is_due = match self.mode {
            SendMode::Probing(sent) => sent.is_none(),
            SendMode::Streaming => self.next <= log.last().index && self.has_window(),
            SendMode::Fetching | SendMode::Installing => false,
        };
        is_due.then(|| {
            let previous = self.next.get().checked_sub(1).map(LogIndex::new);
            let previous = previous.and_then(|previous| log.at(previous));
            previous.map_or(NextSend::Snapshot, |previous| NextSend::Entries { previous })
        })
    }

    /// Whether a heartbeat is due. `read_arrived` is the arrival time of a read that needs a
    /// response from this replica.
    pub(crate) fn is_heartbeat_due(
        &self,
        now: Moment,
        pace: &Pace,
        read_arrived: Option<Moment>,
    ) -> bool {
        let Some(sent) = self.sent else { return true };
        now >= sent.after(pace.heartbeat) || read_arrived.is_some_and(|since| sent < since)
    }

    /// Whether the leader has yet to learn where the logs match, and whether the replica is
    /// reachable.
    pub(crate) const fn is_probing(&self) -> bool {
        matches!(self.mode, SendMode::Probing(_))
    }

    fn has_window(&self) -> bool {
        let bytes: usize = self.in_flight.iter().map(|sent| sent.bytes).sum();
        // Entries sent after a long message would overtake it.
        let has_long = self.in_flight.iter().any(|sent| sent.bytes > LONG_MESSAGE_BYTES);
        self.in_flight.len() < WINDOW_MESSAGES && bytes < WINDOW_BYTES && !has_long
    }

    /// Whether a message with `bytes` of entries must wait until all earlier messages have arrived.
    pub(crate) fn must_wait(&self, bytes: usize) -> bool {
        bytes > LONG_MESSAGE_BYTES && !self.in_flight.is_empty()
    }

    /// Records that a message with the commit index `committed` was sent.
    pub(crate) const fn on_sent(&mut self, now: Moment, committed: LogIndex) {
        self.sent = Some(now);
        self.commit_sent = committed;
    }

    /// The commit index that the replica knows, unless messages were lost.
    pub(crate) const fn commit_sent(&self) -> LogIndex {
        self.commit_sent
    }

    /// Records that `bytes` of entries up to `last` were sent. `last` is `None` if the message had
    /// no entries.
    pub(crate) fn on_entries(
        &mut self,
        last: Option<LogIndex>,
        bytes: usize,
        clock: (Moment, &Pace),
    ) {
        let (now, pace) = clock;
        if let Some(last) = last {
            let more = u64::try_from(bytes / BYTES_PER_SECOND_MIN).unwrap_or(u64::MAX);
            let deadline = now.after(pace.lease * 2 + Duration::from_secs(more));
            self.in_flight.push_back(InFlightAppend { last, bytes, sent: now, deadline });
        }
        match (&mut self.mode, last) {
            // The response to the probe determines the next index.
            (SendMode::Probing(sent), _) => *sent = Some(now),
            (_, Some(last)) => self.next = last.next(),
            _ => {}
        }
    }

    pub(crate) const fn on_fetching(&mut self) {
        self.mode = SendMode::Fetching;
    }

    /// Records that the disk read for this replica has finished or failed. Returns whether the
    /// entries are still needed.
    pub(crate) fn on_fetched(&mut self, first: LogIndex) -> bool {
        let is_wanted = self.mode == SendMode::Fetching && self.next == first;
        if is_wanted {
            self.mode = SendMode::Probing(None);
        }
        is_wanted
    }

    pub(crate) fn on_installing(&mut self) {
        self.mode = SendMode::Installing;
        self.in_flight.clear();
    }

    /// Records that a snapshot was installed up to `upto`, or failed. The replica is then probed
    /// again, because it may have advanced in the meantime.
    pub(crate) fn on_installed(&mut self, upto: Option<LogIndex>, log: &LogIds) {
        if self.mode == SendMode::Installing {
            self.probe(upto.unwrap_or_else(|| self.matched.max(log.base().index)).next());
        }
    }

    /// Restarts probing at index `next`, because the entries sent from there on may have been lost.
    pub(crate) fn probe(&mut self, next: LogIndex) {
        self.in_flight.clear();
        self.next = next;
        self.mode = SendMode::Probing(None);
    }

    /// Records that the messages in flight to the replica may have been lost.
    pub(crate) fn on_unreachable(&mut self) {
        match self.mode {
            SendMode::Probing(_) => self.probe(self.next),
            SendMode::Streaming => self.probe(self.matched.next()),
            SendMode::Fetching | SendMode::Installing => {}
        }
    }

    /// Treats the entries in flight as lost once the oldest of them is past its deadline.
    pub(crate) fn expire(&mut self, now: Moment) {
        if self.in_flight.front().is_some_and(|sent| sent.deadline < now) {
            self.on_unreachable();
        }
    }

    /// Handles a response that carries the leader's own ballot.
    pub(crate) fn on_appended(&mut self, answer: &Appended, log: &LogIds) {
        self.acked = self.acked.max(Some(answer.sent));
        if let Some(conflict) = answer.conflict {
            return self.on_conflict(answer, conflict, log);
        }
        self.matched = self.matched.max(answer.durable);
        while self.in_flight.pop_front_if(|sent| sent.last <= answer.received).is_some() {}
        match self.mode {
            SendMode::Probing(Some(sent)) if answer.sent >= sent && !self.is_overtaking(answer) => {
                self.next = answer.received.next();
                match self.in_flight.is_empty() {
                    true => self.mode = SendMode::Streaming,
                    false => self.pause(),
                }
            }
            SendMode::Streaming if self.has_lost(answer) => {
                self.next = answer.received.next();
                self.pause();
            }
            _ => {}
        }
    }

    /// Pauses after entries were lost on a working connection, which means that the replica cannot
    /// accept them at the moment. They are sent again once it has responded to the next heartbeat.
    fn pause(&mut self) {
        self.in_flight.clear();
        let after = |sent: Moment| Moment::new(sent.micros() + 1);
        self.mode = SendMode::Probing(self.sent.map(after));
    }

    /// Whether the acknowledged message overtook entries that are still in flight. This can happen
    /// because long messages use a separate connection.
    fn is_overtaking(&self, answer: &Appended) -> bool {
        let is_ahead =
            |first: &InFlightAppend| first.sent < answer.sent && first.bytes > LONG_MESSAGE_BYTES;
        self.in_flight.front().is_some_and(is_ahead)
    }

    /// Whether entries were lost: they did not arrive, but a later message did.
    fn has_lost(&self, answer: &Appended) -> bool {
        match self.in_flight.front() {
            Some(first) => first.sent < answer.sent && !self.is_overtaking(answer),
            // The replica had received everything that was sent and now has less, so it restarted.
            None => answer.received.next() < self.next && Some(answer.sent) >= self.acked,
        }
    }

    fn on_conflict(&mut self, answer: &Appended, conflict: LogId, log: &LogIds) {
        let is_news = match self.mode {
            SendMode::Probing(sent) => sent.is_none_or(|sent| answer.sent >= sent),
            SendMode::Streaming => true,
            SendMode::Fetching | SendMode::Installing => false,
        };
        if !is_news {
            return;
        }
        // The replica may have less than before, if it lost unsynced entries or its whole disk.
        self.matched = self.matched.min(conflict.index);
        let agreed = log.last_within(conflict);
        let is_in_log = agreed.index <= conflict.index && agreed.ballot <= conflict.ballot;
        // Without a common entry, choose an index whose predecessor is not in the log, which
        // triggers a snapshot.
        let next = if is_in_log { agreed.index.next() } else { log.base().index };
        let is_further_back = next < self.next;
        self.probe(next);
        if is_in_log && !is_further_back {
            // The replica accepts no entries at the moment, for example because it is installing a
            // snapshot.
            self.pause();
        }
    }
}
