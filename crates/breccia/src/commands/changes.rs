//! `changes`: follows the change feed of a table.

mod consumer;
mod held;
mod lag;

use std::fs;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{
    Change, ChangePage, Changes, Code, Error, Event, Part, Request, TableKind, Timestamp,
};
use breccia_command::client::{Server, ServerArgs, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::payload::{self, to_base64};
use breccia_command::signals::Signals;
use breccia_command::units::{parse_duration, parse_moment, show_duration, show_instant};
use breccia_resources::atomic_file::{self, Readers};
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::time::{Clock, SystemClock};
use clap::Args;
use futures::stream::{BoxStream, TryStreamExt};
use serde_json::{Map, json};
use tokio::time::{Instant, sleep, sleep_until};

use self::consumer::Consumer;
use self::held::{Held, Resume};
use self::lag::{LagWatch, STALL_TIMEOUT, Stall};

/// The shortest interval between two cursors that are saved or printed.
const CURSOR_EVERY: Duration = Duration::from_millis(200);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// The shortest interval between two warnings about the same outage.
const WARN_EVERY: Duration = Duration::from_secs(30);
/// How far `--since` may be ahead of this machine's clock, which may be behind the cluster's.
const SINCE_AHEAD_MAX: Duration = Duration::from_secs(5 * 60);
/// How long after a signal the command may take to write the rest of a page and its cursor.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// Arguments of `changes`.
#[derive(Debug, Args)]
#[command(after_help = "\
The table needs a feed: `breccia table alter TABLE --changes 24h`. Every change is printed once, \
and in order for each key. The lines are those of `breccia export`, with the timestamp \"at\" and \
the \"slot\" of the key:

  {\"at\":1798243200000017,\"slot\":77,\"key\":\"a\",\"value\":\"1\"}
  {\"at\":1798243200410233,\"slot\":77,\"key\":\"a\",\"deleted\":true}
  {\"at\":1798243200410234,\"slots\":[0,2047],\"deleted_from\":\"a\",\"deleted_to\":\"b\"}
  {\"cursor\":\"AQ…\",\"caught_up\":true,\"complete_until\":1798243200410235}

The third line deletes the rows that are both in a range of slots and in a range of keys. Cursor \
lines are omitted with --cursor-file, and on a terminal unless --json is given. To process each \
change exactly once, store a cursor together with the effects of the lines before it, and resume \
with --cursor. With --cursor-file, redirect the output to a file, or use --exec instead of a pipe.

With --whole-transactions, the table has a state that a query could have seen after each batch of \
--exec, and at each cursor line whose \"complete_until\" is not null. Such lines are then also \
printed with --cursor-file.

The command runs until it is stopped. If its node fails, it reconnects, or continues through \
another address of --server. It exits with code 4 if changes after the cursor have expired, or the \
table was replaced or rolled back. Discard the copy and start again with --initial then.")]
pub(crate) struct ChangesArgs {
    /// The table
    table: String,
    /// Restrict to keys with this prefix
    #[arg(long, value_name = "P", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Decode --prefix from base64
    #[arg(long, requires = "prefix")]
    key_base64: bool,
    /// Restrict to one of N equal shares of the keys, such as 2/8
    #[arg(long, value_name = "I/N")]
    part: Option<Part>,
    /// Start with a copy of all rows [default: start with the next change]
    #[arg(long, conflicts_with_all = ["since", "cursor"])]
    initial: bool,
    /// Start at this time, such as 2026-12-01T14:00:00Z, or this long ago, such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_moment, conflicts_with = "cursor")]
    since: Option<Timestamp>,
    /// Continue after this cursor
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<String>,
    /// Continue after the cursor in this file if it exists, and keep the latest cursor in it
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Run this shell command for each batch of changes, with their lines as its input, and save
    /// the cursor only after it has succeeded
    #[arg(long, value_name = "COMMAND", requires = "cursor_file")]
    exec: Option<String>,
    /// Hold changes back until their transactions and the initial copy are complete
    #[arg(long)]
    whole_transactions: bool,
    /// Exit once all changes that were committed before the command began are printed
    #[arg(long)]
    until_current: bool,
    /// Exit with an error after trying to reconnect for this long
    #[arg(
        long, value_name = "D", value_parser = parse_duration, default_value = "5m",
        conflicts_with = "until_current"
    )]
    retry_for: Duration,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints changes, and records the cursor that follows them.
struct Printer<'a> {
    args: &'a ChangesArgs,
    consumer: Consumer,
    is_monoid: bool,
    /// The changes that wait for the rest of their transactions, with --whole-transactions.
    held: Option<Held>,
    /// The cursor after the changes that were received.
    cursor: Option<String>,
    /// The last page, without its changes, if its cursor has not been recorded.
    unrecorded: Option<ChangePage>,
    record_at: Instant,
}

/// A time during which no node has served the feed.
struct Outage {
    began: Instant,
    warn_at: Instant,
}

/// Prints the changes of a table.
pub(crate) async fn run(args: ChangesArgs) -> Result<Exit> {
    let latest = SystemClock.wall().saturating_add(SINCE_AHEAD_MAX);
    if let Some(since) = args.since.filter(|since| *since > latest).map(show_instant) {
        Err(Failure::fix(format!("{since} is in the future; a time without a zone is in UTC")))?;
    }
    let prefix = payload::read(args.prefix.as_deref().unwrap_or_default(), args.key_base64)?;
    let consumer = Consumer::new(args.exec.clone(), args.cursor_file.is_some())?;
    let saved = args.cursor_file.as_deref().map(read_cursor).transpose()?.flatten();
    let resume = Resume::parse(saved.or_else(|| args.cursor.clone()), args.since);
    let held = holding(&args, &resume)?;
    let server = args.server.connect().await?;
    let table = server.ask(server.table(&args.table)).await?;
    let request = set(table.changes().exact().prefix(prefix), args.part, Request::<Changes>::part);
    let request = set(request, resume.since, Request::since);
    let request = if args.initial && !resume.is_whole { request.initial() } else { request };
    let request = if args.whole_transactions { request.whole_transactions() } else { request };
    let mut printer = Printer {
        args: &args,
        consumer,
        is_monoid: matches!(table.description().options.kind, TableKind::Monoid(_)),
        held,
        cursor: resume.cursor,
        unrecorded: None,
        record_at: Instant::now(),
    };
    let mut signals = Signals::listen()?;
    tokio::spawn(exit_if_blocked(Signals::listen()?));
    let followed = tokio::select! {
        followed = printer.follow(&server, &request) => followed,
        () = signals.next() => Ok(()),
    };
    followed.and(printer.record()).map(|()| Exit::Done)
}

/// Prepares to hold changes back, if the arguments ask for that.
fn holding(args: &ChangesArgs, resume: &Resume) -> Result<Option<Held>, Failure> {
    if !args.whole_transactions && resume.is_whole {
        return Err(Failure::usage("this cursor continues only with --whole-transactions"));
    }
    let starts_now = !args.initial && resume.since.is_none() && resume.cursor.is_none();
    if args.whole_transactions && starts_now {
        return Err(Failure::usage(
            "--whole-transactions needs --initial, --since or a cursor, because the next change \
             may be the rest of a transaction",
        ));
    }
    Ok(args.whole_transactions.then(|| Held::new(resume)))
}

/// Ends the process after a signal if it is blocked, by a pipe or by the command of --exec. The
/// recorded cursor then precedes the page that was cut off. Prints nothing, because standard error
/// may be the same pipe.
async fn exit_if_blocked(mut signals: Signals) {
    signals.next().await;
    sleep(STOP_WITHIN).await;
    std::process::exit(Exit::Retry.code().into());
}

impl Printer<'_> {
    async fn follow(&mut self, server: &Server, request: &Request<Changes>) -> Result<()> {
        let open = |cursor| set(request.clone(), cursor, Request::<Changes>::after).pages();
        let mut pages: BoxStream<'static, _> = open(self.cursor.clone());
        let mut has_begun = false;
        let mut outage = None;
        let mut lag = LagWatch::default();
        loop {
            let asked_at = Instant::now();
            match self.next_page(&mut pages).await? {
                Ok(None) => return Ok(()),
                Ok(Some(page)) => {
                    let is_done = page.is_caught_up && self.args.until_current;
                    let stall = self.warn_of_stall(&mut lag, &page, asked_at.elapsed());
                    self.print(page)?;
                    if !has_begun {
                        // A second start would miss the deletion of rows that were printed.
                        self.record()?;
                    }
                    if is_done {
                        return Ok(());
                    }
                    has_begun = true;
                    outage = None;
                    if stall == Some(Stall::AllShards) {
                        pages = open(self.cursor.clone());
                    }
                }
                Err(error) => {
                    let failure = self.with_advice(error, server);
                    let is_transient = matches!(failure.exit(), Exit::Retry | Exit::Unreachable);
                    let can_repeat = has_begun || self.args.initial;
                    // A script that waits for the end must learn that its node is gone.
                    if !is_transient || !can_repeat || self.args.until_current {
                        return Err(failure.into());
                    }
                    let outage = outage.get_or_insert_with(Outage::begin);
                    outage.on_failure(&failure, self.args.retry_for)?;
                    self.record()?;
                    sleep(RECONNECT_PAUSE).await;
                    pages = open(self.cursor.clone());
                }
            }
        }
    }

    /// Waits for the feed, and meanwhile records the latest cursor when that is due.
    async fn next_page(
        &mut self,
        pages: &mut BoxStream<'static, Result<ChangePage, Error>>,
    ) -> Result<Result<Option<ChangePage>, Error>> {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.record_at), if self.unrecorded.is_some() => self.record()?,
                page = pages.try_next() => return Ok(page),
            }
        }
    }

    fn warn_of_stall(
        &self,
        lag: &mut LagWatch,
        page: &ChangePage,
        waited: Duration,
    ) -> Option<Stall> {
        // A feed that starts in the future stands still until then.
        if self.args.since > Some(SystemClock.wall()) {
            return None;
        }
        let stall = lag.on_page(page, waited)?;
        eprintln!(
            "warning: at least one shard has not advanced for {}, so its changes may be delayed; \
             `breccia doctor` shows the cause",
            show_duration(STALL_TIMEOUT)
        );
        Some(stall)
    }

    /// Adds the options that a rejected start calls for.
    fn with_advice(&self, error: Error, server: &Server) -> Failure {
        let (code, failure) = (error.code(), server.failed(error));
        let again = match &self.args.cursor_file {
            Some(file) => format!("delete {} and use --initial", file.display()),
            None => "use --initial".to_owned(),
        };
        let advice = match (code, &self.cursor) {
            (Some(Code::CursorTooOld), None) => {
                "use --initial, or give --since a later time".into()
            }
            (Some(Code::CursorTooOld | Code::FeedChanged), _) => again,
            (Some(Code::InvalidArgument), Some(_)) => format!(
                "repeat the --prefix and --part of the earlier run if they differ; to start \
                 again, {again}"
            ),
            _ => return failure,
        };
        Failure::new(failure.exit(), format!("{failure} ({advice})"))
    }

    fn print(&mut self, mut page: ChangePage) -> Result<()> {
        // One write for each page makes it unlikely that a kill leaves half a line.
        let mut lines = Vec::new();
        for change in std::mem::take(&mut page.changes) {
            if self.held.is_some() {
                held::begin_line(change.at, &mut lines)?;
            }
            write_change(change, self.is_monoid, &mut lines)?;
        }
        // After a partial write, no cursor may be saved for the lines before it either.
        self.unrecorded = None;
        match &mut self.held {
            Some(held) => held.add(&lines, &page.cursor).context("cannot hold changes back")?,
            None => self.consumer.write(&lines)?,
        }
        self.cursor = Some(page.cursor.clone());
        self.unrecorded = Some(page);
        Ok(())
    }

    /// Saves or prints the latest cursor.
    fn record(&mut self) -> Result<()> {
        let Some(mut page) = self.unrecorded.take() else { return Ok(()) };
        if let Some(held) = &mut self.held {
            if let Some(until) = page.complete_until {
                held.release(until, |lines| self.consumer.write(lines))?;
            }
            page.cursor = held.cursor();
        }
        // In a file, only a cursor line shows that a crash has not cut a transaction short.
        let marks_batch = self.held.is_some() && self.args.exec.is_none();
        if (self.args.cursor_file.is_none() || marks_batch)
            && (self.args.server.json || !io::stdout().is_terminal())
        {
            let line = json!({
                "cursor": page.cursor,
                "caught_up": page.is_caught_up,
                "complete_until": page.complete_until.map(Timestamp::as_micros),
            });
            self.consumer.write(format!("{line}\n").as_bytes())?;
        }
        if self.args.cursor_file.is_some() {
            self.consumer.commit()?;
        }
        self.record_at = Instant::now() + CURSOR_EVERY;
        if let Some(file) = &self.args.cursor_file {
            save_cursor(file, &page.cursor).map_err(|error| unusable(file, &error))?;
        }
        Ok(())
    }
}

