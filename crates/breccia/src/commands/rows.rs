//! Commands on one row: `put`, `get`, `del`, `cas`, `merge`.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{Delete, Get, Members, Put, Request, Row, Swap, Timestamp};
use breccia_command::client::{Server, ServerArgs, StalenessArgs, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::payload;
use breccia_command::units::{parse_duration, parse_instant, show_instant};
use breccia_transfer::collection::{Part, omits_members};
use breccia_types::time::{Clock, SystemClock};
use breccia_types::version::too_far_ahead;
use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value, json};

use crate::once::OnceArgs;

/// A row as it is named on the command line.
#[derive(Debug, Args)]
struct KeyArgs {
    /// The table
    table: String,
    /// The row's key
    key: String,
    /// Decode KEY from base64
    #[arg(long)]
    key_base64: bool,
}

impl KeyArgs {
    fn bytes(&self) -> Result<Bytes, Failure> {
        payload::read(&self.key, self.key_base64)
    }
}

/// Arguments of `put`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    row: KeyArgs,
    /// The value; - reads it from standard input
    #[arg(allow_hyphen_values = true)]
    value: String,
    /// Decode VALUE from base64
    #[arg(long)]
    value_base64: bool,
    /// Expire the row after this time, such as 30d
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// The timestamp of the version, in a versioned table [default: now]
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    version: Option<Timestamp>,
    /// Accept a --version that is more than 366 days in the future
    #[arg(long, requires = "version")]
    allow_future_versions: bool,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    row: KeyArgs,
    /// Read the row as it was at this time, in a versioned table
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    as_of: Option<Timestamp>,
    /// Print only the bytes of the value
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Print all members of a Redis collection, as one JSON document per line
    #[arg(long, conflicts_with_all = ["raw", "as_of"])]
    members: bool,
    #[command(flatten)]
    staleness: StalenessArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `del`.
#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    row: KeyArgs,
    /// The timestamp of the deletion, in a versioned table [default: now]
    #[arg(long, value_name = "T", value_parser = parse_instant, allow_hyphen_values = true)]
    version: Option<Timestamp>,
    /// Accept a --version that is more than 366 days in the future
    #[arg(long, requires = "version")]
    allow_future_versions: bool,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `cas`.
#[derive(Debug, Args)]
pub(crate) struct CasArgs {
    #[command(flatten)]
    row: KeyArgs,
    /// The expected value and the new value. With --if-absent, give only the new value; with
    /// --delete, only the expected value
    #[arg(
        value_names = ["EXPECTED", "NEW"],
        num_args = 1..=2,
        required = true,
        allow_negative_numbers = true
    )]
    values: Vec<String>,
    /// Write the row only if it does not exist
    #[arg(long, conflicts_with = "delete")]
    if_absent: bool,
    /// Delete the row instead of writing it
    #[arg(long)]
    delete: bool,
    /// Decode EXPECTED and NEW from base64
    #[arg(long)]
    value_base64: bool,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `merge`.
#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    #[command(flatten)]
    row: KeyArgs,
    /// The value to merge, in the format that the table's monoid accepts
    #[arg(allow_hyphen_values = true)]
    operand: String,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Writes a row.
pub(crate) async fn put(args: PutArgs) -> Result<Exit> {
    let key = args.row.bytes()?;
    let value = match args.value.as_str() {
        "-" if args.value_base64 => payload::from_base64(
            &String::from_utf8_lossy(&read_input()?).replace(['\r', '\n'], ""),
        )?,
        "-" => read_input()?,
        text => payload::read(text, args.value_base64)?,
    };
    let server = args.server.connect().await?;
    let put = set(server.rows_of(&args.row.table).put(key, value), args.ttl, Request::<Put>::ttl);
    let put = set(put, args.version, Request::<Put>::version);
    let put = if args.allow_future_versions { put.allow_future_versions() } else { put };
    let version = server.ask(args.once.of(put)).await?;
    if args.version.is_none() && too_far_ahead(version, SystemClock.wall()).is_some() {
        eprintln!(
            "warning: the write is dated {}, because the key already has a version in the future; \
             see \"Versions in the future\" in the manual",
            show_instant(version)
        );
    }
    if args.server.json {
        write_line(&json!({"version": version.as_micros()}).to_string())?;
    }
    Ok(Exit::Done)
}

/// Reads a row.
pub(crate) async fn get(args: GetArgs) -> Result<Exit> {
    let key = args.row.bytes()?;
    let server = args.server.connect().await?;
    if args.members {
        return write_members(&args, &server, &key).await;
    }
    let get = set(server.rows_of(&args.row.table).get(key), args.as_of, Request::<Get>::as_of);
    match server.ask(args.staleness.of(get)).await? {
        None if args.server.json => {
            write_line("null")?;
            Ok(Exit::Negative)
        }
        None => Ok(say_no("there is no such row")),
        Some(row) => {
            if args.server.json {
                write_line(&document(&row).to_string())?;
            } else if args.raw {
                std::io::stdout().lock().write_all(&row.value)?;
            } else {
                write_line(&shown_value(&row))?;
            }
            if omits_members(&args.row.table, &row) {
                eprintln!("the members are omitted: use --members to list them");
            }
            Ok(Exit::Done)
        }
    }
}

