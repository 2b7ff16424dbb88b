//! Writes the rows of a restore as a series of imports. One import would time out while a large
//! shard is fetched, and would report rejected rows only at its end.

use std::mem::take;

use breccia_client::{ImportRow, Table};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::payload;
use breccia_transfer::upload::{MESSAGE_BYTES, MESSAGE_ROWS_MAX, Upload, UploadOptions};
use breccia_types::Timestamp;
use futures::stream;

/// The maximum number of messages in one import.
const IMPORT_MESSAGES_MAX: usize = 32;

/// Collects rows, and writes them in order.
#[derive(Default)]
pub(super) struct Sender<'a> {
    /// `None` if the rows are discarded.
    upload: Option<Upload<'a>>,
    messages: Vec<Vec<ImportRow>>,
    /// The size of the keys and values in the last message.
    message_bytes: usize,
    /// The size of the keys and values in all messages.
    bytes: usize,
    /// The number of rows that were not written, because their keys existed.
    skipped: u64,
    if_absent: bool,
}

impl<'a> Sender<'a> {
    pub(super) fn new(server: &'a Server, table: &'a Table, if_absent: bool) -> Self {
        let options = UploadOptions {
            future_versions: true,
            overwrite: true,
            if_absent,
            ..UploadOptions::default()
        };
        Self {
            upload: Some(Upload::new(server, table.clone(), options)),
            if_absent,
            ..Self::default()
        }
    }

    /// Returns a sender that writes nothing, for checking that a backup is readable.
    pub(super) fn discarding() -> Self {
        Self::default()
    }

    /// Returns the version to send for a Redis collection with this revision. An import of absent
    /// rows stores the preceding one.
    pub(super) const fn version_of(&self, revision: Timestamp) -> Timestamp {
        if self.if_absent { revision.next() } else { revision }
    }

    /// Adds a row whose key and value have this many bytes.
    pub(super) async fn add(&mut self, bytes: usize, row: ImportRow) -> Result<(), Failure> {
        self.bytes += bytes;
        self.message_bytes += bytes;
        match self.messages.last_mut() {
            Some(last) if last.len() < MESSAGE_ROWS_MAX && self.message_bytes <= MESSAGE_BYTES => {
                last.push(row);
            }
            _ => {
                self.messages.push(vec![row]);
                self.message_bytes = bytes;
            }
        }
        let is_full = self.messages.len() >= IMPORT_MESSAGES_MAX
            || self.bytes >= IMPORT_MESSAGES_MAX * MESSAGE_BYTES;
        if is_full { self.flush().await } else { Ok(()) }
    }

    /// Writes the last rows, and checks that the Redis collections have kept all their parts.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.flush().await?;
        if self.skipped > 0 {
            return Err(Failure::fix(format!(
                "{} rows were left as they are, because their keys were written during the restore",
                self.skipped
            )));
        }
        let Some(upload) = &self.upload else { return Ok(()) };
        upload.check_collections().await
    }

    /// Writes the collected rows. Fails unless the node confirms every one of them.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        let messages = take(&mut self.messages);
        self.bytes = 0;
        let rows: u64 = messages.iter().map(|message| message.len() as u64).sum();
        let Some(upload) = self.upload.as_ref().filter(|_| rows > 0) else { return Ok(()) };
        let summary = upload.send(stream::iter(messages)).await?;
        self.skipped += summary.rows_skipped;
        let missing = rows.saturating_sub(summary.rows_written + summary.rows_skipped);
        if missing == 0 {
            return Ok(());
        }
        let cause = summary.failures.first();
        let cause = cause.map(|row| format!(" (key {}: {})", payload::show(&row.key), row.message));
        Err(Failure::fix(format!("{missing} rows were rejected{}", cause.unwrap_or_default())))
    }
}
