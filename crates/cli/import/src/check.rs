//! Checks all rows of an import before the first one is written.
//!
//! One thread parses the rows. Another validates them, has them compared with the stored rows, and
//! keeps them in a backlog, from which `send` writes them.

use std::collections::HashSet;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use breccia_client::{Column, Right, TableKind, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::payload;
use breccia_schema::Schema;
use breccia_transfer::collection::is_redis;
use breccia_types::RequestError;
use breccia_types::table::live_name;
use clap::Args;
use futures::stream::{BoxStream, StreamExt};
use indicatif::ProgressBar;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::AllRows;
use super::backlog::{Backlog, Replay};
use super::erasure::ErasureCheck;
use super::existing_keys::ExistingKeys;
use super::files::Names;
use super::keys::Keys;
use super::reading::{self, Batch, THREAD_FAILED};
use super::repeats::{Duplicates, Repeats, Winner};
use super::report::Report;
use super::send::Allowed;
use super::stored::StoredRows;
use super::validation::{ValidRow, Validator};

/// The number of batches that are compared with the stored rows at a time.
const COMPARISONS_MAX: usize = 8;
pub(super) const CHOOSE_WINNER: &str =
    "make the keys unique, or choose the row that remains with --on-duplicate first or last";

/// The options that decide what happens to rows that fail the check.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct CheckArgs {
    /// Skip invalid lines and rejected rows, and write the others; the exit code is still 4
    #[arg(long)]
    pub(super) skip_invalid: bool,
    /// The row that remains if several have the same key [default: the import fails]
    #[arg(long, value_enum, value_name = "ROW")]
    pub(super) on_duplicate: Option<Winner>,
    /// Write the rows as they are read, without a temporary file; a failure then leaves the earlier
    /// rows written
    #[arg(long)]
    pub(super) stream: bool,
    /// Has no effect, because keys must be unique by default
    #[arg(long, hide = true, conflicts_with = "on_duplicate")]
    unique: bool,
}

/// What the checks need to know about a table and its user.
pub(super) struct Destination {
    pub(super) name: String,
    pub(super) kind: TableKind,
    pub(super) is_redis: bool,
    pub(super) columns: Vec<Column>,
    /// The names of the columns that a user declared.
    pub(super) fixed: HashSet<String>,
    /// The schema, if the table is typed.
    pub(super) schema: Option<Schema>,
    /// The prefixes of the keys that the user may read, and may write.
    pub(super) readable: Vec<String>,
    pub(super) writable: Vec<String>,
    /// Whether a row must keep all fields of the row that it replaces, unless it is an export's.
    pub(super) protects_fields: bool,
    /// Whether the keys have line numbers, so that a row must also keep the values of those fields.
    pub(super) has_line_keys: bool,
    /// The template of the keys, if the table may have rows with them.
    pub(super) template: Option<String>,
}

/// Examines batches of rows.
pub(super) struct Examiner {
    server: Server,
    destination: Arc<Destination>,
    stored: Arc<StoredRows>,
    existing_keys: Option<Arc<ExistingKeys>>,
    erasure: Option<Arc<ErasureCheck>>,
    allowed: Allowed,
}

/// A batch that has been examined.
#[derive(Default)]
pub(super) struct Examined {
    pub(super) rows: Vec<ValidRow>,
    /// The invalid lines, each with its reason.
    pub(super) invalid: Vec<(u64, String)>,
    /// The first line that ends the import even with `--skip-invalid`.
    pub(super) objection: Option<(u64, Failure)>,
}

/// The rows of an import that may be written.
pub(super) enum Prepared {
    Checked(Box<Checked>),
    /// The rows are examined while earlier ones are written.
    Streaming(Box<dyn AllRows>, Examiner),
}

/// Rows that have all been checked.
pub(super) struct Checked {
    pub(super) report: Report,
    pub(super) columns: Option<Vec<Column>>,
    pub(super) rows: Replay,
    pub(super) duplicates: Duplicates,
    /// Whether the rows that have lost are merged into the winners.
    pub(super) merges: bool,
    /// Whether the winners can be written in any order, because none affects another.
    pub(super) any_order: bool,
}

