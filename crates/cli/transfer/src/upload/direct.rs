//! Sends the rows of a large import to the leaders of their shards.
//!
//! The import starts through the given node, and changes over once the leaders have responded, so
//! an unreachable address delays nothing. Each segment is then divided among the leaders, and the
//! given node gets the rows that they do not confirm. A segment starts only when the previous one
//! is written, so the rows of a key keep their order even if its leader changes. If their order
//! does not matter, two segments overlap, so that no leader waits for the slowest.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_client::direct::{DirectOptions, Division, Leaders};
use breccia_client::{ImportRow, ImportSummary, Table, TableId};
use breccia_command::exit::Failure;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, Stream, StreamExt, poll_fn, unfold};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{SEGMENT_BYTES, Segment, Upload, add_summary, memory_of, next_segment};
use crate::collection::is_redis;

/// The memory of the rows after which an import looks for the leaders.
const LARGE_BYTES: usize = 4 << 20;
/// How long an import that has found no leaders waits before it looks again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// The memory of the rows that a segment has for each leader.
const SHARE_BYTES: usize = 8 << 20;
/// The memory of its rows at which a segment ends, however many leaders there are.
const DIVIDED_BYTES_MAX: usize = 64 << 20;

impl Upload<'_> {
    /// Like [`Upload::send`], but also connects to the leaders if there are many rows.
    pub async fn send_directly(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>> + Send + 'static,
    ) -> Result<ImportSummary, Failure> {
        if is_redis(&self.table.description().name) {
            return self.send(messages).await;
        }
        // A staged copy keeps the id with which it was opened.
        let is_opened = self.table.description().id != TableId::default();
        let target = if is_opened { self.table.clone() } else { self.target().await? };
        let source = Arc::new(Mutex::new(Box::pin(messages.fuse())));
        let remaining = || {
            let source = Arc::clone(&source);
            poll_fn(move |context| source.lock().poll_next_unpin(context))
        };
        let (on_large, large) = oneshot::channel();
        let (on_found, found) = oneshot::channel::<()>();
        let first = announce_large(remaining(), on_large).take_until(found);
        let mut starting = pin!(self.send_through_server(first, &target));
        let finding = async {
            large.await.ok()?;
            let options = DirectOptions {
                if_absent: self.options.if_absent,
                future_versions: self.options.future_versions,
            };
            loop {
                let leaders = Leaders::find(self.server, target.description(), options).await;
                if leaders.is_some() {
                    return leaders;
                }
                tokio::time::sleep(SEARCH_INTERVAL).await;
            }
        };
        let leaders = tokio::select! {
            summary = starting.as_mut() => return summary,
            Some(leaders) = finding => leaders,
        };
        drop(on_found);
        let mut total = starting.await?;
        self.announce(&total);
        tokio::select! {
            sent = self.send_divided(remaining(), &leaders, &target, &mut total) => sent?,
            never = leaders.follow() => match never {},
        }
        Ok(total)
    }

    async fn send_through_server(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>> + Send + 'static,
        target: &Table,
    ) -> Result<ImportSummary, Failure> {
        if self.server.can_fail_over() {
            return self.send_segments(messages, target).await;
        }
        let import = self.request(messages).table_id(target.description().id);
        import.progress(self.progress.clone()).await.map_err(|error| self.failed(error))
    }

    async fn send_divided(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>> + Unpin,
        leaders: &Leaders,
        target: &Table,
        total: &mut ImportSummary,
    ) -> Result<(), Failure> {
        let overlap = if self.options.any_order { 2 } else { 1 };
        let segments = unfold((messages, LARGE_BYTES), move |(mut messages, bytes)| async move {
            let segment = next_segment(&mut messages, bytes).await?;
            let bytes = (leaders.count() * SHARE_BYTES).clamp(SEGMENT_BYTES, DIVIDED_BYTES_MAX);
            Some((segment, (messages, bytes / overlap)))
        });
        let mut segments = pin!(segments.fuse());
        let mut writing = FuturesUnordered::new();
        let mut next = None;
        loop {
            if let Some(segment) = next.take_if(|_| writing.len() < overlap) {
                writing.push(self.send_shares(segment, leaders, target));
            }
            tokio::select! {
                Some(segment) = segments.next(), if next.is_none() => next = Some(segment),
                Some(summary) = writing.next() => {
                    add_summary(total, summary?);
                    self.announce(total);
                }
                else => return Ok(()),
            }
        }
    }

    async fn send_shares(
        &self,
        segment: Segment,
        leaders: &Leaders,
        target: &Table,
    ) -> Result<ImportSummary, Failure> {
        let Division { shares, others } = if self.obstacle_to_resending(&segment, target).is_none()
        {
            leaders.divide(segment)
        } else {
            Division { shares: Vec::new(), others: segment }
        };
        let direct = join_all(shares.into_iter().map(|share| leaders.send(share)));
        let (outcomes, forwarded) = tokio::join!(direct, self.forward(others, target));
        let mut total = forwarded?;
        let mut returned = Segment::new();
        for outcome in outcomes {
            if outcome.is_broken && self.options.if_absent {
                eprintln!(
                    "warning: a node did not confirm its rows; those that it has written will \
                     count as left alone"
                );
            }
            add_summary(&mut total, outcome.summary);
            returned.extend(outcome.returned);
        }
        add_summary(&mut total, self.forward(returned, target).await?);
        Ok(total)
    }

    /// Sends rows through the given node, which forwards and retries them.
    async fn forward(&self, segment: Segment, target: &Table) -> Result<ImportSummary, Failure> {
        if segment.is_empty() {
            return Ok(ImportSummary::default());
        }
        self.send_segment(&segment, target, false).await
    }
}

/// Passes messages on, and signals when they have reached [`LARGE_BYTES`].
fn announce_large(
    messages: impl Stream<Item = Vec<ImportRow>>,
    on_large: oneshot::Sender<()>,
) -> impl Stream<Item = Vec<ImportRow>> {
    let mut on_large = Some(on_large);
    let mut bytes = 0;
    messages.inspect(move |message| {
        if bytes < LARGE_BYTES {
            bytes += memory_of(message);
        }
        if let Some(on_large) = on_large.take_if(|_| bytes >= LARGE_BYTES) {
            let _ = on_large.send(());
        }
    })
}
