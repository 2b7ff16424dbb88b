//! The writes of a connection that have not been replied to.

use std::collections::HashSet;
use std::time::Duration;

use breccia_types::RequestError;
use breccia_types::strings::{StringReply, StringWrite};
use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::Pipeline;
use crate::command::WriteReply;
use crate::front::InFlight;
use crate::limits::WRITE_BYTES_GATHERED_MAX;
use crate::messages::receivers;
use crate::messages::waiters::Baton;

/// How long a command waits for the blocked clients that earlier writes of its connection woke.
const SERVED_WITHIN: Duration = Duration::from_secs(1);

/// The writes of a connection that are gathered or in flight.
#[derive(Default)]
pub(super) struct PendingWrites {
    gathered: Vec<StringWrite>,
    gathered_bytes: usize,
    in_flight: Vec<SubmittedWrites>,
    /// The keys that the writes affect. They are recorded only when a read needs them.
    keys: HashSet<Bytes>,
    /// The number of gathered writes whose keys have been recorded.
    noted: usize,
    /// The keys of command lists that have not been recorded.
    pub(super) listed_keys: Vec<Bytes>,
    /// Whether a write may affect any key.
    pub(super) affect_all: bool,
    /// Each token is canceled once the blocked clients that a write woke have been served.
    serving: Vec<CancellationToken>,
}

/// Writes that were handed to the node together.
enum SubmittedWrites {
    Going(Box<dyn InFlight>),
    Done(Vec<Result<StringReply, RequestError>>),
}

impl PendingWrites {
    /// Frees the buffers that are kept between batches.
    pub(super) fn free_buffers(&mut self) {
        (self.keys, self.listed_keys) = Default::default();
    }

    fn note_keys(&mut self) {
        for write in self.gathered.iter().skip(self.noted) {
            self.keys.extend(write.keys().cloned());
        }
        self.keys.extend(self.listed_keys.drain(..));
        self.noted = self.gathered.len();
    }
}

impl Pipeline {
    /// Gathers a write, and reserves a place for its reply.
    pub(super) async fn write(&mut self, write: StringWrite, shown: WriteReply) {
        self.gather([write]).await;
        if self.is_muted { self.replies.expect_nothing(1) } else { self.replies.expect(shown) }
    }

    pub(super) async fn gather(&mut self, writes: impl IntoIterator<Item = StringWrite>) {
        let pending = &mut self.writes;
        for write in writes {
            pending.affect_all |= matches!(write, StringWrite::Flush);
            pending.gathered_bytes += write.bytes();
            pending.gathered.push(write);
        }
        if pending.gathered_bytes > WRITE_BYTES_GATHERED_MAX {
            pending.note_keys();
            self.launch().await;
        }
    }

    /// Passes the gathered writes to the node, after the earlier ones. This happens immediately if
    /// the earlier writes are already queued for this node's logs, and otherwise once they
    /// complete.
    async fn launch(&mut self) {
        let pending = &mut self.writes;
        if pending.gathered.is_empty() {
            return;
        }
        if let Some(last) = pending.in_flight.last_mut()
            && let SubmittedWrites::Going(before) = last
            && !before.let_follow()
        {
            *last = SubmittedWrites::Done(before.await);
        }
        let writes = std::mem::take(&mut pending.gathered);
        pending.in_flight.push(SubmittedWrites::Going(self.front.node.write(writes)));
        pending.gathered_bytes = 0;
        pending.noted = 0;
    }

    /// Waits for every write, so that all replies up to here can be sent.
    pub(super) async fn await_writes(&mut self) {
        if !self.replies.is_expecting() {
            return;
        }
        self.launch().await;
        let mut outcomes = Vec::new();
        for writes in self.writes.in_flight.drain(..) {
            let some = match writes {
                SubmittedWrites::Going(writes) => writes.await,
                SubmittedWrites::Done(outcomes) => outcomes,
            };
            if outcomes.is_empty() {
                outcomes = some;
            } else {
                outcomes.extend(some);
            }
        }
        for outcome in &mut outcomes {
            if let Ok(StringReply::Encoded { reply, signals }) = outcome {
                self.count_receivers(reply, signals).await;
                self.signal(signals, Vec::new());
            }
        }
        self.replies.fill_in(outcomes);
        let pending = &mut self.writes;
        pending.keys.clear();
        pending.listed_keys.clear();
        (pending.noted, pending.affect_all) = (0, false);
    }

    /// Completes the reply of a script that returns the result of PUBLISH.
    pub(super) async fn count_receivers(&mut self, reply: &mut Bytes, signals: &mut Bytes) {
        if receivers::may_be_missing(reply, signals) {
            let peers = self.front.databases().peers();
            Box::pin(receivers::fill_in(&self.front.shared.hub, peers, reply, signals)).await;
        }
    }

    /// Handles the signals of a command list. The clients that it wakes receive these batons.
    pub(super) fn signal(&mut self, signals: &Bytes, batons: Vec<Baton>) {
        if !signals.is_empty() {
            let peers = self.front.databases().peers();
            let serving = self.front.shared.hub.signal_with(signals.clone(), peers, batons);
            self.writes.serving.extend(serving);
        }
    }

    /// Waits until the blocked clients on this node that completed writes woke have been served.
    pub(super) async fn await_served(&mut self) {
        if !self.writes.serving.is_empty() {
            let serving = std::mem::take(&mut self.writes.serving);
            let all = futures::future::join_all(serving.iter().map(CancellationToken::cancelled));
            let _ = Box::pin(tokio::time::timeout(SERVED_WITHIN, all)).await;
        }
    }

    /// Waits for every write, and for its effects on blocked clients.
    pub(super) async fn settle(&mut self) {
        self.await_writes().await;
        self.await_served().await;
    }

    /// Waits for the pending writes if any of them affects one of these keys.
    pub(super) async fn before_read<'k>(&mut self, mut keys: impl Iterator<Item = &'k [u8]>) {
        if self.replies.is_expecting() {
            self.writes.note_keys();
            if self.writes.affect_all || keys.any(|key| self.writes.keys.contains(key)) {
                self.settle().await;
            }
        }
    }
}
