//! Imports a database of a running Redis or Valkey server.
//!
//! The import copies state, not commands: `keys`, `members` and `stream` read values by their
//! types, and `copy` sends them as the rows of an export. With `--follow`, the `tracker` starts
//! before the first read, so a key that was read while it changed is always copied again. At the
//! end, `compare` checks the result.

mod address;
mod connection;
mod reply;
mod servers;
mod tracker;

mod keys;
mod members;
mod stream;

mod compare;
mod copy;
mod parts;
mod report;

use std::collections::HashSet;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::progress;
use breccia_types::redis::Database;
use bytes::Bytes;
use futures::TryStreamExt;
use indicatif::ProgressBar;
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::address::Address;
use self::compare::Comparer;
use self::connection::Connection;
use self::copy::{Copier, Selection};
use self::report::Report;
use self::servers::Keyspace;
use self::tracker::Tracker;
use super::{Import, NOTHING};

/// The pause between two rounds of copying changed keys.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The environment variable with the password, which redis-cli reads too.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// One server that holds keys.
struct Source {
    connection: Connection,
    /// Present with `--follow`.
    tracker: Option<Tracker>,
    /// The keys that the next round copies.
    changed: HashSet<Bytes>,
    /// The large keys that have changed, which only the last round copies.
    deferred: HashSet<Bytes>,
}

/// Returns the Redis URL of an import, or `None` if the import reads files.
pub(super) fn url_of(import: &Import) -> Result<Option<&str>, Failure> {
    let mut names = import.files.iter().filter_map(|file| file.to_str());
    let Some(url) = names.find(|name| address::split_scheme(name).is_some()) else {
        if import.follow {
            return Err(Failure::usage("--follow requires a Redis URL, such as redis://HOST"));
        }
        return import.files.iter().try_for_each(|file| reject_rdb(file)).map(|()| None);
    };
    let has_file_option = import.has_parsing_option()
        || import.format.is_some()
        || import.column_family.is_some()
        || import.source_ttl.is_some()
        || import.check.is_given()
        || import.overwrite
        || import.if_absent
        || import.replace
        || import.bandwidth.is_some()
        || import.allow_future_versions;
    if import.files.len() > 1 || has_file_option {
        return Err(Failure::usage(
            "a Redis URL must be the only source, and the options for files do not apply to it",
        ));
    }
    Ok(Some(url))
}

fn reject_rdb(file: &Path) -> Result<(), Failure> {
    let mut magic = [0; 9];
    // Reading from a pipe would consume its first bytes.
    let is_read =
        file.is_file() && File::open(file).and_then(|mut it| it.read_exact(&mut magic)).is_ok();
    let version = magic.strip_prefix(b"REDIS0").or_else(|| magic.strip_prefix(b"VALKEY"));
    if !is_read || !version.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit)) {
        return Ok(());
    }
    let program = if magic.starts_with(b"REDIS") { "redis-server" } else { "valkey-server" };
    let directory = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = file.file_name().unwrap_or_default().display();
    Err(Failure::fix(format!(
        "{} is an RDB file, which only a server can read. Start one, and import from it:\n  \
         {program} --bind 127.0.0.1 --port 6390 --save '' --dir '{}' --dbfilename '{name}'\n  \
         breccia import redis redis://127.0.0.1:6390",
        file.display(),
        directory.display(),
    )))
}

/// Imports a database and prints a report.
pub(super) async fn run(import: &Import, url: &str, arguments: &ServerArgs) -> Result<Exit> {
    let (table, mut address, started) = (&import.table, Address::parse(url)?, Instant::now());
    let from_environment = || std::env::var_os(PASSWORD_VARIABLE).map(OsStringExt::into_vec);
    address.password = address.password.or_else(from_environment).filter(|it| !it.is_empty());
    let database = Database::named(table).ok_or_else(|| {
        Failure::usage(
            "Redis keys can be imported only into the tables redis and redis:0 to redis:15",
        )
    })?;
    let server = arguments.connect().await?;
    check_is_empty(&server, database).await.context(NOTHING)?;
    let mut sources = Vec::new();
    for address in servers::find(&address).await.context(NOTHING)? {
        sources.push(Source::open(&address, import.follow).await.context(NOTHING)?);
    }
    let bar = progress::count(0, "copying");
    let report = transfer((&server, table), &address, &mut sources, &bar).await;
    bar.finish_and_clear();
    let report = report.context(format!("the import stopped; {}", how_to_restart(database)))?;
    let report = Report { seconds: started.elapsed().as_secs_f64(), ..report };
    write_line(&if arguments.json { serde_json::to_string(&report)? } else { report.to_string() })?;
    if !report.comparison.is_equal() {
        let remedy = if import.follow { "before you press Enter" } else { "or use --follow" };
        eprintln!(
            "the table differs from the source: stop the programs that write to either, {remedy}; {}",
            how_to_restart(database)
        );
    }
    Ok(if report.is_complete() { Exit::Done } else { Exit::Fix })
}

