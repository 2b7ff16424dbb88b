//! Writes the rows of an import, and says how far it got if it stops early.

use std::sync::Arc;
use std::task::Poll;

use anyhow::{Context, Result};
use breccia_client::{Column, Expiry, ImportRow, ImportSummary, Table, Timestamp};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure, exit_of};
use breccia_command::progress;
use breccia_command::signals::Signals;
use breccia_command::units::parse_bandwidth;
use breccia_transfer::collection::is_redis;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_transfer::upload::{Upload, UploadOptions, add_summary};
use futures::stream::{BoxStream, StreamExt, poll_fn};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::backlog::Replay;
use super::check::{CheckArgs, Checked, Examiner, Prepared};
use super::inference::COLUMNS_MAX;
use super::lines::Numbered;
use super::reading::{self, Batch, THREAD_FAILED};
use super::repeats::Duplicates;
use super::report::Report;
use super::streaming::Gate;
use super::table::{self, Load};
use super::{AllRows, Import};

/// The expiry time of a row to which the table's time to live does not apply.
pub(super) const NEVER: Timestamp = Timestamp::MAX;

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
    /// Keep the expiry times of monoid states, because the table has a time to live.
    pub(super) expiring_states: bool,
    /// Send at most this many bytes of keys and values per second.
    pub(super) bandwidth: Option<u64>,
    pub(super) checks: CheckArgs,
}

/// The writing of one import.
struct Sender<'a> {
    server: &'a Server,
    table: &'a Table,
    upload: Upload<'a>,
    bar: &'a ProgressBar,
    allowed: Allowed,
}

/// How far the input has been sent.
#[derive(Clone, Copy, Default)]
struct Extent {
    /// The line of the last row that was sent; 0 before the first.
    last_line: u64,
    has_ended: bool,
    is_interrupted: bool,
}

/// The rows of a backlog that have won, or those that have lost.
struct Selection {
    rows: Replay,
    duplicates: Duplicates,
    wants_losers: bool,
}

impl Import {
    pub(super) fn allowed(&self) -> Result<Allowed> {
        let bandwidth = self.bandwidth.as_ref().map(|text| parse_bandwidth("--bandwidth", text));
        Ok(Allowed {
            // An export must be restored completely.
            future_versions: self.allow_future_versions
                || (self.key.is_none() && self.version.is_none()),
            overwrite: self.overwrite,
            if_absent: self.if_absent,
            direct: !self.no_direct,
            derived_keys: false,
            expiring_states: false,
            checks: self.check,
            bandwidth: bandwidth.transpose()?.flatten(),
        })
    }
}

/// Sends the rows to a table, and returns their columns if they are known. A failure says which
/// rows have been written.
pub(super) async fn send(
    server: &Server,
    table: &Table,
    rows: Prepared,
    bar: &ProgressBar,
    allowed: Allowed,
) -> Result<(Report, Option<Vec<Column>>)> {
    let Allowed { future_versions, overwrite, if_absent, derived_keys, .. } = allowed;
    let any_order = matches!(&rows, Prepared::Checked(checked) if checked.any_order);
    let options = UploadOptions { future_versions, overwrite, if_absent, derived_keys, any_order };
    let upload = Upload::new(server, table.clone(), options);
    let sender = Sender { server, table, upload, bar, allowed };
    let (mut report, columns) = match rows {
        Prepared::Checked(checked) => sender.send_checked(*checked).await?,
        Prepared::Streaming(rows, examiner) => sender.stream(rows, &examiner).await?,
    };
    report.table.clone_from(&table.description().name);
    // A rejected part also leaves its collection incomplete, and is the better explanation.
    if report.refused_rows == 0 && !report.is_stopped() {
        sender.upload.check_collections().await?;
    }
    Ok((report, columns))
}

/// Declares the columns of the rows that were written, if they are known.
pub(super) async fn declare(
    server: &Server,
    report: &Report,
    columns: Option<Vec<Column>>,
    key: Option<String>,
) -> Result<(), Failure> {
    if let Some(columns) = columns {
        return table::declare(server, &report.table, &columns, key, Load::Adding).await;
    }
    if key.is_some() && !report.is_stopped() {
        eprintln!("the rows have more than {COLUMNS_MAX} fields, so no columns were declared");
    }
    Ok(())
}

