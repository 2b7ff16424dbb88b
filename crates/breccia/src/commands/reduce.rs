//! `reduce`: reduces all rows of a table to one value.

use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_client::{Reduce, ReduceEvent, ReduceProgress, ReduceResult, Request};
use breccia_command::client::{Server, ServerArgs, StalenessArgs, set};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::{write_json, write_line};
use breccia_command::{payload, progress};
use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt;
use indicatif::{HumanBytes, HumanCount, ProgressBar};
use serde_json::{Value, json};

/// Arguments of `reduce`.
#[derive(Debug, Args)]
#[command(after_help = "\
The reduction runs on the nodes that hold the rows, so only the results cross the network.

  breccia reduce flights count
  breccia reduce flights sum:f64 --field dep_delay
  breccia reduce flights quantiles --field dep_delay --prefix UA/
  breccia reduce flights top:5 --field dep_delay      the five largest values, with their keys
  breccia reduce flights hll --field tailnum          the approximate number of distinct values
  breccia reduce visitors merge                       merge all rows of a monoid table
  breccia reduce redis fn:total                       your own function; see breccia fn

A field that is null or missing is left out, as in SQL; an input of the wrong type is an error. \
The elapsed time and the number of rows and bytes read are printed on standard error.")]
pub(crate) struct ReduceArgs {
    /// The table
    table: String,
    /// The reduction: count, merge, fn:NAME (your own reduce function), or a monoid such as
    /// sum:f64, mean:i64, min:bytes, moments, top:10, hll or quantiles
    #[arg(value_name = "count|merge|MONOID|fn:NAME")]
    reduction: String,
    /// Use a field of each JSON value as the input: names separated by dots, or a JSON pointer
    #[arg(long, value_name = "PATH", conflicts_with_all = ["key", "value"])]
    field: Option<String>,
    /// Use each row's key as the input
    #[arg(long, conflicts_with = "value")]
    key: bool,
    /// Use each row's whole value as the input, as text
    #[arg(long)]
    value: bool,
    /// An argument for the function
    #[arg(
        long,
        value_name = "A",
        default_value = "",
        allow_hyphen_values = true,
        hide_default_value = true
    )]
    arg: String,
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
    /// Skip and count the rows whose input has the wrong type, or on which the function fails
    #[arg(long)]
    skip_unfit_rows: bool,
    /// Return a partial result if a shard cannot be read in time, and report the missing shard
    #[arg(long)]
    allow_partial: bool,
    #[command(flatten)]
    staleness: StalenessArgs,
    #[command(flatten)]
    server: ServerArgs,
}

impl ReduceArgs {
    fn request(&self, server: &Server, [prefix, from, to]: [Option<Bytes>; 3]) -> Request<Reduce> {
        let reduce = server.rows_of(&self.table).reduce(&self.reduction).argument(self.arg.clone());
        let reduce = set(reduce, self.field.as_ref(), Request::<Reduce>::field);
        let reduce = set(reduce, prefix, Request::<Reduce>::prefix);
        let reduce = set(reduce, from, Request::<Reduce>::from);
        let reduce = set(reduce, to, Request::<Reduce>::to);
        type Flag = fn(Request<Reduce>) -> Request<Reduce>;
        let flags: [(bool, Flag); 4] = [
            (self.key, Request::keys),
            (self.value, Request::values),
            (self.skip_unfit_rows, Request::<Reduce>::skip_unfit_rows),
            (self.allow_partial, Request::<Reduce>::allow_partial),
        ];
        let given = flags.into_iter().filter(|(is_given, _)| *is_given);
        let reduce = given.fold(reduce, |reduce, (_, option)| option(reduce));
        self.staleness.of(reduce).deadline(self.server.query_timeout())
    }
}

/// Reduces a table.
pub(crate) async fn run(args: ReduceArgs) -> Result<Exit> {
    let read = |text: &Option<String>| {
        text.as_deref().map(|text| payload::read(text, args.key_base64)).transpose()
    };
    let range = [read(&args.prefix)?, read(&args.from)?, read(&args.to)?];
    let server = args.server.connect().await?;
    let began = Instant::now();
    let mut events = args.request(&server, range).events();
    let bar = progress::count(0, &format!("reducing {}", args.table));
    while let Some(event) = server.ask(events.try_next()).await? {
        let result = match event {
            ReduceEvent::Progress(progress) => {
                show_progress(&bar, &args.table, &progress);
                continue;
            }
            ReduceEvent::Result(result) => result,
        };
        bar.finish_and_clear();
        show(&result, began.elapsed(), &args)?;
        if let (1.., 0) = (result.shards_asked, result.shards_answered) {
            return Err(Failure::new(Exit::Retry, "no shard responded").into());
        }
    }
    Ok(Exit::Done)
}

fn show_progress(bar: &ProgressBar, table: &str, progress: &ReduceProgress) {
    let ReduceProgress { shards_done, shards, rows, bytes } = *progress;
    bar.set_length(shards);
    bar.set_position(shards_done);
    let (rows, bytes) = (HumanCount(rows), HumanBytes(bytes));
    bar.set_message(format!("reducing {table}: {rows} rows, {bytes}, shards"));
}

fn show(result: &ReduceResult, took: Duration, args: &ReduceArgs) -> Result<()> {
    let value: Value = serde_json::from_str(&result.presented)?;
    if args.server.json {
        return write_json(&document(result, value, took));
    }
    match &value {
        Value::Array(items) => items.iter().try_for_each(write_json)?,
        Value::Object(members) => {
            members.iter().try_for_each(|(name, value)| write_line(&format!("{name}\t{value}")))?;
        }
        Value::String(text) => write_line(text)?,
        value => write_json(value)?,
    }
    let (rows, bytes) = (HumanCount(result.rows), HumanBytes(result.bytes));
    eprintln!("{rows} rows, {bytes}, in {took:.3?}");
    if result.skipped > 0 {
        let cause = if args.skip_unfit_rows { "null, missing or unfit" } else { "null or missing" };
        eprintln!("skipped {} rows whose input is {cause}", result.skipped);
    }
    for missing in &result.missing {
        eprintln!("partial result, without shard s{}: {}", missing.shard, missing.reason);
    }
    Ok(())
}

fn document(result: &ReduceResult, value: Value, took: Duration) -> Value {
    let missing = result.missing.iter();
    let missing: Vec<Value> = missing
        .map(|missing| json!({ "shard": missing.shard, "reason": missing.reason }))
        .collect();
    json!({
        "result": value,
        "coverage": {
            "shards_asked": result.shards_asked,
            "shards_answered": result.shards_answered,
            "missing": missing,
            "rows": result.rows,
            "bytes": result.bytes,
            "skipped": result.skipped,
        },
        "seconds": took.as_secs_f64(),
    })
}
