//! `breccia import`: loads files or a pipe into a table.
//!
//! `Files` opens each file as a `Source`, the reader for its format (`csv`, `json`, `parquet`)
//! turns it into `Rows`, `check` examines them all, and `send` writes them. The columns are
//! declared last, so a table with columns is one whose import was not interrupted. The module
//! `rocksdb` reads the rows from RocksDB databases instead, and `redis` imports from a Redis server.
//!
//! This crate is internal to Breccia. Its items can change in any release. See "API stability" in
//! `docs/rust.md`.

mod amounts;
mod backlog;
mod block;
mod check;
mod conversions;
mod csv;
mod dates;
mod definition;
mod erasure;
mod existing_keys;
mod files;
mod floats;
mod format;
mod inference;
mod json;
mod key_columns;
mod keys;
mod lines;
mod listing;
mod local_days;
mod new_schema;
mod object;
mod omissions;
mod open;
mod parquet;
mod reading;
mod redis;
mod repeats;
mod replacement;
mod report;
mod rocksdb;
mod rule;
mod schema;
mod send;
mod source;
mod spool;
mod stored;
mod streaming;
mod table;
#[cfg(test)]
mod tests;
mod typed;
mod validation;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_client::{Column, TableOptions};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::progress;
use breccia_command::signals::until_signal;
use breccia_command::units::parse_duration;
use breccia_files::Input;
use breccia_transfer::index::definitions::{self, IndexDefinition};
use breccia_transfer::replace::{self, Guards, StagedLoad};
use breccia_transfer::s3::S3Args;
use breccia_transfer::table::{existing, fixed_columns};
use breccia_types::table::live_name;
use clap::{ArgGroup, Args};
use encoding_rs::Encoding;
use indicatif::ProgressBar;

use self::check::{CheckArgs, Destination};
use self::dates::DateOption;
use self::definition::Creation;
use self::files::Files;
use self::format::{Decimal, Format};
use self::omissions::{Omissions, Severity, SourceArgs};
use self::reading::{AllRows, Rows};
use self::replacement::Replacement;
pub use self::report::Report;
use self::rocksdb::Databases;
use self::schema::Schema;

/// The context for every failure that occurs before rows are sent.
const NOTHING: &str = "nothing was written";

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each row becomes a JSON object with typed fields. The import uses the types that the table \
has, and rejects values that do not fit them. It infers the other types from the whole file and \
declares them. If the table does not exist, it is created: as a versioned table with \
--version, otherwise as a plain table. Each row replaces the whole row with the same key.

All rows are checked before the first is written, and are kept in TMPDIR meanwhile. Nothing is \
written if a line is invalid, if two rows have the same key, or if a row would erase a field that \
the file lacks. NDJSON and exports from a pipe are instead written as they arrive, up to the first \
such line. An import that stops early says which rows it has written.

Without --key, the file must come from `breccia export`, and its rows are restored with their \
values, versions and expiry times. A new table gets the definition that the export carries. An \
existing table keeps its own, and must be able to hold the rows.

A table from SQL's `create table` needs no --key for any file. Its rows get their keys from its \
primary key, and its defaults and identities for the columns that they lack. Its columns never \
change, and lines that violate its schema are invalid.

FILE is a CSV, TSV, NDJSON, JSON, Parquet or Excel file. It can also be a directory, a pattern such \
as 'logs/**/*.csv', a ZIP archive, or a URL such as s3://bucket/prefix, whose credentials and \
endpoint come from the AWS_… environment variables. Text can be compressed with gzip, zstd, xz or \
bzip2, and can come from - or a pipe. CSV and TSV from a pipe are first stored in TMPDIR \
(compressed, up to 16 GiB), because the types depend on every row.

FILE can also be the directory of a RocksDB database, or with --format rocksdb a pattern for \
several. Its keys and values are copied as bytes, without --key, and the directory is not changed.

FILE can also be the URL of a running Redis or Valkey server: \
redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss://… for TLS. The password can also come from \
REDISCLI_AUTH. The table must be empty, and must be redis or one of redis:0 to redis:15. The import \
copies all keys with their expiry times, and then compares the table with the source. If keys were \
left out or differ, the exit code is 4.

With --replace, the rows are loaded into the copy TABLE:next, which then replaces the table at \
once. Nothing is replaced if the import fails, skips a line or has no rows, or if the table is \
written meanwhile. `breccia table rollback` brings back the previous rows.

Creating a table and declaring columns require the permission manage. Without it, the import \
writes the rows into an existing table and prints the command that declares their columns.

An import into a service's table requires the permission admin, and an empty table or --overwrite. \
Each row must match the table's key and value types, and the table's indexes are updated. The \
service's functions are not called.")]
pub struct ImportArgs {
    #[command(flatten)]
    import: Import,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Default, Args)]