/// What the check has found so far.
struct Findings {
    report: Report,
    backlog: Backlog,
    keys: Repeats,
    unique_values: Repeats,
    valid_rows: u64,
}

impl CheckArgs {
    pub(super) const fn is_given(self) -> bool {
        self.skip_invalid || self.on_duplicate.is_some() || self.stream || self.unique
    }
}

impl Destination {
    /// Describes a table, which need not exist yet. Fails if the user may write no row into it.
    pub(super) async fn of(
        server: &Server,
        name: &str,
        options: &TableOptions,
        rules: &super::schema::Schema,
    ) -> Result<Self> {
        let user = server.signed_in_user().await;
        let live = live_name(name).unwrap_or(name);
        let [readable, writable] = [Right::Read, Right::Write].map(|right| match &user {
            Some(user) => user.prefixes(right, live).into_iter().map(str::to_owned).collect(),
            None => vec![String::new()],
        });
        if let Some(user) = user.filter(|_| writable.is_empty()) {
            let table = Some(live.to_owned());
            let denial = RequestError::NotPermitted { user: user.name, right: Right::Write, table };
            return Err(Failure::fix(denial.to_string()).into());
        }
        let mut schema = None;
        if rules.is_typed {
            let stored = server.ask(server.stored_schema(name)).await?;
            schema = Some(serde_json::from_str(&stored).map_err(|_| {
                Failure::fix("this program cannot read the table's schema: use the node's release")
            })?);
        }
        Ok(Self {
            name: name.to_owned(),
            kind: options.kind.clone(),
            is_redis: is_redis(name),
            columns: options.columns.clone(),
            fixed: rules.fixed.clone(),
            schema,
            readable,
            writable,
            protects_fields: false,
            has_line_keys: false,
            template: None,
        })
    }

    /// Checks all rows, unless they are streamed. Breaks with the report if lines are invalid.
    pub(super) async fn prepare(
        self,
        server: &Server,
        rows: Box<dyn AllRows>,
        bar: &ProgressBar,
        allowed: Allowed,
    ) -> Result<ControlFlow<Report, Prepared>> {
        let may_erase = self.protects_fields && !rows.has_whole_rows();
        let is_staged = live_name(&self.name).is_some();
        let has_values_in_keys = self.schema.is_none() && !self.has_line_keys && !is_staged;
        let template = self.template.as_ref().filter(|_| has_values_in_keys);
        let keys = template.map(|template| Keys::parse(template, None)).transpose()?;
        let stored = StoredRows::new(server.rows_of(&self.name), self.readable.clone());
        let needs_sample = keys.is_some() || may_erase && stored.may_read_all();
        let sample = if needs_sample { stored.sample(server).await? } else { Vec::new() };
        // A staged copy starts out empty, and its loaders need not be able to read.
        let is_empty = if stored.may_read_all() { sample.is_empty() } else { is_staged };
        let examiner = Examiner {
            server: server.clone(),
            stored: Arc::new(stored),
            existing_keys: keys
                .and_then(|keys| ExistingKeys::of(keys, &self.columns, &self.fixed, &sample))
                .map(Arc::new),
            erasure: (may_erase && !is_empty).then(|| Arc::new(ErasureCheck::of(&self))),
            destination: Arc::new(self),
            allowed,
        };
        examiner.prepare(rows, bar).await
    }
}

impl Examiner {
    async fn prepare(
        self,
        rows: Box<dyn AllRows>,
        bar: &ProgressBar,
    ) -> Result<ControlFlow<Report, Prepared>> {
        let Allowed { checks, if_absent, .. } = self.allowed;
        // A stream can only let the later row replace the earlier one.
        let needs_all_keys =
            checks.on_duplicate.is_some_and(|winner| winner == Winner::First || if_absent);
        if checks.stream && needs_all_keys {
            let reason = "--stream allows only --on-duplicate last, and not with --if-absent";
            return Err(Failure::usage(reason).into());
        }
        if checks.stream || rows.is_stream() && !needs_all_keys && !self.merges() {
            return Ok(ControlFlow::Continue(Prepared::Streaming(rows, self)));
        }
        let shown = bar.clone();
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let checked = tokio::task::spawn_blocking(move || self.check(rows, &shown, &cancelled));
        let checked = checked.await;
        if !matches!(checked, Ok(Ok(ControlFlow::Continue(_)))) {
            bar.finish_and_clear();
        }
        checked.context(THREAD_FAILED)?
    }