async fn write_members(args: &GetArgs, server: &Server, key: &[u8]) -> Result<Exit> {
    let (table, mut cursor) = (server.rows_of(&args.row.table), None);
    loop {
        let is_first = cursor.is_none();
        let request = set(table.members(key), cursor, Request::<Members>::after);
        let page = match server.ask(args.staleness.of(request)).await? {
            Some(page) => page,
            None if is_first => return Ok(say_no("there is no such row")),
            None => return Ok(say_no("the collection was deleted while it was being read")),
        };
        Part::read(&page.part)?.members.iter().try_for_each(|member| write_line(member.get()))?;
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(Exit::Done);
        }
    }
}

/// Removes a row.
pub(crate) async fn del(args: DelArgs) -> Result<Exit> {
    let key = args.row.bytes()?;
    let server = args.server.connect().await?;
    let delete = server.rows_of(&args.row.table).delete(key);
    let delete = set(delete, args.version, Request::<Delete>::version);
    let delete = if args.allow_future_versions { delete.allow_future_versions() } else { delete };
    let existed = server.ask(args.once.of(delete)).await?;
    if args.server.json {
        write_line(&json!({"existed": existed}).to_string())?;
        return Ok(if existed { Exit::Done } else { Exit::Negative });
    }
    Ok(if existed { Exit::Done } else { say_no("there was no such row") })
}

/// Writes a row if it has the expected value.
pub(crate) async fn cas(args: CasArgs) -> Result<Exit> {
    let (expected, new) = expected_and_new(&args)?;
    let key = args.row.bytes()?;
    let server = args.server.connect().await?;
    let swap = server.rows_of(&args.row.table).compare_and_set(key, expected, new);
    let actual = match server.ask(args.once.of(swap)).await? {
        Swap::Done => None,
        Swap::Refused { actual } => Some(actual),
    };
    if args.server.json {
        let mut said = Map::new();
        said.insert("swapped".to_owned(), actual.is_none().into());
        if let Some(Some(actual)) = &actual {
            payload::insert(&mut said, "actual", actual);
        }
        write_line(&Value::Object(said).to_string())?;
    }
    Ok(match actual {
        None => Exit::Done,
        Some(_) if args.server.json => Exit::Negative,
        Some(None) => say_no("nothing was written: there is no such row"),
        Some(Some(actual)) => {
            say_no(&format!("nothing was written: the value is {}", payload::show(&actual)))
        }
    })
}

fn expected_and_new(args: &CasArgs) -> Result<(Option<Bytes>, Option<Bytes>), Failure> {
    match (args.if_absent, args.delete, args.values.as_slice()) {
        (true, false, [new]) => Ok((None, Some(payload::read(new, args.value_base64)?))),
        (false, true, [expected]) => Ok((Some(payload::read(expected, args.value_base64)?), None)),
        (false, false, [expected, new]) => Ok((
            Some(payload::read(expected, args.value_base64)?),
            Some(payload::read(new, args.value_base64)?),
        )),
        _ => Err(Failure::usage(
            "cas needs EXPECTED and NEW, or --if-absent and NEW, or --delete and EXPECTED",
        )),
    }
}

/// Merges an operand into a row.
pub(crate) async fn merge(args: MergeArgs) -> Result<Exit> {
    let key = args.row.bytes()?;
    let server = args.server.connect().await?;
    let merge = server.rows_of(&args.row.table).merge(key, args.operand);
    let version = server.ask(args.once.of(merge)).await?;
    if args.server.json {
        write_line(&json!({"version": version.as_micros()}).to_string())?;
    }
    Ok(Exit::Done)
}

/// A row as a JSON document. Timestamps are microseconds since 1970.
pub(crate) fn document(row: &Row) -> Value {
    let mut document = Map::new();
    payload::insert(&mut document, "key", &row.key);
    let presented = row.presented.as_deref().and_then(|text| serde_json::from_str(text).ok());
    match presented {
        Some(Value::Null) | None => payload::insert(&mut document, "value", &row.value),
        Some(value) => {
            document.insert("value".to_owned(), value);
        }
    }
    if let Some(version) = row.version {
        document.insert("version".to_owned(), version.as_micros().into());
    }
    if let Some(expires_at) = row.expires_at {
        document.insert("expires_at".to_owned(), expires_at.as_micros().into());
    }
    Value::Object(document)
}

/// A row's value as text. For a monoid table, this is the readable form of the state.
pub(crate) fn shown_value(row: &Row) -> String {
    match &row.presented {
        Some(presented) => presented.clone(),
        None => payload::show(&row.value).into_owned(),
    }
}

/// Prints the reason for a negative result on standard error.
fn say_no(reason: &str) -> Exit {
    eprintln!("{reason}");
    Exit::Negative
}

fn read_input() -> Result<Bytes> {
    let mut value = Vec::new();
    std::io::stdin().lock().read_to_end(&mut value).context("cannot read standard input")?;
    Ok(Bytes::from(value))
}
