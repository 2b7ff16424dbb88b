//! `export`: writes a table to standard output, to a directory or to S3.

mod typed;
mod writer;

use std::path::PathBuf;

use anyhow::Result;
use breccia_client::{
    Code, Error, Members, Page, Part, Request, Row, Scan, Table, TableKind, TableOptions,
};
use breccia_command::client::{Server, ServerArgs, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::{payload, progress};
use breccia_transfer::collection::omits_members;
use breccia_transfer::exported::csv::Versions;
use breccia_transfer::exported::definition::Definition;
use breccia_transfer::exported::summary::Share;
use breccia_transfer::s3::S3Args;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures::stream::BoxStream;

pub(crate) use self::typed::Defaulted;
pub(crate) use self::writer::RowWriter;
use crate::commands::scan::readable::{Range, ReadablePages};

/// The number of rows requested per page.
const PAGE_ROWS: u32 = 5_000;

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(after_help = "\
An export has all rows with their versions and expiry times, and the table's definition: its \
options, columns, indexes and schema. `breccia import` without --key creates a copy from it.

The format ndjson has the definition in its first line, a line {\"key\":...,\"value\":...} for \
each row, and a last line that marks the end. JSON objects and arrays are written unchanged, other \
text as a string, and other bytes as \"value_base64\".

The format csv has _key, the declared columns, the versions or expiry times, and _other for \
undeclared fields. Null is an empty field, and the empty string is \"\". In a table without \
declared columns, _value holds the whole value, and bytes that are not text are written as \
base64:... CSV has no place for the definition, so it is kept only with --to.

The format spreadsheet is CSV with an apostrophe before any text that could become a formula. It \
is meant for reading, not for an import.

The format parquet has _key, the declared columns with their types, and the versions or expiry \
times. _value holds the whole value of each row that the declared columns do not describe, or of \
every row with --values.

With --to, the rows are written to files named part-00000 and so on, followed by _SUCCESS. For S3, \
the credentials and the endpoint come from the AWS_… environment variables.

A monoid table is exported as states. An import replaces the stored states with them.

A Redis collection is exported as JSON with all its members, in several rows if it is large.

A service's table is exported with keys as text and values as JSON. A key or value that \
its text would not restore exactly is written as its stored bytes.")]
pub(crate) struct ExportArgs {
    /// The table
    table: String,
    #[command(flatten)]
    selection: Selection,
    /// Write the rows in any order, which is faster in a cluster with more than 16 shards
    #[arg(long)]
    unordered: bool,
    /// Read each page as it is at that time, instead of one snapshot. The export then continues if
    /// a node fails, but can have part of a transaction
    #[arg(long)]
    live: bool,
    /// Write only one of N equal shares of the keys, such as 2/8, so that several machines can
    /// export a table together. Each needs its own --to
    #[arg(long, value_name = "I/N")]
    part: Option<Part>,
    /// Write only the keys that you may read, if that is not all of them
    #[arg(long)]
    readable: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Which rows are written, and in which format.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// The output format
    #[arg(long, value_enum, default_value = "ndjson")]
    format: ExportFormat,
    /// Write only the latest version of each row of a versioned table, and no deletions
    #[arg(long)]
    latest: bool,
    /// Write all versions and deletions, which is the default
    #[arg(long, hide = true, conflicts_with = "latest")]
    versions: bool,
    /// Omit the table's definition and the end marker, so that every line of NDJSON is a row
    #[arg(long)]
    rows_only: bool,
    /// In CSV, omit the expiry times and the undeclared fields
    #[arg(long)]
    columns_only: bool,
    /// Restrict to keys with this prefix
    #[arg(long, value_name = "P", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Decode --prefix from base64
    #[arg(long, requires = "prefix")]
    key_base64: bool,
    /// Write files into this empty directory or s3://BUCKET/PREFIX, instead of to standard output
    #[arg(long, value_name = "PLACE")]
    to: Option<PathBuf>,
    /// In Parquet, include the whole value of every row, so that an import restores it byte for
    /// byte
    #[arg(long)]
    values: bool,
    #[command(flatten)]
    s3: S3Args,
}

impl Selection {
    pub(crate) fn prefix(&self) -> Result<Bytes> {
        Ok(payload::read(self.prefix.as_deref().unwrap_or_default(), self.key_base64)?)
    }

    pub(crate) const fn has_definition(&self) -> bool {
        !self.rows_only
    }

    pub(crate) fn versions(&self, options: &TableOptions) -> Versions {
        // Rows of other tables have one version each.
        let is_all = (self.versions || !self.latest) && options.kind == TableKind::Versioned;
        if is_all { Versions::All } else { Versions::Latest }
    }
}

/// How rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// One JSON document per line.
    Ndjson,
    /// A header, then the key and the columns of each row.
    Csv,
    /// CSV in which no text can become a formula.
    Spreadsheet,
    /// Apache Parquet, with the types of the declared columns.
    Parquet,
}

/// Writes a table.
impl ExportArgs {
    /// Explains the failure of a later page. The node has accepted the same arguments for the first
    /// one, so another attempt can succeed.
    fn interrupted(&self, failure: Failure) -> Failure {
        if self.live || !matches!(failure.exit(), Exit::Fix | Exit::Retry) {
            return failure;
        }
        let message = format!(
            "lost the snapshot of {:?} ({failure}): export it again; with --live, an export \
             outlasts the loss of a node",
            self.table
        );
        Failure::new(Exit::Retry, message)
    }
}

pub(crate) async fn run(args: ExportArgs) -> Result<Exit> {
    let range = Range { prefix: args.selection.prefix()?, ..Range::default() };
    let server = args.server.connect().await?;
    let schema = typed::settled_schema(&server, &args.table).await?;
    let table = server.ask(server.table(&args.table)).await?;
    let mut definition = None;
    if args.selection.has_definition() {
        definition = Some(Definition::of(&server, &table, schema.is_some()).await?);
    }
    let options = &table.description().options;
    let scan = |prefix: &[u8]| {
        let scan = match args.selection.format {
            // The JSON form of a service's row lacks the fields that its release does not know.
            ExportFormat::Spreadsheet => table.scan().exact_keys(),
            _ if args.selection.columns_only => table.scan().exact_keys(),
            _ => table.scan().exact(),
        };
        let scan = if args.unordered { scan.unordered() } else { scan };
        let scan = if args.live { scan } else { scan.snapshot() };
        let scan = set(scan, args.part, Request::<Scan>::part);
        scan.prefix(prefix).page_rows(PAGE_ROWS).deadline(args.server.page_timeout())
    };
    // The scan starts first, so that an export which is denied writes nothing.
    let begin = || {
        let defaulted = schema.as_ref().map(Defaulted::of);
        let mut writer =
            RowWriter::new(&args.selection, table.description(), definition.as_ref(), defaulted)?;
        writer.share = args.part.map(|part| Share {
            part: part.to_string(),
            table_id: table.description().id.get(),
            prefix_base64: payload::to_base64(&range.prefix),
        });
        anyhow::Ok((writer, progress::spinner(&format!("exporting {}", args.table))))
    };
    let progress = |rows, what| format!("exporting {}: {rows} {what}", args.table);
    let lost = |failure| args.interrupted(failure);
    let (writer, bar) = match args.selection.versions(options) {
        Versions::Latest => {
            let open = |prefix: &[u8]| scan(prefix).pages();
            let mut pages = start(&server, &args, &range, open).await?;
            let (mut writer, bar) = begin()?;
            while let Some(page) = pages.next().await.map_err(lost)? {
                for row in page.rows {
                    match omits_members(&args.table, &row) {
                        true => write_collection(&server, &table, &row, &mut writer).await?,
                        false => writer.write_row(row)?,
                    }
                }
                bar.set_message(progress(writer.rows, "rows"));
            }
            (writer, bar)
        }
        Versions::All => {
            let open = |prefix: &[u8]| scan(prefix).version_pages();
            let mut pages = start(&server, &args, &range, open).await?;
            let (mut writer, bar) = begin()?;
            while let Some(page) = pages.next().await.map_err(lost)? {
                page.rows.into_iter().try_for_each(|row| writer.write_version(row))?;
                bar.set_message(progress(writer.rows, "versions"));
            }
            (writer, bar)
        }
    };
    typed::check_unchanged(&server, &args.table, schema.as_ref()).await?;
    writer.finish(&bar)?;
    Ok(Exit::Done)
}

async fn start<'a, R>(
    server: &'a Server,
    args: &ExportArgs,
    range: &Range,
    open: impl Fn(&[u8]) -> BoxStream<'static, Result<Page<R>, Error>> + Send + 'a,
) -> Result<ReadablePages<'a, R>, Failure> {
    if args.readable {
        return ReadablePages::start(server, &args.table, range, open).await;
    }
    ReadablePages::start_whole(server, &range.prefix, open).await
}

