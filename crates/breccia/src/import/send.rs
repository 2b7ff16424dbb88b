//! Sends rows: a thread reads the file, and a stream carries batches to the node, which
//! holds the thread back when it cannot keep up.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{Expiry, ImportRow, ImportSummary};
use futures::stream::{Stream, unfold};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::lines::BadLine;
use super::members::Columns;
use super::rows::Rows;
use crate::client::{Server, set};
use crate::exported::{Content, ExportedRow};

/// Rows of one message.
const MESSAGE_ROWS_MAX: usize = 2_000;
/// Bytes of keys and values after which a message is sent.
const MESSAGE_BYTES: usize = 512 << 10;
/// Messages that wait to be sent.
const MESSAGES_WAITING_MAX: usize = 4;
/// After how long a pause rows are sent that do not fill a message: a pipe may have no more for
/// long.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the node may hear nothing of an import; it gives up after five minutes.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Bad lines that are shown; the others are counted.
pub(crate) const BAD_LINES_SHOWN: usize = 20;

/// What the reading thread found.
#[derive(Debug, Default)]
pub(crate) struct BadLines {
    /// The first of them.
    pub(crate) first: Vec<BadLine>,
    /// How many there are.
    pub(crate) count: u64,
}

/// What became of the rows.
#[derive(Debug)]
pub(crate) struct Sent {
    /// What the node says.
    pub(crate) summary: ImportSummary,
    /// Lines that were no rows.
    pub(crate) bad: BadLines,
    /// As [`Rows::columns`].
    pub(crate) columns: Option<Columns>,
    /// Rows that had the key of an earlier one, as far as these are remembered.
    pub(crate) repeated: u64,
}

/// Keys that are remembered, by a digest of each, to count those that come again.
const KEYS_REMEMBERED_MAX: usize = 4 << 20;

/// Counts keys that come again.
#[derive(Debug, Default)]
struct Keys {
    seen: HashSet<u64>,
    hasher: RandomState,
    repeated: u64,
}

impl Keys {
    fn take(&mut self, key: &[u8]) {
        let digest = self.hasher.hash_one(key);
        let is_known = match self.seen.len() < KEYS_REMEMBERED_MAX {
            true => !self.seen.insert(digest),
            false => self.seen.contains(&digest),
        };
        self.repeated += u64::from(is_known);
    }
}

/// Sends all rows to a table.
///
/// # Errors
/// If the file cannot be read to its end, or the node ends the import early; the rows sent
/// before may have been written.
pub(crate) async fn send(
    server: &Server,
    table: &str,
    rows: Rows,
    bar: &ProgressBar,
) -> Result<Sent> {
    let (sender, receiver) = mpsc::channel(MESSAGES_WAITING_MAX);
    let (draft, (bad, keys)) = (Arc::default(), Default::default());
    let reader = Reader { rows, sender, draft: Arc::clone(&draft), bar: bar.clone(), bad, keys };
    let reading = tokio::task::spawn_blocking(move || reader.run());
    let messages = Messages { receiver, draft, sent_at: Instant::now() };
    let summary = server.ask(server.rows_of(table).import(messages.stream())).await;
    let (bad, repeated, read) = reading.await.context("the thread that reads the file failed")?;
    match (summary, read) {
        (Ok(summary), Ok(columns)) => Ok(Sent { summary, bad, columns, repeated }),
        // What the file did is the cause of what the import did.
        (Ok(summary), Err(error)) => Err(error.context(format!(
            "{} rows before that are written, {} lines are refused",
            summary.rows_written,
            summary.rows_failed + bad.count,
        ))),
        (Err(_), Err(error)) => Err(error.context("some of the rows before that are written")),
        (Err(failure), Ok(_)) => Err(failure.into()),
    }
}

/// A message that is being filled.
#[derive(Default)]
struct Draft {
    rows: Vec<ImportRow>,
    bytes: usize,
}

/// The messages of an import, in the order of their rows.
struct Messages {
    receiver: mpsc::Receiver<Vec<ImportRow>>,
    draft: Arc<Mutex<Draft>>,
    sent_at: Instant,
}