// The conflicts are repeated, because clap waives a required option that conflicts with a given one.
#[command(group = ArgGroup::new("guard")
    .args(["checks", "max_shrink"])
    .multiple(true)
    .requires("replace")
    .conflicts_with_all(["overwrite", "follow", "if_absent"]))]
struct Import {
    /// The table
    table: String,
    /// The files, RocksDB directories, or the URL of a Redis server; - reads from standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The format of the file [default: detected from its name and first bytes]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The template for keys, with column names in braces, such as '{carrier}/{flight}';
    /// {_line} stands for the line number, and {_file} for the name of the file
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<String>,
    /// Create the table with a schema, as SQL's `create table` does. The columns of --key become
    /// its primary key
    #[arg(long, conflicts_with = "follow")]
    typed: bool,
    /// The column with the timestamp of each version: RFC 3339, a date, or microseconds since
    /// 1970
    #[arg(long, value_name = "COLUMN")]
    version: Option<String>,
    /// Accept versions that are more than 366 days in the future. Versions in an export are always
    /// accepted
    #[arg(long)]
    allow_future_versions: bool,
    /// Replace existing rows even if that erases fields which the file lacks, if their keys are
    /// line numbers, or if the table belongs to a service
    #[arg(long)]
    overwrite: bool,
    /// Write only the rows whose keys are absent from the table, and leave the others alone
    #[arg(long, conflicts_with_all = ["replace", "overwrite", "version"])]
    if_absent: bool,
    /// The encoding of the text, such as windows-1252 or utf-16le; a byte-order mark overrides it
    /// [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding_named)]
    encoding: Option<&'static Encoding>,
    /// The number of lines to skip before the header of a CSV or TSV file [default: all lines
    /// before the first one that contains the columns named in --key]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip_lines: u64,
    /// The CSV or TSV file has no header; its columns are named column_1, column_2 and so on
    #[arg(long)]
    no_header: bool,
    /// The names of the columns of a CSV or TSV file that has no header, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    columns: Vec<String>,
    #[command(flatten)]
    layout: csv::Layout,
    /// The decimal separator in a CSV or TSV file [default: the one that its numbers show]
    #[arg(long, value_enum)]
    decimal: Option<Decimal>,
    /// A text that stands for a missing value, such as n/a or NaN; can be repeated
    #[arg(long = "null", value_name = "TEXT", allow_hyphen_values = true)]
    nulls: Vec<String>,
    /// How dates are written: dmy, mdy or ymd for the order of their parts, excel or excel1904 for
    /// serial numbers, or a pattern such as %d%m%Y; can be repeated for different columns
    #[arg(long = "date-format", value_name = "[COLUMN=]FORMAT")]
    dates: Vec<DateOption>,
    /// Round numbers that have more digits than their column holds
    #[arg(long)]
    round: bool,
    /// Accept leading zeros and plus signs in a column of numbers, so that 0123 becomes 123
    #[arg(long)]
    drop_padding: bool,
    /// Reject a value whose type in JSON or Parquet is not that of its column, such as "5" for 5
    #[arg(long)]
    strict_types: bool,
    /// The member of a JSON object that holds the array of rows, such as items or result.rows
    #[arg(long, value_name = "PATH")]
    rows: Option<String>,
    /// The sheet of an Excel workbook [default: the first]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,
    /// The column family of a RocksDB database [default: the only one that has rows]
    #[arg(long, value_name = "NAME")]
    column_family: Option<String>,
    /// The time to live of a RocksDB database that was opened with DBWithTTL; 0s for none
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    source_ttl: Option<Duration>,
    /// Accept files whose columns differ; a row has no value for a column that its file lacks
    #[arg(long)]
    allow_different_columns: bool,
    /// Keep copying the keys that change on the Redis server, until Enter is pressed or standard
    /// input ends
    #[arg(long)]
    follow: bool,
    /// Replace all rows of the table at once, when the import is complete
    #[arg(long, conflicts_with_all = ["overwrite", "follow"])]
    replace: bool,
    /// Drop the staged copy that an earlier --replace has left
    #[arg(long, requires = "replace")]
    discard: bool,
    /// Replace the table even if other clients write to it during the load
    #[arg(long, requires = "replace")]
    discard_writes: bool,
    /// Keep the replaced rows this long for a rollback; 0s drops them at once [default: 1d]
    #[arg(long, value_name = "D", value_parser = parse_duration, requires = "replace")]
    keep_previous: Option<Duration>,
    #[command(flatten)]
    guards: Guards,
    #[command(flatten)]
    check: CheckArgs,
    /// Send at most this many bytes of keys and values per second, such as 20MiB/s [default:
    /// unlimited]
    #[arg(long, value_name = "SIZE/s")]
    bandwidth: Option<String>,
    /// Send all rows through --server [default: a large import also connects to the leaders of the
    /// shards]
    #[arg(long)]
    no_direct: bool,
    #[command(flatten)]
    sources: SourceArgs,
    #[command(flatten)]
    s3: S3Args,
}