/// Writes the parts of a large Redis collection.
async fn write_collection(
    server: &Server,
    table: &Table,
    row: &Row,
    writer: &mut RowWriter,
) -> Result<()> {
    let mut cursor = None;
    loop {
        let is_first = cursor.is_none();
        let error = match set(table.members(&row.key), cursor, Request::<Members>::after).await {
            Ok(Some(page)) => {
                writer.write_part(row, page.part)?;
                cursor = page.cursor;
                match cursor {
                    Some(_) => continue,
                    None => return Ok(()),
                }
            }
            Ok(None) => None,
            // The key may have become a string.
            Err(error) if error.code() == Some(Code::InvalidArgument) => Some(error),
            Err(error) => return Err(server.failed(error).into()),
        };
        // A row with the key's new value replaces the parts so far when it is imported.
        match (server.ask(table.get(&row.key)).await?, error) {
            (Some(new), _) if !omits_members(&table.description().name, &new) => {
                writer.write_row(new)?;
            }
            (Some(_), Some(error)) => return Err(server.failed(error).into()),
            (None, _) if is_first => {}
            _ => Err(Failure::new(
                Exit::Retry,
                format!(
                    "the collection {} was deleted or replaced while it was being exported: \
                     export the table again, or use `breccia backup export`",
                    payload::show(&row.key)
                ),
            ))?,
        }
        return Ok(());
    }
}
