//! Sends the rows of an import. A thread reads the file, and a stream carries batches to the node.
//! Backpressure from the node slows down the thread.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{Column, Expiry, ImportRow, Table};
use breccia_command::client::{Server, set};
use breccia_transfer::collection::is_redis;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_transfer::upload::{MESSAGE_BYTES, MESSAGE_ROWS_MAX, Upload, UploadOptions};
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::time::{Clock, SystemClock};
use breccia_types::version::too_far_ahead;
use futures::stream::{Stream, unfold};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::AllRows;
use super::erasure::ErasureCheck;
use super::repeats::Repeats;
use super::report::Report;

/// Messages that wait to be sent.
const MESSAGES_WAITING_MAX: usize = 4;
/// The delay after which a partly filled message is sent, because a pipe may stall for a long time.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest interval between two messages. The node aborts an import that is silent for five
/// minutes.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) const THREAD_FAILED: &str = "the thread that reads the file failed";

/// What an import may do.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowed {
    /// Write versions that are more than 366 days in the future.
    pub(super) future_versions: bool,
    /// Write to a service's table that already has rows.
    pub(super) overwrite: bool,
    /// Write only the rows whose keys are absent.
    pub(super) if_absent: bool,
    /// Connect to the leaders of the shards, beside the given nodes.
    pub(super) direct: bool,
    /// Leave the keys to the node, which generates one for each row whose key is empty.
    pub(super) derived_keys: bool,
    /// Send at most this many bytes of keys and values per second.
    pub(super) bandwidth: Option<u64>,
}

/// Sends all rows to a table, and returns their columns. If the file cannot be read to its end,
/// or the node ends the import early, the rows sent before may have been written.
pub(super) async fn send(
    server: &Server,
    table: &Table,
    (mut rows, erasure): (Box<dyn AllRows>, Option<ErasureCheck>),
    bar: &ProgressBar,
    allowed: Allowed,
) -> Result<(Report, Option<Vec<Column>>)> {
    let (sender, receiver) = mpsc::channel(MESSAGES_WAITING_MAX);
    let draft = Arc::<Mutex<Draft>>::default();
    let (messages, shown) = (messages(receiver, Arc::clone(&draft)), bar.clone());
    let name = &table.description().name;
    let is_redis = is_redis(name);
    let reading = tokio::task::spawn_blocking(move || {
        let mut report = Report::new(rows.names());
        let read = read(
            (&mut *rows, erasure),
            (is_redis, allowed),
            (&draft, &sender),
            &mut report,
            &shown,
        );
        let last = std::mem::take(&mut *draft.lock());
        // If the node has ended the import, it says why.
        let _ = sender.blocking_send(last.rows);
        (report, read.map(|()| rows.columns()))
    });
    let Allowed { future_versions, overwrite, if_absent, derived_keys, .. } = allowed;
    let upload = Upload::new(
        server,
        table.clone(),
        UploadOptions { future_versions, overwrite, if_absent, derived_keys },
    );
    // The leader of a row is not known before its key.
    let summary = if allowed.direct && !derived_keys {
        upload.send_directly(messages).await
    } else {
        upload.send(messages).await
    };
    let (report, read) = reading.await.context(THREAD_FAILED)?;
    bar.finish_and_clear();
    match (summary, read) {
        (Ok(summary), Ok(columns)) => {
            // A rejected part also leaves its collection incomplete, and is the better explanation.
            if summary.rows_failed == 0 {
                upload.check_collections().await?;
            }
            Ok((report.answered(name, summary), columns))
        }
        // The read error ended the import, so it is reported as the cause.
        (Ok(summary), Err(error)) => Err(error.context(format!(
            "the import stopped after writing {} rows and rejecting {} lines",
            summary.rows_written,
            summary.rows_failed + report.bad_lines,
        ))),
        (Err(_), Err(error)) => {
            Err(error.context("the import stopped, and some rows may have been written"))
        }
        (Err(failure), Ok(_)) => Err(failure.into()),
    }
}

/// A message that is being filled.
#[derive(Default)]
struct Draft {
    rows: Vec<ImportRow>,
    bytes: usize,
}