fn encoding_named(name: &str) -> Result<&'static Encoding, &'static str> {
    let found = Encoding::for_label(name.as_bytes());
    found.ok_or("unknown encoding: use a name such as utf-8, utf-16le or windows-1252")
}

/// The places from which an import reads its rows.
#[derive(Clone)]
enum Sources {
    Files(Vec<Input>),
    /// The directories of RocksDB databases.
    Databases(Vec<PathBuf>),
}

impl Sources {
    fn has_pipe(&self) -> bool {
        matches!(self, Self::Files(inputs) if inputs.iter().any(Input::is_pipe))
    }

    /// The indexes that an export without a definition has listed beside its files.
    fn exported_indexes(&self) -> Vec<IndexDefinition> {
        let Self::Files(inputs) = self else { return Vec::new() };
        let marker = inputs.iter().find_map(|input| input.marker.as_deref());
        let summary = marker.and_then(|marker| replacement::read_summary(marker).ok()?);
        summary.map(|summary| summary.indexes).unwrap_or_default()
    }
}

/// Imports a file and prints a report.
pub async fn run(ImportArgs { import, server }: ImportArgs) -> Result<Exit> {
    if let Some(url) = redis::url_of(&import)? {
        return redis::run(&import, url, &server).await;
    }
    let mut omissions = Omissions::default();
    let sources = match rocksdb::list(&import, &mut omissions)? {
        Some(directories) => Sources::Databases(directories),
        None => Sources::Files(listing::list(&import, &mut omissions)?),
    };
    omissions.check(&import)?;
    let connected = server.connect().await?;
    let mut report = if import.typed {
        import.run_typed(sources, &omissions, &connected).await?
    } else {
        import.run(sources, &omissions, &connected).await?
    };
    report.left_out = omissions.into_findings();
    write_line(&if server.json { serde_json::to_string(&report)? } else { report.to_string() })?;
    Ok(if report.is_complete() { Exit::Done } else { Exit::Fix })
}

/// Imports a file with a key template, detecting the format automatically.
pub async fn with_key(server: &Server, table: &str, file: &Path, key: &str) -> Result<Report> {
    let (table, files, key) = (table.to_owned(), vec![file.to_owned()], Some(key.to_owned()));
    let import = Import { table, files, key, ..Import::default() };
    let mut omissions = Omissions::default();
    let inputs = listing::list(&import, &mut omissions)?;
    import.run(Sources::Files(inputs), &omissions, server).await
}