    /// Whether the rows with the same key are merged.
    fn merges(&self) -> bool {
        matches!(self.destination.kind, TableKind::Monoid(_))
            && self.allowed.checks.on_duplicate.is_none()
            && !self.allowed.if_absent
    }

    /// Examines each batch, and keeps their order.
    pub(super) fn examine(
        &self,
        batches: BoxStream<'static, Batch>,
        names: Names,
    ) -> BoxStream<'static, Examined> {
        let mut validator = Validator::new(Arc::clone(&self.destination), self.allowed);
        let validated = self.with_existing_keys(batches).map(move |batch| {
            let batch = match batch {
                Ok(batch) => batch,
                Err(failure) => return Examined::failed(failure),
            };
            let mut examined = Examined::default();
            examined.rows.reserve_exact(batch.len());
            for (line, row) in batch {
                match row.and_then(|row| validator.validate(line, row)) {
                    Ok(valid) => examined.rows.push(valid),
                    Err(reason) => examined.invalid.push((line, reason)),
                }
            }
            examined
        });
        let Some(erasure) = self.erasure.clone() else { return validated.boxed() };
        let server = self.server.clone();
        let stored = Arc::clone(&self.stored);
        let compared = validated.map(move |examined| {
            let check = (Arc::clone(&erasure), Arc::clone(&stored));
            tokio::spawn(compare(examined, check, server.clone(), names.clone()))
        });
        let failed = |_| Examined::failed(Failure::fix(THREAD_FAILED));
        compared.buffered(COMPARISONS_MAX).map(move |it| it.unwrap_or_else(failed)).boxed()
    }

    /// Spells the keys of each batch as the table does.
    fn with_existing_keys(
        &self,
        batches: BoxStream<'static, Batch>,
    ) -> BoxStream<'static, Result<Batch, Failure>> {
        let Some(keys) = self.existing_keys.clone() else { return batches.map(Ok).boxed() };
        let context = Arc::new((keys, Arc::clone(&self.stored), self.server.clone()));
        let adopting = batches.map(move |mut batch| {
            let context = Arc::clone(&context);
            tokio::spawn(async move {
                let (keys, stored, server) = &*context;
                let adopted = keys.adopt(&mut batch, stored).await;
                adopted.map(|()| batch).map_err(|error| server.failed(error))
            })
        });
        let failed = |_| Err(Failure::fix(THREAD_FAILED));
        adopting.buffered(COMPARISONS_MAX).map(move |it| it.unwrap_or_else(failed)).boxed()
    }

    fn check(
        &self,
        rows: Box<dyn AllRows>,
        bar: &ProgressBar,
        cancelled: &CancellationToken,
    ) -> Result<ControlFlow<Report, Prepared>> {
        let runtime = Handle::current();
        let names = rows.names();
        let (batches, ended) = reading::start(rows, |rows| rows.next(), None);
        let mut batches = self.examine(batches, names.clone());
        let mut findings = Findings {
            report: Report::new(&self.destination.name, names),
            backlog: Backlog::new(),
            keys: Repeats::new(),
            unique_values: Repeats::new(),
            valid_rows: 0,
        };
        let skips = self.allowed.checks.skip_invalid;
        while let Some(examined) = runtime.block_on(batches.next()) {
            anyhow::ensure!(!cancelled.is_cancelled(), "the check was cancelled");
            if let Some((_, objection)) = examined.objection {
                return Err(objection.into());
            }
            findings.add(examined, skips, bar).map_err(in_folder)?;
        }
        let columns = runtime.block_on(ended).context(THREAD_FAILED)??.columns();
        let Findings { mut report, backlog, keys, unique_values, valid_rows } = findings;
        if report.bad_lines > 0 && !skips {
            bar.finish_and_clear();
            report.lacks_rows = valid_rows == 0;
            return Ok(ControlFlow::Break(report.rejected()));
        }
        let mut rows = backlog.into_replay().map_err(in_folder)?;
        let merges = self.merges();
        let winner = self.allowed.checks.on_duplicate.or(merges.then_some(Winner::First));
        let duplicates = keys.search(winner)?;
        if winner.is_none() {
            reject_repeats(&duplicates, &mut rows, &report.names, ("key", CHOOSE_WINNER))?;
        }
        // Otherwise, one of two rows with the same value may never be written, or be replaced.
        let writes_all = duplicates.count == 0
            && self.destination.kind == TableKind::Plain
            && !self.allowed.if_absent;
        if writes_all && !skips {
            let problem = ("unique value", "correct the file, or use --skip-invalid");
            reject_repeats(&unique_values.search(None)?, &mut rows, &report.names, problem)?;
        }
        report.repeated_keys = if merges { 0 } else { duplicates.count };
        let any_order =
            self.destination.kind == TableKind::Plain && self.destination.schema.is_none();
        let checked = Checked { report, columns, rows, duplicates, merges, any_order };
        Ok(ControlFlow::Continue(Prepared::Checked(Box::new(checked))))
    }
}

