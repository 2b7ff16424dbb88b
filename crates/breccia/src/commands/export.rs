//! `export`: writes a table to standard output, to a directory or to S3.

mod typed;
mod writer;

use std::path::PathBuf;

use anyhow::Result;
use breccia_client::{Code, Members, Part, Request, Row, Scan, Table, TableKind, TableOptions};
use breccia_command::client::{Server, ServerArgs, set};
use breccia_command::exit::Exit;
use breccia_command::{payload, progress};
use breccia_transfer::collection::omits_members;
use breccia_transfer::exported::csv::Versions;
use breccia_transfer::exported::summary::Share;
use breccia_transfer::index::definitions;
use breccia_transfer::s3::S3Args;
use bytes::Bytes;
use clap::{Args, ValueEnum};

pub(crate) use self::writer::RowWriter;
use crate::commands::scan::readable::{Range, ReadablePages};

/// The number of rows requested per page.
const PAGE_ROWS: u32 = 5_000;

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(after_help = "\
To restore an export, run `breccia import` without --key. Create the table first if it needs a \
schema, a time to live, a retention policy, a partition rule or a monoid.

The format ndjson has one document per line, {\"key\":...,\"value\":...}, and preserves \
everything, including versions and expiry times. JSON objects and arrays are written unchanged, \
other text as a string, and other bytes as \"value_base64\".

The format csv has _key, _version (in a versioned table) and the declared columns; null is an \
empty field. It does not preserve undeclared fields, the difference between null and absent \
fields, or the expiry times of a plain table. In a table without declared columns, _value holds \
the whole value, and bytes that are not text are written as base64:...

The format parquet has _key, the declared columns with their types, and the versions or expiry \
times. _value holds the whole value of each row that the declared columns do not describe, or of \
every row with --values.

With --to, the rows are written to files named part-00000 and so on, followed by _SUCCESS. For S3, \
the credentials and the endpoint come from the AWS_… environment variables.

A monoid table is exported as states that can be merged again. If its rows expire, their time to \
live restarts when they are imported.

A Redis collection is exported as JSON with all its members, in several rows if it is large. The \
CSV form of a Redis database has _version and _expires_at too, unless the table declares columns.

A service's table is exported with keys as text and values as JSON. A key or value that its text \
would not restore exactly is written as its stored bytes.

If you may read only some prefixes of the table, the export contains the rows with those prefixes, \
and lists the prefixes on standard error.")]
pub(crate) struct ExportArgs {
    /// The table
    table: String,
    #[command(flatten)]
    selection: Selection,
    /// Write the rows in any order, which is faster in a cluster with more than 16 shards
    #[arg(long)]
    unordered: bool,
    /// Write only one of N equal shares of the keys, such as 2/8, so that several machines can
    /// export a table together. Each needs its own --to
    #[arg(long, value_name = "I/N")]
    part: Option<Part>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Which rows are written, and in which format.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// The output format
    #[arg(long, value_enum, default_value = "ndjson")]
    format: ExportFormat,
    /// Write all versions and deletions of a versioned table, not only the latest version of
    /// each row
    #[arg(long)]
    versions: bool,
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

    pub(crate) fn versions(&self, options: &TableOptions) -> Versions {
        // Rows of other tables have one version each.
        let is_all = self.versions && options.kind == TableKind::Versioned;
        if is_all { Versions::All } else { Versions::Latest }
    }
}

/// How rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// One JSON document per line; preserves everything.
    Ndjson,
    /// A header, then the key and the columns of each row.
    Csv,
    /// Apache Parquet, with the types of the declared columns.
    Parquet,
}

/// Writes a table.
pub(crate) async fn run(args: ExportArgs) -> Result<Exit> {
    let range = Range { prefix: args.selection.prefix()?, ..Range::default() };
    let server = args.server.connect().await?;
    let schema = typed::settled_schema(&server, &args.table).await?;
    let table = server.ask(server.table(&args.table)).await?;
    let indexes = definitions::of(&server, &args.table).await?;
    let options = &table.description().options;
    let scan = |prefix: &[u8]| {
        let scan = match args.selection.format {
            ExportFormat::Ndjson => table.scan().exact(),
            // The columns are the fields of the JSON form.
            ExportFormat::Csv | ExportFormat::Parquet => table.scan().exact_keys(),
        };
        let scan = if args.unordered { scan.unordered() } else { scan };
        let scan = set(scan, args.part, Request::<Scan>::part);
        scan.prefix(prefix).page_rows(PAGE_ROWS).deadline(args.server.page_timeout())
    };
    // The scan starts first, so that an export which is denied writes nothing.
    let begin = || {
        let mut writer = RowWriter::new(&args.selection, &args.table, options)?;
        writer.set_schema(schema.as_ref());
        writer.indexes = indexes.iter().map(Into::into).collect();
        writer.share = args.part.map(|part| Share {
            part: part.to_string(),
            table_id: table.description().id.get(),
            prefix_base64: payload::to_base64(&range.prefix),
        });
        anyhow::Ok((writer, progress::spinner(&format!("exporting {}", args.table))))
    };
    let progress = |rows, what| format!("exporting {}: {rows} {what}", args.table);
    let (writer, bar) = match args.selection.versions(options) {
        Versions::Latest => {
            let open = |prefix: &[u8]| scan(prefix).pages();
            let mut pages = ReadablePages::start(&server, &args.table, &range, open).await?;
            let (mut writer, bar) = begin()?;
            while let Some(page) = pages.next().await? {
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
            let mut pages = ReadablePages::start(&server, &args.table, &range, open).await?;
            let (mut writer, bar) = begin()?;
            while let Some(page) = pages.next().await? {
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
            _ => eprintln!(
                "warning: the collection {} was deleted or replaced during the export, which has \
                 only some of its members",
                payload::show(&row.key)
            ),
        }
        return Ok(());
    }
}