async fn check_is_empty(server: &Server, database: Database) -> Result<(), Failure> {
    let table = database.to_string();
    let mut rows = server.ask(server.table(&table)).await?.scan().limit(1).rows();
    match server.ask(rows.try_next()).await? {
        None => Ok(()),
        Some(_) => Err(Failure::fix(format!(
            "table {table} is not empty: choose another Redis database, or run FLUSHDB in {}",
            describe(database)
        ))),
    }
}

fn how_to_restart(database: Database) -> String {
    format!("to start again, first run FLUSHDB in {}", describe(database))
}

fn describe(database: Database) -> String {
    match database {
        Database::STANDALONE => "database 0 of Breccia's standalone endpoint".to_owned(),
        _ => format!("Breccia's database {}", database.number()),
    }
}

async fn transfer(
    (server, table): (&Server, &str),
    address: &Address,
    sources: &mut [Source],
    bar: &ProgressBar,
) -> Result<Report> {
    let mut copier = Copier::new(server, table);
    for Source { connection, .. } in &mut *sources {
        bar.inc_length(connection.ask(&[b"DBSIZE"]).await?.parse().unwrap_or_default());
        connection.reads_field_expiries = servers::may_have_expiring_fields(connection).await?;
    }
    for source in &mut *sources {
        copier.copy(source, Selection::All, bar).await?;
    }
    // The bar is locked while it is suspended.
    let count = bar.position();
    bar.suspend(|| eprintln!("read {count} keys from {address}"));
    bar.set_style(indicatif::ProgressStyle::default_spinner());
    let followed = match sources.iter().any(|source| source.tracker.is_some()) {
        true => Some(follow(&mut copier, sources, bar).await?),
        false => None,
    };
    bar.set_message("comparing");
    let known = sources.iter().map(|source| &source.connection.address);
    if !known.eq(&servers::find(address).await?) {
        let message = format!("the masters of the cluster of {address} changed during the import");
        return Err(Failure::new(Exit::Retry, message).into());
    }
    let mut report = Report { table: table.to_owned(), followed, ..Report::default() };
    for Source { connection, .. } in &mut *sources {
        report.disconnected_replica |= servers::is_disconnected_replica(connection).await?;
        let keyspace = Keyspace::read(connection).await?;
        report.lost_field_expiries |=
            keyspace.has_expiring_fields == Some(true) && !connection.reads_field_expiries;
        for (database, keys) in keyspace.other_databases {
            *report.other_databases.entry(database).or_default() += keys;
        }
    }
    let comparison = Comparer::new(server, table, &copier).run(sources).await?;
    Ok(Report { source: address.to_string(), comparison, left_out: copier.left_out(), ..report })
}

/// Copies the keys that change, until a line or the end of standard input arrives. Returns
/// `false` if the input had ended from the start, so that no signal to finish could arrive.
async fn follow(
    copier: &mut Copier<'_>,
    sources: &mut [Source],
    bar: &ProgressBar,
) -> Result<bool> {
    bar.suspend(|| eprintln!("following changes: stop the programs that write, then press Enter"));
    let (sender, mut enter) = oneshot::channel();
    // The runtime would wait for a blocking task before the process could exit with an error.
    std::thread::spawn(move || sender.send(std::io::stdin().read_line(&mut String::new())));
    let mut followed = false;
    loop {
        if let Ok(input) = timeout(ROUND_INTERVAL, &mut enter).await {
            followed |= matches!(input, Ok(Ok(1..)));
            break;
        }
        followed = true;
        for source in &mut *sources {
            source.collect_changes().await?;
        }
        let behind: usize = sources.iter().map(|it| it.changed.len() + it.deferred.len()).sum();
        bar.set_message(format!("following, {behind} keys behind"));
        for source in sources.iter_mut().filter(|source| !source.changed.is_empty()) {
            copier.copy(source, Selection::SmallChanged, bar).await?;
        }
    }
    bar.set_message("copying the last changes");
    for source in sources {
        source.collect_changes().await?;
        source.changed.extend(source.deferred.drain());
        copier.copy(source, Selection::Changed, bar).await?;
        // Tracking does not report changes to consumer groups.
        copier.copy(source, Selection::Streams, bar).await?;
    }
    Ok(followed)
}

impl Source {
    async fn open(address: &Address, follows: bool) -> Result<Self, Failure> {
        let tracker = if follows { Some(Tracker::start(address).await?) } else { None };
        let (changed, deferred) = Default::default();
        Ok(Self { connection: Connection::open(address).await?, tracker, changed, deferred })
    }

    /// Adds the keys that have changed up to now to `changed`.
    async fn collect_changes(&mut self) -> Result<(), Failure> {
        let Some(tracker) = &mut self.tracker else { return Ok(()) };
        let changed = tracker.take().await?;
        self.changed.extend(changed.into_iter().filter(|key| !self.deferred.contains(key)));
        // The server may be configured to close idle connections.
        self.connection.ask(&[b"PING"]).await.map(drop)
    }

    /// Fails if tracking has failed, so that a long round does not continue in vain.
    async fn check_tracker(&mut self) -> Result<(), Failure> {
        match &mut self.tracker {
            Some(tracker) if tracker.has_failed() => tracker.take().await.map(drop),
            _ => Ok(()),
        }
    }
}