/// Fills the draft and sends it whenever it is full, until the file ends or the receiver is
/// dropped.
fn read(
    (rows, mut erasure): (&mut dyn AllRows, Option<ErasureCheck>),
    (is_redis, allowed): (bool, Allowed),
    (draft, sender): (&Mutex<Draft>, &mpsc::Sender<Vec<ImportRow>>),
    report: &mut Report,
    bar: &ProgressBar,
) -> Result<()> {
    let mut repeats = Repeats::default();
    let (now, mut has_warned) = (SystemClock.wall(), false);
    let mut sent_at = Instant::now();
    while let Some((line, row)) = rows.next()? {
        let row = match row.and_then(within_limits) {
            Ok(row) => row,
            Err(reason) => {
                report.note(line, reason, bar);
                continue;
            }
        };
        if !has_warned && let Some(problem) = row.version.and_then(|at| too_far_ahead(at, now)) {
            has_warned = true;
            bar.suspend(|| {
                eprintln!("warning: {} (and possibly others): {problem}", report.names.show(line))
            });
        }
        let is_new = allowed.derived_keys && row.key.is_empty();
        if !is_new && let Some(warning) = erasure.as_mut().and_then(|check| check.examine(&row)) {
            erasure = None;
            bar.suspend(|| eprintln!("{warning}"));
        }
        // Versions of a row share its key without replacing each other.
        if row.version.is_none() && !allowed.if_absent && !is_new {
            repeats.add(&row.key);
        }
        let mut open = draft.lock();
        open.bytes += row.key.len() + row.content.bytes().len();
        open.rows.push(to_import(row, is_redis).line(line));
        if open.rows.len() >= MESSAGE_ROWS_MAX || open.bytes >= MESSAGE_BYTES {
            let full = std::mem::take(&mut *open);
            open.rows.reserve_exact(full.rows.len());
            drop(open);
            let Ok(()) = sender.blocking_send(full.rows) else { return Ok(()) };
            if let Some(bandwidth) = allowed.bandwidth {
                let share = Duration::from_secs_f64(full.bytes as f64 / bandwidth as f64);
                while sent_at.elapsed() < share && !sender.is_closed() {
                    std::thread::sleep(share.saturating_sub(sent_at.elapsed()).min(PAUSE));
                }
                sent_at = Instant::now();
            }
        }
    }
    report.repeated_keys = repeats.count();
    if let Some(warning) = erasure.and_then(|check| check.finish(rows.fields()?)) {
        bar.suspend(|| eprintln!("{warning}"));
    }
    Ok(())
}

fn within_limits(row: ExportedRow) -> Result<ExportedRow, String> {
    let key = ("key", row.key.len(), KEY_BYTES_MAX);
    for (part, bytes, max) in [key, ("value", row.content.bytes().len(), VALUE_BYTES_MAX)] {
        if bytes > max {
            return Err(format!("the {part} has {bytes} bytes; at most {max} are allowed"));
        }
    }
    Ok(row)
}

fn to_import(row: ExportedRow, is_redis: bool) -> ImportRow {
    let ExportedRow { key, content, version, expires_at } = row;
    let (import, has_expiry) = match content {
        // Versions and states expire as their table says. A Redis collection has its own expiry.
        Content::Value(value) => (ImportRow::put(key, value), version.is_none() || is_redis),
        Content::State(state) => (ImportRow::put_state(key, state), false),
        Content::Deleted => (ImportRow::delete(key), false),
    };
    let expires_at = expires_at.filter(|_| has_expiry).map(Expiry::At);
    let import = set(import, expires_at, ImportRow::expiry);
    set(import, version, ImportRow::version)
}

/// The messages of an import, in row order. A message is sent when it is full, or after a pause.
/// After a long pause an empty message is sent, because a node aborts the import of a silent
/// client.
fn messages(
    full: mpsc::Receiver<Vec<ImportRow>>,
    draft: Arc<Mutex<Draft>>,
) -> impl Stream<Item = Vec<ImportRow>> {
    unfold((full, draft), |(mut full, draft)| async move {
        let began = Instant::now();
        let message = loop {
            if let Ok(message) = timeout(PAUSE, full.recv()).await {
                break message?;
            }
            let mut open = draft.lock();
            // A message that was filled since the pause ended has earlier rows than the draft.
            if let Ok(message) = full.try_recv() {
                break message;
            }
            if !open.rows.is_empty() || began.elapsed() >= SILENCE_MAX {
                break std::mem::take(&mut *open).rows;
            }
        };
        Some((message, (full, draft)))
    })
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pipe_that_pauses_has_its_rows_sent_in_order_and_does_not_silence_the_import() {
        let (sender, receiver) = mpsc::channel(2);
        let draft: Arc<Mutex<Draft>> = Arc::default();
        let mut messages = Box::pin(messages(receiver, Arc::clone(&draft)));
        let rows = |line| vec![ImportRow::put("k", "v").line(line)];
        draft.lock().rows = rows(2);
        sender.send(rows(1)).await.expect("somebody listens");
        assert_eq!(messages.next().await, Some(rows(1)));
        assert_eq!(messages.next().await, Some(rows(2)), "after a pause");
        let began = Instant::now();
        assert_eq!(messages.next().await, Some(Vec::new()));
        assert!(began.elapsed() >= SILENCE_MAX);
        drop(sender);
        assert_eq!(messages.next().await, None);
    }
}