impl Outage {
    fn begin() -> Self {
        let began = Instant::now();
        Self { began, warn_at: began }
    }

    /// Warns from time to time, and fails once the outage has lasted for `limit`.
    fn on_failure(&mut self, failure: &Failure, limit: Duration) -> Result<(), Failure> {
        if self.began.elapsed() >= limit {
            let message = format!(
                "{failure}; stopped reconnecting after {}: give --server several addresses, or \
                 raise --retry-for",
                show_duration(limit)
            );
            return Err(Failure::new(failure.exit(), message));
        }
        if Instant::now() >= self.warn_at {
            eprintln!("warning: {failure}; reconnecting");
            self.warn_at = Instant::now() + WARN_EVERY;
        }
        Ok(())
    }
}

fn write_change(Change { at, event }: Change, is_monoid: bool, out: &mut impl Write) -> Result<()> {
    match event {
        Event::Put { slot, row } => {
            let content =
                if is_monoid { Content::State(row.value) } else { Content::Value(row.value) };
            let (key, version, expires_at) = (row.key, row.version, row.expires_at);
            ExportedRow { key, content, version, expires_at }.write_change(Some((at, slot)), out)
        }
        Event::Delete { slot, key, version } => {
            let row = ExportedRow { key, content: Content::Deleted, version, expires_at: None };
            row.write_change(Some((at, slot)), out)
        }
        Event::DeleteRange { slots, from, to } => {
            let mut line = Map::new();
            line.insert("at".to_owned(), at.as_micros().into());
            line.insert("slots".to_owned(), json!([slots.start(), slots.end()]));
            for (name, key) in [("deleted_from", Some(from)), ("deleted_to", to)] {
                line.extend(key.map(|key| match std::str::from_utf8(&key) {
                    Ok(text) => (name.to_owned(), text.into()),
                    Err(_) => (format!("{name}_base64"), to_base64(&key).into()),
                }));
            }
            Ok(writeln!(out, "{}", json!(line))?)
        }
    }
}

fn read_cursor(file: &Path) -> Result<Option<String>, Failure> {
    match fs::read(file) {
        // A byte-order mark selects UTF-16.
        Ok(bytes) => Ok(Some(encoding_rs::UTF_8.decode(&bytes).0.into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // Changes must not be printed if their cursor cannot be saved.
            let probe = tempfile::NamedTempFile::new_in(directory_of(file));
            let cause = io::Error::other("its directory does not exist, or is not writable");
            probe.map(|_| None).map_err(|_| unusable(file, &cause))
        }
        Err(error) => Err(unusable(file, &error)),
    }
}

/// Replaces the file atomically, so that a crash leaves the old cursor or the new one.
fn save_cursor(file: &Path, cursor: &str) -> io::Result<()> {
    let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    atomic_file::write(&file, format!("{cursor}\n").as_bytes(), Readers::Default)
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unusable(file: &Path, error: &io::Error) -> Failure {
    Failure::fix(format!("cannot keep the cursor in {}: {error}", file.display()))
}