impl Sender<'_> {
    async fn send_checked(&self, checked: Checked) -> Result<(Report, Option<Vec<Column>>)> {
        let Checked { report, columns, rows, duplicates, merges, .. } = checked;
        let has_merges = merges && duplicates.count > 0;
        self.bar.finish_and_clear();
        let label = format!("importing {}", self.table.description().name);
        let bar = progress::count(rows.rows() - duplicates.count, &label);
        let winners = Selection { rows, duplicates, wants_losers: false };
        let (batches, ended) = reading::start(winners, Selection::next, self.allowed.bandwidth);
        let shown = bar.clone();
        let written = self.write(batches.inspect(move |it| shown.inc(it.len() as u64)).boxed());
        let written = written.await;
        bar.finish_and_clear();
        let (mut summary, extent) = written?;
        let must_stop = summary.rows_failed > 0 && !self.allowed.checks.skip_invalid;
        if extent.is_interrupted || !extent.has_ended || has_merges && must_stop {
            return Ok((stopped(report.answered(summary), extent, None)?, columns));
        }
        let winners = match ended.await.context(THREAD_FAILED)? {
            Ok(winners) => winners,
            Err(error) => return Err(failed(&report.answered(summary), extent, &error)),
        };
        if has_merges {
            let merged = self.merge_losers(winners).await;
            add_summary(&mut summary, merged.context("only some rows of each key were merged")?);
        }
        Ok((report.answered(summary), columns))
    }

    /// Merges the later states of each key into the first, which has replaced the stored state.
    async fn merge_losers(&self, mut selection: Selection) -> Result<ImportSummary> {
        selection.rows.rewind()?;
        selection.wants_losers = true;
        let (batches, ended) = reading::start(selection, Selection::next, self.allowed.bandwidth);
        let messages = batches.map(|batch| to_message(batch, false, false)).boxed();
        let summary = self.server.ask(self.table.import(messages).merge()).await?;
        ended.await.context(THREAD_FAILED)??;
        Ok(summary)
    }

    async fn stream(
        &self,
        rows: Box<dyn AllRows>,
        examiner: &Examiner,
    ) -> Result<(Report, Option<Vec<Column>>)> {
        let names = rows.names();
        let report = Report::new(&self.table.description().name, names.clone());
        let gate = Arc::new(Mutex::new(Gate::new(report, self.allowed.checks, self.bar.clone())));
        let (batches, ended) = reading::start(rows, |rows| rows.next(), self.allowed.bandwidth);
        let written =
            self.write(Gate::passing(Arc::clone(&gate), examiner.examine(batches, names)));
        let written = written.await;
        self.bar.finish_and_clear();
        let (summary, extent) = written?;
        let (report, stop) = {
            let mut gate = gate.lock();
            gate.finish()?;
            (std::mem::take(&mut gate.report).answered(summary), gate.stop.take())
        };
        if extent.is_interrupted || !extent.has_ended || stop.is_some() {
            return Ok((stopped(report, extent, stop)?, None));
        }
        match ended.await.context(THREAD_FAILED)? {
            Ok(rows) => Ok((report, rows.columns())),
            Err(error) => Err(failed(&report, extent, &error)),
        }
    }

    /// Writes batches until they end, a signal arrives, or a row is rejected that may not be
    /// skipped. The summary covers every row that was taken from `batches`.
    async fn write(&self, batches: BoxStream<'static, Batch>) -> Result<(ImportSummary, Extent)> {
        let extent = Arc::<Mutex<Extent>>::default();
        let (stop, stopping) = oneshot::channel::<()>();
        let messages = self.messages(batches, stopping, &extent);
        let uploading = async {
            // The leader of a row is not known before its key.
            if self.allowed.direct && !self.allowed.derived_keys {
                self.upload.send_directly(messages).await
            } else {
                self.upload.send(messages).await
            }
        };
        let mut signals = Signals::listen()?;
        let mut progress = self.upload.progress();
        let watching = async {
            let rejection = async { progress.wait_for(|it| it.rows_failed > 0).await.is_ok() };
            tokio::select! {
                () = signals.next() => extent.lock().is_interrupted = true,
                true = rejection, if !self.allowed.checks.skip_invalid => {}
            }
            drop(stop);
            // The rows that are under way are confirmed first, unless a signal insists.
            signals.next().await;
        };
        let summary = tokio::select! {
            summary = uploading => summary,
            () = watching => Err(interrupted()),
        };
        let summary =
            summary.map_err(|failure| match self.upload.progress().borrow().rows_written {
                0 => failure,
                rows => Failure::new(
                    failure.exit(),
                    format!("the import stopped after writing at least {rows} rows: {failure}"),
                ),
            })?;
        let extent = *extent.lock();
        Ok((summary, extent))
    }

    /// Converts batches to messages until `stopping` resolves, and records their extent.
    fn messages(
        &self,
        batches: BoxStream<'static, Batch>,
        stopping: oneshot::Receiver<()>,
        extent: &Arc<Mutex<Extent>>,
    ) -> BoxStream<'static, Vec<ImportRow>> {
        let is_redis = is_redis(&self.table.description().name);
        let expiring_states = self.allowed.expiring_states;
        let extent = Arc::clone(extent);
        let mut batches = batches.take_until(stopping);
        let messages = poll_fn(move |context| {
            let batch = std::task::ready!(batches.poll_next_unpin(context));
            let mut extent = extent.lock();
            match &batch {
                Some(batch) => extent.last_line = batch.last().map_or(extent.last_line, |it| it.0),
                None => extent.has_ended |= batches.take_result().is_none(),
            }
            Poll::Ready(batch.map(|batch| to_message(batch, is_redis, expiring_states)))
        });
        messages.fuse().boxed()
    }
}