impl Import {
    /// Imports the files. Fails before anything is written if a file, the key or the table does not
    /// allow it.
    async fn run(
        mut self,
        sources: Sources,
        omissions: &Omissions,
        server: &Server,
    ) -> Result<Report> {
        let (name, key, started) = (self.table.clone(), self.key.clone(), Instant::now());
        let mut allowed = self.allowed()?;
        let is_source_whole = omissions.objection(&self, Severity::Missing).is_none();
        let replacement = Replacement::of(&self, &sources)?;
        let load_name = replace::import_name(&self.files, &self.selection(), sources.has_pipe());
        let existing = existing(server, &name).await?;
        let listed = if key.is_none() { sources.exported_indexes() } else { Vec::new() };
        let target = match live_name(&name) {
            Some(_) => server.ask(server.table(&name)).await?,
            None => server.rows_of(&name),
        };
        // Surveying the files can take minutes, and can fail.
        let load = StagedLoad::begin(server, &target, &load_name).await?;
        let options = existing.clone().unwrap_or_default();
        let has_service = table::has_service(server, &name, &options).await?;
        // A service checks the rows of its tables itself.
        let is_checked = existing.is_some() && !has_service;
        let schema = self.schema_of_table(server, &options, is_checked).await?;
        allowed.derived_keys = schema.primary_key.is_some();
        let destination = Destination::of(server, &name, &options, &schema).await;
        let mut destination = destination.context(NOTHING)?;
        destination.protects_fields =
            is_checked && !(self.replace || self.if_absent || self.overwrite);
        destination.has_line_keys = key.as_ref().is_some_and(|key| key.contains("{_line}"));
        destination.template = key.clone().filter(|_| is_checked && !self.replace);
        self.sources.allow_unfit_rows |= !is_checked;
        let bar = progress::bytes(None, "reading columns");
        let rows = self.open_sources(sources, schema, bar.clone()).await?;
        let needs = (rows.kind(), rows.definitions().to_vec());
        let creation = Creation::plan(server, &name, existing.as_ref(), needs, listed);
        let creation = creation.await.context(NOTHING)?;
        let planned = creation.options.as_ref().unwrap_or(&options);
        destination.kind = planned.kind.clone();
        allowed.expiring_states = planned.ttl.is_some();
        let rows = destination.prepare(server, rows, &bar, allowed);
        if let Some(replacement) = replacement {
            // The copy is staged before the check, so that its publish notices writes meanwhile.
            let staged = creation.stage(server, &name, replacement.discard).await?;
            let loading = replacement.load(server, &staged, &load_name, rows, &bar, allowed);
            let loaded = until_signal(loading).await.map(|report| report.after(started.elapsed()));
            let report = replacement.finish(server, &staged, loaded, &creation.indexes).await?;
            creation.add_checks(server, &name).await?;
            return Ok(report);
        }
        let rows = match rows.await.context(NOTHING)? {
            ControlFlow::Continue(rows) => rows,
            ControlFlow::Break(report) => return Ok(report.after(started.elapsed())),
        };
        creation.create(server, &name).await?;
        let sent = send::send(server, &target, rows, &bar, allowed).await;
        let is_kept =
            |report: &Report| report.rows > 0 || creation.is_copy() && report.is_complete();
        if existing.is_none() && !sent.as_ref().is_ok_and(|(report, _)| is_kept(report)) {
            let dropped = table::drop_if_empty(server, &name).await;
            // The first failure is the one to report.
            dropped.or_else(|error| if sent.is_err() { Ok(()) } else { Err(error) })?;
        }
        let (mut report, columns) = sent?;
        if report.rows == 0 && report.skipped_rows == 0 {
            // A recurring file, or an export, may well have no rows.
            let lacks_rows = existing.is_none() && !is_kept(&report) || !report.is_complete();
            report.lacks_rows = lacks_rows && !report.is_stopped();
        } else if !has_service && !creation.is_copy() {
            // A service declares the columns of its tables itself.
            send::declare(server, &report, columns, key).await?;
        }
        if is_kept(&report) {
            creation.add_checks(server, &name).await?;
            definitions::restore(server, &name, &creation.indexes).await;
        }
        // The publisher of a copy may not see the exit code of each loader.
        if report.is_complete() && is_source_whole {
            load.finish(server).await?;
        }
        Ok(report.after(started.elapsed()))
    }

    /// Returns the rules for the files. With `is_checked`, values must fit the declared types.
    async fn schema_of_table(
        &self,
        server: &Server,
        options: &TableOptions,
        is_checked: bool,
    ) -> Result<Schema, Failure> {
        let mut schema = self.schema(options.columns.clone());
        if is_checked {
            schema.fixed = fixed_columns(server, &self.table, options).await?;
            if let Some(typed) = server.ask_if_permitted(server.table_schema(&self.table)).await? {
                schema = self.typed_schema(options, &typed)?;
            } else if self.replace {
                schema.forget_widened_types();
            }
        }
        let lacks_keys = self.key.is_none() && schema.primary_key.is_none();
        match self.option_for_keyed_files().filter(|_| lacks_keys) {
            Some(option) => Err(Failure::usage(format!("{option} needs --key"))),
            None => Ok(schema),
        }
    }

    async fn open_sources(
        self,
        sources: Sources,
        schema: Schema,
        bar: ProgressBar,
    ) -> Result<Box<dyn AllRows>> {
        let opening = tokio::task::spawn_blocking(move || -> Result<Box<dyn AllRows>> {
            Ok(match sources {
                Sources::Files(inputs) => Box::new(Files::open(self, inputs, schema, bar)?),
                Sources::Databases(paths) => Box::new(Databases::open(self, paths, bar)?),
            })
        });
        opening.await.context(reading::THREAD_FAILED)?.context(NOTHING)
    }

    /// The options with which the same files yield other rows.
    fn selection(&self) -> String {
        let Self { key, format, rows, sheet, column_family, .. } = self;
        format!("{key:?} {format:?} {rows:?} {sheet:?} {column_family:?}")
    }

    /// Whether an option is given that says how the contents of a file become rows.
    fn has_parsing_option(&self) -> bool {
        [&self.key, &self.version, &self.rows, &self.sheet].iter().any(|it| it.is_some())
            || self.encoding.is_some()
            || self.skip_lines > 0
            || self.round
            || !self.dates.is_empty()
            || self.allow_different_columns
            || self.option_for_keyed_files().is_some()
    }

    fn schema(&self, columns: Vec<Column>) -> Schema {
        Schema {
            columns,
            dates: self.dates.clone(),
            nulls: self.nulls.clone(),
            drops_padding: self.drop_padding,
            is_strict: self.strict_types,
            rounds: self.round,
            is_export: self.key.is_none(),
            ..Schema::default()
        }
    }
}
