//! Writes the rows of an import or a restore, through another node if its own is lost.
//!
//! With several nodes, the rows are sent in *segments*: imports that are short enough to stay in
//! memory until they are confirmed. A row replaces a row, and a part stores its members by name or
//! index, so a segment can usually be sent again. A lost node may only be suspended, however, and
//! write its segment later. The upload therefore fails if that could undo another of its rows.

mod collections;
mod direct;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::import_row::Content;
use breccia_client::{
    Code, Error, Import, ImportProgress, ImportRow, ImportSummary, Request, Table, TableKind,
};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::payload;
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::collections::Collections;
use crate::collection::{is_part, is_redis};

/// The maximum number of rows in a message.
pub const MESSAGE_ROWS_MAX: usize = 2_000;
/// Bytes of keys and values after which a message is sent.
pub const MESSAGE_BYTES: usize = 512 << 10;

/// The memory of its rows at which a segment ends. Two segments exist at a time.
const SEGMENT_BYTES: usize = 16 << 20;
/// How long a segment waits for more rows after its first.
const SEGMENT_DELAY_MAX: Duration = Duration::from_secs(1);
/// How often one segment is sent again.
const RESENDS_MAX: usize = 3;
/// The number of rejected rows that a summary lists.
const FAILURES_MAX: usize = 100;

/// The messages of one import.
type Segment = Vec<Vec<ImportRow>>;

/// The options of the imports of an upload.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadOptions {
    /// Write versions that are more than 366 days in the future.
    pub future_versions: bool,
    /// Write to a service's table that already has rows.
    pub overwrite: bool,
    /// Write only the rows whose keys are absent.
    pub if_absent: bool,
    /// The node generates a key for each row whose key is empty.
    pub derived_keys: bool,
}

/// The rows that one command writes to a table. Clones share their state.
#[derive(Clone)]
pub struct Upload<'a> {
    server: &'a Server,
    table: Table,
    options: UploadOptions,
    collections: Arc<Mutex<Collections>>,
    unconfirmed: Arc<Mutex<Unconfirmed>>,
    progress: watch::Sender<ImportProgress>,
}

impl<'a> Upload<'a> {
    /// Begins an upload, without sending anything.
    pub fn new(server: &'a Server, table: Table, options: UploadOptions) -> Self {
        Self {
            server,
            table,
            options,
            collections: Arc::default(),
            unconfirmed: Arc::default(),
            progress: watch::Sender::default(),
        }
    }

    /// The rows that the current call of a sending method is known to have written and rejected.
    pub fn progress(&self) -> watch::Receiver<ImportProgress> {
        self.progress.subscribe()
    }

    fn announce(&self, total: &ImportSummary) {
        let ImportSummary { rows_written, rows_failed, rows_skipped, .. } = *total;
        self.progress.send_replace(ImportProgress { rows_written, rows_failed, rows_skipped });
    }

    /// Writes rows. After a failure, any of them may have been written.
    pub async fn send(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>> + Send + 'static,
    ) -> Result<ImportSummary, Failure> {
        let has_collections = is_redis(&self.table.description().name);
        if has_collections && self.options.if_absent {
            // Only a node that sees all parts can tell a skipped collection from a disturbed one.
            return self.server.ask(self.request(messages).progress(self.progress.clone())).await;
        }
        let collections = Arc::clone(&self.collections);
        let messages = messages.inspect(move |rows| {
            if has_collections {
                let mut collections = collections.lock();
                rows.iter().for_each(|row| collections.note(row.as_ref()));
            }
        });
        if self.server.can_fail_over() {
            return self.send_segments(messages, &self.target().await?).await;
        }
        self.server.ask(self.request(messages).progress(self.progress.clone())).await
    }

    /// Fails if a Redis collection that was sent since the last check has lost members.
    pub async fn check_collections(&self) -> Result<(), Failure> {
        let collections = std::mem::take(&mut *self.collections.lock());
        collections.check(self.server, &self.table).await
    }

    /// Fails if a lost node could still write rows of this upload.
    pub fn check_settled(&self) -> Result<(), Failure> {
        if self.unconfirmed.lock().rows.is_empty() {
            return Ok(());
        }
        Err(cannot_continue("that node could still undo later writes".to_owned()))
    }