impl Selection {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        let found = self.rows.find(|at| self.duplicates.has_lost(at) == self.wants_losers)?;
        Ok(found.map(|(line, row)| (line, Ok(row))))
    }
}

fn interrupted() -> Failure {
    Failure::new(Exit::Retry, "interrupted by a signal")
}

/// Explains an early end. Without a `cause` or a signal, the node has rejected a row.
fn stopped(mut report: Report, extent: Extent, cause: Option<Failure>) -> Result<Report> {
    let cause = if extent.is_interrupted { Some(interrupted()) } else { cause };
    let advice = "the node rejected a row; correct it, or use --skip-invalid";
    let cause = cause.unwrap_or_else(|| Failure::fix(advice));
    if cause.exit() != Exit::Fix {
        return Err(failed(&report, extent, &cause.into()));
    }
    eprintln!("{}: {cause}", report.describe_stop(extent.last_line));
    report.stop_after(extent.last_line);
    Ok(report)
}

fn failed(report: &Report, extent: Extent, cause: &anyhow::Error) -> anyhow::Error {
    let message = format!("{}: {cause:#}", report.describe_stop(extent.last_line));
    Failure::new(exit_of(cause), message).into()
}

fn to_message(batch: Batch, is_redis: bool, expiring_states: bool) -> Vec<ImportRow> {
    let mut message = Vec::with_capacity(batch.len());
    for (line, row) in batch {
        message.extend(row.map(|row| to_import(row, is_redis, expiring_states).line(line)));
    }
    message
}

fn to_import(row: ExportedRow, is_redis: bool, expiring_states: bool) -> ImportRow {
    let ExportedRow { key, content, version, expires_at } = row;
    let (import, has_expiry) = match content {
        // Versions expire as their table says. A Redis collection has its own expiry.
        Content::Value(value) => (ImportRow::put(key, value), version.is_none() || is_redis),
        Content::State(state) => (ImportRow::put_state(key, state), expiring_states),
        Content::Deleted => (ImportRow::delete(key), false),
    };
    let expiry =
        |at: Timestamp| if at == NEVER && !is_redis { Expiry::Never } else { Expiry::At(at) };
    let expires_at = expires_at.filter(|_| has_expiry).map(expiry);
    let import = set(import, expires_at, ImportRow::expiry);
    set(import, version, ImportRow::version)
}
