//! Reads rows on a thread, and passes them on in batches. A slow consumer slows down the thread.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use breccia_client::Column;
use breccia_transfer::exported::ExportedRow;
use breccia_transfer::exported::definition::Definition;
use breccia_transfer::upload::{MESSAGE_BYTES, MESSAGE_ROWS_MAX};
use futures::stream::{BoxStream, StreamExt, unfold};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::files::Names;
use super::lines::Numbered;
use super::table::RowForm;

/// The number of full batches that wait for the consumer.
const BATCHES_WAITING_MAX: usize = 4;
/// The delay after which a partly filled batch is passed on, because a pipe may stall for long.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest interval between two batches. A node aborts an import that is silent for five
/// minutes.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) const THREAD_FAILED: &str = "the thread that reads the file failed";

/// A file that is being read.
pub(super) trait Rows: Send {
    /// The next row, or the reason why the next line is invalid; `None` at the end.
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>>;

    /// What the table must be able to hold; `None` if the file is too empty to tell.
    fn kind(&self) -> Option<RowForm>;

    /// The columns that have values, once all rows are read; `None` if columns do not describe
    /// every row.
    fn columns(&self) -> Option<Vec<Column>>;

    /// The JSON of the definition that an export has in the file.
    fn definition(&self) -> Option<&[u8]> {
        None
    }

    /// Whether the file is an export that has the expiry time of every row that expires.
    fn has_expiry_times(&self) -> bool {
        false
    }

    /// Whether the file is an export that lacks its end marker, once all rows are read.
    fn is_cut_off(&self) -> bool {
        false
    }

    /// The names of all columns, in a format that lists them before the rows.
    fn names(&self) -> Option<Vec<String>> {
        None
    }

    /// The names of all columns, including those without values, once all rows are read.
    fn seen_names(&self) -> Vec<String> {
        self.names().unwrap_or_default()
    }

    /// Whether the file is an export from which no column of the table is missing.
    fn has_whole_rows(&self) -> bool {
        false
    }

    /// The columns with integers that no float holds, if their types are known only at the end.
    fn wide_columns(&self) -> Vec<String> {
        Vec::new()
    }

    /// Describes the values that were changed, once all rows are read.
    fn notes(&self) -> Vec<String>;
}

/// The rows of all sources of an import.
pub(super) trait AllRows: Send {
    /// The next row, or the reason why the next line is invalid; `None` at the end.
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>>;

    /// The names of the sources, for messages.
    fn names(&self) -> Names;

    /// What the table must be able to hold; `None` if the sources are too empty to tell.
    fn kind(&self) -> Option<RowForm>;

    /// The different definitions of tables that the sources carry, if they are exports.
    fn definitions(&self) -> &[Definition] {
        &[]
    }

    /// Whether the rows are meant to replace whole rows, as those of an export are.
    fn has_whole_rows(&self) -> bool;

    /// Whether the rows come from a pipe as they arrive.
    fn is_stream(&self) -> bool;

    /// The columns that have values; `None` if columns do not describe every row.
    fn columns(&self) -> Option<Vec<Column>>;

    /// The names of the columns that the table lacks, including those without values.
    fn new_names(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Consecutive rows and invalid lines, which fit one message.
pub(super) type Batch = Vec<Numbered<ExportedRow>>;
/// Returns the next row of a source, or `None` at its end.
type Next<S> = fn(&mut S) -> Result<Option<Numbered<ExportedRow>>>;

/// A batch that is being filled.
#[derive(Default)]
struct Draft {
    rows: Batch,
    bytes: usize,
}

/// Starts to read at most `bandwidth` bytes of keys and values per second. Returns the batches,
/// and a receiver that gets the source back at its end, or else the error that ended the batches.
pub(super) fn start<S: Send + 'static>(
    mut source: S,
    next: Next<S>,
    bandwidth: Option<u64>,
) -> (BoxStream<'static, Batch>, oneshot::Receiver<Result<S>>) {
    let (sender, receiver) = mpsc::channel(BATCHES_WAITING_MAX);
    let (on_end, ended) = oneshot::channel();
    let draft = Arc::<Mutex<Draft>>::default();
    let batches = batches(receiver, Arc::clone(&draft));
    // The runtime would wait for a blocking task at exit, although its pipe may never end.
    std::thread::spawn(move || {
        let read = read(|| next(&mut source), &draft, &sender, bandwidth);
        let last = std::mem::take(&mut *draft.lock());
        // A consumer that has stopped knows why.
        let _ = sender.blocking_send(last.rows);
        let _ = on_end.send(read.map(|()| source));
    });
    (batches, ended)
}

/// Fills the draft and sends it whenever it is full, until the source ends or the receiver is
/// dropped.
fn read(
    mut next: impl FnMut() -> Result<Option<Numbered<ExportedRow>>>,
    draft: &Mutex<Draft>,
    sender: &mpsc::Sender<Batch>,
    bandwidth: Option<u64>,
) -> Result<()> {
    let mut sent_at = Instant::now();
    while let Some((line, row)) = next()? {
        let mut open = draft.lock();
        open.bytes += row.as_ref().map_or(0, |row| row.key.len() + row.content.bytes().len());
        open.rows.push((line, row));
        if open.rows.len() >= MESSAGE_ROWS_MAX || open.bytes >= MESSAGE_BYTES {
            let full = std::mem::take(&mut *open);
            open.rows.reserve_exact(full.rows.len());
            drop(open);
            let Ok(()) = sender.blocking_send(full.rows) else { return Ok(()) };
            if let Some(bandwidth) = bandwidth {
                let share = Duration::from_secs_f64(full.bytes as f64 / bandwidth as f64);
                while sent_at.elapsed() < share && !sender.is_closed() {
                    std::thread::sleep(share.saturating_sub(sent_at.elapsed()).min(PAUSE));
                }
                sent_at = Instant::now();
            }
        }
    }
    Ok(())
}

/// Yields a batch when it is full, or after a pause, and an empty one after a long pause.
fn batches(full: mpsc::Receiver<Batch>, draft: Arc<Mutex<Draft>>) -> BoxStream<'static, Batch> {
    let batches = unfold((full, draft), |(mut full, draft)| async move {
        let began = Instant::now();
        let batch = loop {
            if let Ok(batch) = timeout(PAUSE, full.recv()).await {
                break batch?;
            }
            let mut open = draft.lock();
            // A batch that was filled since the pause ended has earlier rows than the draft.
            if let Ok(batch) = full.try_recv() {
                break batch;
            }
            if !open.rows.is_empty() || began.elapsed() >= SILENCE_MAX {
                break std::mem::take(&mut *open).rows;
            }
        };
        Some((batch, (full, draft)))
    });
    batches.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pipe_that_pauses_has_its_rows_sent_in_order_and_does_not_silence_the_import() {
        let (sender, receiver) = mpsc::channel(2);
        let draft: Arc<Mutex<Draft>> = Arc::default();
        let mut batches = batches(receiver, Arc::clone(&draft));
        let rows = |line| vec![(line, Err(String::new()))];
        draft.lock().rows = rows(2);
        sender.send(rows(1)).await.expect("somebody listens");
        assert_eq!(batches.next().await, Some(rows(1)));
        assert_eq!(batches.next().await, Some(rows(2)), "after a pause");
        let began = Instant::now();
        assert_eq!(batches.next().await, Some(Vec::new()));
        assert!(began.elapsed() >= SILENCE_MAX);
        drop(sender);
        assert_eq!(batches.next().await, None);
    }
}