    /// The table that has the name now. Its id keeps all imports of the upload to one table.
    async fn target(&self) -> Result<Table, Failure> {
        self.server.ask(self.server.table(&self.table.description().name)).await
    }

    fn request<S: Stream<Item = Vec<ImportRow>>>(&self, messages: S) -> Request<Import<S>> {
        let mut import = set(self.table.import(messages), self.server.timeout, Request::deadline);
        if self.options.future_versions {
            import = import.allow_future_versions();
        }
        if self.options.overwrite {
            import = import.overwrite();
        }
        if self.options.if_absent {
            import = import.if_absent();
        }
        import
    }

    async fn send_segments(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>>,
        target: &Table,
    ) -> Result<ImportSummary, Failure> {
        let mut messages = pin!(messages.fuse());
        let mut total = ImportSummary::default();
        let mut next = next_segment(&mut messages, SEGMENT_BYTES).await;
        while let Some(segment) = next {
            let writing = self.send_segment(&segment, target, total.rows_written > 0);
            let reading = async { Ok(next_segment(&mut messages, SEGMENT_BYTES).await) };
            let (summary, following) = tokio::try_join!(writing, reading)?;
            next = following;
            add_summary(&mut total, summary);
            self.announce(&total);
        }
        Ok(total)
    }

    async fn send_segment(
        &self,
        segment: &Segment,
        target: &Table,
        has_own_rows: bool,
    ) -> Result<ImportSummary, Failure> {
        let kind = &target.description().options.kind;
        self.unconfirmed.lock().check(segment, kind).map_err(cannot_continue)?;
        let resends_max = if self.server.can_fail_over() { RESENDS_MAX } else { 0 };
        let mut resends = 0;
        loop {
            let import = self.request(stream::iter(segment.clone()));
            let import = import.table_id(target.description().id);
            let import = if has_own_rows { import.overwrite() } else { import };
            match import.await {
                Err(error) if is_node_lost(&error) && resends < resends_max => {}
                result => return result.map_err(|error| self.server.failed(error)),
            }
            let mut rows = segment.iter().flatten();
            if self.options.derived_keys && rows.any(|row| row.as_ref().key.is_empty()) {
                return Err(cannot_continue("a row could get two generated keys".to_owned()));
            }
            if resends == 0 {
                self.unconfirmed.lock().add(segment, kind).map_err(cannot_continue)?;
            }
            resends += 1;
            eprintln!(
                "warning: a node was lost; sending its unconfirmed rows to another. If it is only \
                 suspended, restart it, because it could write them again when it resumes"
            );
        }
    }
}

/// Adds the outcome of one import, and keeps the failures with the lowest line numbers.
pub fn add_summary(total: &mut ImportSummary, summary: ImportSummary) {
    total.rows_written += summary.rows_written;
    total.rows_skipped += summary.rows_skipped;
    total.rows_failed += summary.rows_failed;
    total.bytes_written += summary.bytes_written;
    total.failures.extend(summary.failures);
    total.failures.sort_by_key(|failure| failure.line);
    total.failures.truncate(FAILURES_MAX);
}

/// The memory of a message, in bytes.
fn memory_of(message: &[ImportRow]) -> usize {
    message.iter().map(|row| size_of::<ImportRow>() + row.as_ref().encoded_len()).sum()
}

async fn next_segment(
    messages: &mut (impl Stream<Item = Vec<ImportRow>> + Unpin),
    bytes_max: usize,
) -> Option<Segment> {
    let mut message = messages.next().await?;
    let deadline = Instant::now() + SEGMENT_DELAY_MAX;
    let mut segment = Segment::new();
    let mut bytes = 0;
    loop {
        bytes += memory_of(&message);
        segment.push(message);
        if bytes >= bytes_max {
            return Some(segment);
        }
        match timeout_at(deadline, messages.next()).await {
            Ok(Some(next)) => message = next,
            Ok(None) | Err(_) => return Some(segment),
        }
    }
}