impl Examined {
    fn failed(failure: Failure) -> Self {
        Self { objection: Some((0, failure)), ..Self::default() }
    }
}

async fn compare(
    examined: Examined,
    (erasure, stored): (Arc<ErasureCheck>, Arc<StoredRows>),
    server: Server,
    names: Names,
) -> Examined {
    let objection = match erasure.first(&examined.rows, &stored).await {
        Ok(None) => examined.objection,
        Ok(Some((line, it))) => Some((line, Failure::fix(format!("{} {it}", names.show(line))))),
        Err(error) => Some((0, server.failed(error))),
    };
    Examined { objection, ..examined }
}

impl Findings {
    fn add(&mut self, examined: Examined, skips: bool, bar: &ProgressBar) -> io::Result<()> {
        for (line, reason) in examined.invalid {
            self.report.note(line, reason, bar);
        }
        let first = self.valid_rows;
        self.valid_rows += examined.rows.len() as u64;
        // The rest of a rejected file is read only to count its invalid lines.
        if self.report.bad_lines > 0 && !skips {
            return Ok(());
        }
        for (position, valid) in (first..).zip(&examined.rows) {
            self.report.note_version(valid, bar);
            self.backlog.push(valid.line, &valid.row)?;
            if let Some(digest) = valid.digest {
                self.keys.add(digest, position)?;
            }
            for digest in &valid.unique_digests {
                self.unique_values.add(*digest, position)?;
            }
        }
        Ok(())
    }
}

/// Fails if there are duplicates, and names the first two lines that have `what` in common.
fn reject_repeats(
    duplicates: &Duplicates,
    rows: &mut Replay,
    names: &Names,
    (what, remedy): (&str, &str),
) -> Result<()> {
    let Some(pair) = duplicates.first else { return Ok(()) };
    let mut next = || rows.find(|position| pair.contains(&position))?.context("a row is missing");
    let (earlier, _) = next()?;
    let (later, row) = next()?;
    let version = if row.version.is_some() { " and version" } else { "" };
    let key = Some(&row.key).filter(|key| !key.is_empty());
    let key = key.map(|key| format!(" (key {})", payload::show(key))).unwrap_or_default();
    Err(Failure::fix(format!(
        "{}{key} repeats the {what}{version} of {} ({} in total); {remedy}",
        names.show(later),
        names.show(earlier),
        duplicates.count,
    ))
    .into())
}

fn in_folder(error: io::Error) -> anyhow::Error {
    anyhow!(Failure::fix(format!(
        "cannot keep the checked rows in {} ({error}): set TMPDIR to a directory with enough disk \
         space, or use --stream",
        std::env::temp_dir().display()
    )))
}