impl Messages {
    fn stream(self) -> impl Stream<Item = Vec<ImportRow>> {
        unfold(self, |mut messages| async { Some((messages.next().await?, messages)) })
    }

    /// The next message: a full one, or after a pause what there is, or after a long one an empty
    /// one, because a node gives up a silent client.
    async fn next(&mut self) -> Option<Vec<ImportRow>> {
        let message = loop {
            if let Ok(message) = timeout(PAUSE, self.receiver.recv()).await {
                break message?;
            }
            let mut draft = self.draft.lock();
            // One that was filled since the pause ended has earlier rows.
            if let Ok(message) = self.receiver.try_recv() {
                break message;
            }
            if !draft.rows.is_empty() || self.sent_at.elapsed() >= SILENCE_MAX {
                break std::mem::take(&mut *draft).rows;
            }
        };
        self.sent_at = Instant::now();
        Some(message)
    }
}

struct Reader {
    rows: Rows,
    sender: mpsc::Sender<Vec<ImportRow>>,
    draft: Arc<Mutex<Draft>>,
    bar: ProgressBar,
    bad: BadLines,
    keys: Keys,
}

impl Reader {
    /// Sends all rows up to the end, or to where the file cannot be read.
    fn run(mut self) -> (BadLines, u64, Result<Option<Columns>>) {
        let columns = self.read();
        (self.bad, self.keys.repeated, columns)
    }

    fn read(&mut self) -> Result<Option<Columns>> {
        loop {
            let next = match self.rows.next() {
                Ok(Some(next)) => next,
                end => {
                    let last = std::mem::take(&mut *self.draft.lock());
                    self.send(last);
                    return end.map(|_| self.rows.columns());
                }
            };
            let full = match next {
                Err(bad) => {
                    self.note(bad);
                    None
                }
                Ok((line, row)) => {
                    // Versions of a row have its key, and replace nothing.
                    if row.version.is_none() {
                        self.keys.take(&row.key);
                    }
                    let mut draft = self.draft.lock();
                    draft.bytes += row.key.len() + row.content.bytes().len();
                    draft.rows.push(to_import(line, row));
                    let is_full =
                        draft.rows.len() >= MESSAGE_ROWS_MAX || draft.bytes >= MESSAGE_BYTES;
                    is_full.then(|| std::mem::take(&mut *draft))
                }
            };
            if let Some(full) = full
                && !self.send(full)
            {
                // The node ended the import, and says why.
                return Ok(None);
            }
        }
    }

    /// Whether somebody still listens.
    fn send(&self, message: Draft) -> bool {
        self.sender.blocking_send(message.rows).is_ok()
    }

    fn note(&mut self, bad: BadLine) {
        self.bad.count += 1;
        if self.bad.first.len() < BAD_LINES_SHOWN {
            self.bar.suspend(|| eprintln!("line {}: {}", bad.number, bad.reason));
            self.bad.first.push(bad);
        }
    }
}

fn to_import(line: u64, row: ExportedRow) -> ImportRow {
    let ExportedRow { key, content, version, expires_at } = row;
    let (import, has_expiry) = match content {
        // Versions and states expire as their table says, and not by themselves.
        Content::Value(value) => (ImportRow::put(key, value), version.is_none()),
        Content::State(state) => (ImportRow::put_state(key, state), false),
        Content::Deleted => (ImportRow::delete(key), false),
    };
    let expires_at = expires_at.filter(|_| has_expiry).map(Expiry::At);
    let import = set(import, expires_at, ImportRow::expiry);
    set(import, version, ImportRow::version).line(line)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pipe_that_pauses_has_its_rows_sent_in_order_and_does_not_silence_the_import() {
        let (sender, receiver) = mpsc::channel(2);
        let draft: Arc<Mutex<Draft>> = Arc::default();
        let messages = Messages { receiver, draft: Arc::clone(&draft), sent_at: Instant::now() };
        let mut messages = Box::pin(messages.stream());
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