fn is_node_lost(error: &Error) -> bool {
    let Error::OutcomeUnknown { cause, .. } = error else { return false };
    matches!(**cause, Error::Unreachable { .. }) || cause.code() == Some(Code::ShuttingDown)
}

fn cannot_continue(reason: String) -> Failure {
    let message = format!(
        "a node was lost, and continuing through another is not safe, because {reason}; some rows \
         were written"
    );
    Failure::new(Exit::Unreachable, message)
}

/// The rows that lost nodes may have written, or may still write.
#[derive(Default)]
struct Unconfirmed {
    /// For each row, the version of the collection if the row is one of its parts.
    rows: HashMap<RowId, Option<i64>>,
}

/// Two rows with the same ID replace each other, unless they are parts of one collection.
#[derive(PartialEq, Eq, Hash)]
struct RowId {
    key: Bytes,
    version: Option<i64>,
}

impl Unconfirmed {
    /// Adds the segment of a lost node, or returns why it must not be sent again.
    fn add(&mut self, segment: &Segment, kind: &TableKind) -> Result<(), String> {
        for row in segment.iter().flatten().map(ImportRow::as_ref) {
            if *kind == TableKind::Versioned && row.version_micros.is_none() {
                return Err("a row without a version could become two versions".to_owned());
            }
            let id = self.check_row(row, kind)?;
            self.rows.insert(id, part_of(row).and(row.version_micros));
        }
        Ok(())
    }

    /// Returns why a later segment must not be sent, if there is a reason.
    fn check(&self, segment: &Segment, kind: &TableKind) -> Result<(), String> {
        if self.rows.is_empty() {
            return Ok(());
        }
        segment.iter().flatten().try_for_each(|row| self.check_row(row.as_ref(), kind).map(drop))
    }

    fn check_row(&self, row: &v1::ImportRow, kind: &TableKind) -> Result<RowId, String> {
        let version = row.version_micros.filter(|_| *kind == TableKind::Versioned);
        let id = RowId { key: row.key.clone(), version };
        let collection = part_of(row).and(row.version_micros);
        match self.rows.get(&id) {
            Some(earlier) if earlier.is_none() || *earlier != collection => Err(format!(
                "the key {} has several rows, and that node could still write an earlier one",
                payload::show(&row.key)
            )),
            _ => Ok(id),
        }
    }
}

/// The value of a row that is one of the parts of a Redis collection.
fn part_of(row: &v1::ImportRow) -> Option<&[u8]> {
    let Some(Content::Value(value)) = &row.content else { return None };
    let version = breccia_client::Timestamp::from_micros(row.version_micros?);
    is_part(value, version).then_some(value.as_ref())
}

#[cfg(test)]
mod tests {
    use breccia_client::Timestamp;

    use super::*;

    #[test]
    fn an_upload_continues_only_if_a_late_write_of_the_lost_node_changes_nothing() {
        let put = |key: &'static str| ImportRow::put(key, "v");
        let at = |version| put("a").version(Timestamp::from_micros(version));
        let part = |version| {
            let value = format!(r#"{{"type":"list","version":{version},"members":[]}}"#);
            ImportRow::put("a", value).version(Timestamp::from_micros(version))
        };
        for (kind, lost, later, is_safe) in [
            (TableKind::Plain, vec![put("a"), put("b")], put("c"), true),
            (TableKind::Plain, vec![put("a"), put("a")], put("c"), false),
            (TableKind::Plain, vec![put("a")], ImportRow::delete("a"), false),
            (TableKind::Plain, vec![part(1), part(1)], part(1), true),
            (TableKind::Plain, vec![part(1)], part(2), false),
            (TableKind::Plain, vec![part(1)], put("a"), false),
            (TableKind::Versioned, vec![at(1), at(2)], at(3), true),
            (TableKind::Versioned, vec![at(1)], at(1), false),
            (TableKind::Versioned, vec![put("b")], at(1), false),
        ] {
            let case = format!("{lost:?}, then {later:?}");
            let mut unconfirmed = Unconfirmed::default();
            let resent = unconfirmed.add(&vec![lost], &kind);
            let continued = unconfirmed.check(&vec![vec![later]], &kind);
            assert_eq!(resent.and(continued).is_ok(), is_safe, "{case}");
        }
    }
}
