//! Writes the rows of a restore as a series of imports. One import would time out while a large
//! shard is fetched, and would report rejected rows only at its end.

use std::mem::take;

use breccia_client::{ImportRow, Request, Table};
use futures::stream;

use crate::client::{Server, set};
use crate::commands::import::{MESSAGE_BYTES, MESSAGE_ROWS_MAX};
use crate::exit::Failure;
use crate::payload;

/// The maximum number of messages in one import.
const IMPORT_MESSAGES_MAX: usize = 32;

/// Collects rows, and writes them in order.
#[derive(Default)]
pub(super) struct Sender<'a> {
    /// `None` if the rows are discarded.
    target: Option<(&'a Server, &'a Table)>,
    messages: Vec<Vec<ImportRow>>,
    /// The size of the keys and values in the last message.
    message_bytes: usize,
    /// The size of the keys and values in all messages.
    bytes: usize,
}

impl<'a> Sender<'a> {
    pub(super) fn new(server: &'a Server, table: &'a Table) -> Self {
        Self { target: Some((server, table)), ..Self::default() }
    }

    /// Returns a sender that writes nothing, for checking that a backup is readable.
    pub(super) fn discarding() -> Self {
        Self::default()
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

    /// Writes the collected rows. Fails unless the node confirms every one of them.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        let messages = take(&mut self.messages);
        self.bytes = 0;
        let rows: u64 = messages.iter().map(|message| message.len() as u64).sum();
        let Some((server, table)) = self.target.filter(|_| rows > 0) else { return Ok(()) };
        let import = table.import(stream::iter(messages)).overwrite().allow_future_versions();
        let summary = server.ask(set(import, server.timeout, Request::deadline)).await?;
        if summary.rows_written == rows {
            return Ok(());
        }
        let cause = summary.failures.first();
        let cause = cause.map(|row| format!(" (key {}: {})", payload::show(&row.key), row.message));
        let missing = rows.saturating_sub(summary.rows_written);
        Err(Failure::fix(format!("{missing} rows were rejected{}", cause.unwrap_or_default())))
    }
}
