//! Commands on many rows or versions: `scan` and `history`.

pub(crate) mod readable;

use std::io::Write;

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use breccia_client::{Cursor, History, Request, Row, Scan, Timestamp, Version};
use breccia_command::client::{ServerArgs, StalenessArgs, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::payload;
use breccia_command::units::{parse_instant, show_instant};
use breccia_transfer::collection::is_redis;
use breccia_types::kv;
use breccia_types::limits::PAGE_ROWS_MAX;
use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value};

use self::readable::{Range, ReadablePages};
use crate::commands::rows::{document, shown_value};

/// The default of `--limit`.
const LIMIT_DEFAULT: u64 = 100;

/// Arguments of `scan`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each row is printed as one line of tab-separated fields: the key, the timestamp (in a versioned \
table) and the value. With --json, each line is a JSON document. If there are more rows, the \
cursor to continue from is printed on standard error.

If you may read only some prefixes of the table, the scan returns the rows with those prefixes, \
and lists the prefixes on standard error.")]
pub(crate) struct ScanArgs {
    /// The table
    table: String,
    /// Restrict to keys with this prefix
    #[arg(long, value_name = "P", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Start at this key
    #[arg(long, value_name = "K", allow_hyphen_values = true)]
    from: Option<String>,
    /// Stop before this key
    #[arg(long, value_name = "K", allow_hyphen_values = true)]
    to: Option<String>,
    /// Decode --prefix, --from and --to from base64
    #[arg(long)]
    key_base64: bool,
    /// The maximum number of rows
    #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT,
        value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Return rows in descending key order
    #[arg(long)]
    reverse: bool,
    /// Read the rows as they were at this time, in a versioned table
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    as_of: Option<Timestamp>,
    /// Continue from the cursor that the previous scan printed
    #[arg(long, value_name = "C", allow_hyphen_values = true)]
    cursor: Option<String>,
    #[command(flatten)]
    staleness: StalenessArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `history`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each version is printed as one line: the timestamp, a tab, and the value, or (deleted) for a \
deletion.")]
pub(crate) struct HistoryArgs {
    /// The table
    table: String,
    /// The row's key
    key: String,
    /// Decode KEY from base64
    #[arg(long)]
    key_base64: bool,
    /// Restrict to versions at or after this time
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    from: Option<Timestamp>,
    /// Restrict to versions at or before this time
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    to: Option<Timestamp>,
    /// The maximum number of versions
    #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT,
        value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    #[command(flatten)]
    staleness: StalenessArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Reads rows in key order.
pub(crate) async fn scan(args: ScanArgs) -> Result<Exit> {
    let read =
        |text: Option<String>| text.map(|text| payload::read(&text, args.key_base64)).transpose();
    let (prefix, from, to) = (read(args.prefix)?, read(args.from)?, read(args.to)?);
    let cursor = args.cursor.map(|text| URL_SAFE_NO_PAD.decode(text)).transpose();
    let cursor = cursor.map_err(|_| {
        Failure::usage("--cursor is not valid: use the cursor that the previous scan printed")
    })?;
    let server = args.server.connect().await?;
    let range = Range { prefix: prefix.unwrap_or_default(), from, to, is_reverse: args.reverse };
    let open = |prefix: &[u8]| {
        let scan = server.rows_of(&args.table).scan().prefix(prefix).limit(args.limit);
        let scan = set(scan, range.from.as_ref(), Request::<Scan>::from);
        let scan = set(scan, range.to.as_ref(), Request::<Scan>::to);
        let scan = set(scan, args.as_of, Request::<Scan>::as_of);
        let scan = set(scan, cursor.clone().map(Cursor::from_bytes), Request::<Scan>::after);
        let scan = if args.reverse { scan.reverse() } else { scan };
        args.staleness.of(scan.deadline(args.server.page_timeout())).pages()
    };
    let mut pages = ReadablePages::start(&server, &args.table, &range, open).await?;
    let (mut left, mut last_key) =
        (usize::try_from(args.limit).unwrap_or(usize::MAX), Bytes::new());
    while let Some(page) = pages.next().await? {
        let (shown, beyond_limit) = page.rows.split_at(left.min(page.rows.len()));
        write_rows(&args.table, shown, args.server.json)?;
        left -= shown.len();
        last_key = shown.last().map_or(last_key, |row| row.key.clone());
        let cursor = match page.cursor {
            // The node applies the limit to each permitted prefix, so it has no cursor for this
            // row.
            _ if !beyond_limit.is_empty() => {
                let table = server.ask(server.table(&args.table)).await?.description().id;
                Cursor::from_bytes(kv::Cursor::behind(last_key).encode(table))
            }
            Some(cursor) if left == 0 => cursor,
            _ => continue,
        };
        let cursor = URL_SAFE_NO_PAD.encode(cursor.as_bytes());
        eprintln!("there are more rows: run the command again with --cursor {cursor}");
        break;
    }
    Ok(Exit::Done)
}

fn write_rows(table: &str, rows: &[Row], json: bool) -> Result<()> {
    let mut out = std::io::stdout().lock();
    for row in rows {
        if json {
            writeln!(out, "{}", document(row))?;
            continue;
        }
        write!(out, "{}\t", payload::show(&row.key))?;
        // In a Redis database, only some rows have a version, which their values also contain.
        if let Some(version) = row.version.filter(|_| !is_redis(table)) {
            write!(out, "{}\t", show_instant(version))?;
        }
        writeln!(out, "{}", shown_value(row))?;
    }
    Ok(())
}

/// Reads the versions of a row.
pub(crate) async fn history(args: HistoryArgs) -> Result<Exit> {
    let key = payload::read(&args.key, args.key_base64)?;
    let server = args.server.connect().await?;
    let table = server.rows_of(&args.table);
    let page_max = u64::try_from(PAGE_ROWS_MAX).unwrap_or(u64::MAX);
    let (mut left, mut to) = (args.limit, args.to);
    let mut seen = false;
    while left > 0 {
        let limit = u32::try_from(left.min(page_max)).unwrap_or(u32::MAX);
        let history = set(table.history(&key).limit(limit), args.from, Request::<History>::from);
        let history = set(history, to, Request::<History>::to);
        let page = server.ask(args.staleness.of(history)).await?;
        write_versions(&page.versions, args.server.json)?;
        seen |= !page.versions.is_empty();
        left = left.saturating_sub(u64::try_from(page.versions.len()).unwrap_or(u64::MAX));
        to = page.next_to;
        if to.is_none() || page.versions.is_empty() {
            break;
        }
    }
    if let (0, Some(to)) = (left, to) {
        eprintln!("there are more versions: run the command again with --to {}", to.as_micros());
    }
    if !seen && !args.server.json {
        eprintln!("no versions found");
    }
    Ok(if seen { Exit::Done } else { Exit::Negative })
}

fn write_versions(versions: &[Version], json: bool) -> Result<()> {
    let mut out = std::io::stdout().lock();
    for version in versions {
        if json {
            let mut document = Map::new();
            document.insert("version".to_owned(), version.version.as_micros().into());
            match &version.value {
                Some(value) => payload::insert(&mut document, "value", value),
                None => {
                    document.insert("deleted".to_owned(), true.into());
                }
            }
            writeln!(out, "{}", Value::Object(document))?;
            continue;
        }
        let at = show_instant(version.version);
        match &version.value {
            Some(value) => writeln!(out, "{at}\t{}", payload::show(value))?,
            None => writeln!(out, "{at}\t(deleted)")?,
        }
    }
    Ok(())
}
