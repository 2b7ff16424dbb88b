//! `sql`: runs one query or write, or opens an interactive shell.

mod answer;
mod passes;
mod shell;
mod waiting;
mod write;

use std::io::{IsTerminal, Read};

use anyhow::{Context, Result};
use breccia_api::v1::QueryParameter;
use breccia_client::{Error, QueryEvent, QueryFormat, Request, RequestError};
use breccia_command::client::{Server, ServerArgs, StalenessArgs};
use breccia_command::exit::{Exit, Failure};
use clap::{Args, ValueEnum};
use futures::stream::BoxStream;

use crate::once::OnceArgs;

/// Arguments of `sql`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
The dialect is PostgreSQL's. Rows are filtered and aggregated on the nodes that hold them, so only \
the results cross the network. `explain QUERY` shows where each part of a query runs, and `explain analyze QUERY` also \
shows how long it took.

  breccia sql \"select carrier, count(*) from flights where origin = 'JFK' group by carrier\"
  breccia sql \"select approx_percentile_cont(dep_delay, 0.9) from flights\"
  breccia sql --format csv \"select * from flights where _key like 'UA/%'\" > ua.csv
  breccia sql 'select * from flights where origin = $1 limit $2' --param JFK --param 5
  breccia sql --write 'update stock set n = n - 1 where sku = $1 returning n' --param 42
  breccia sql --write --non-atomic 'delete from events where year < 2020'
  breccia sql < query.sql
  breccia sql                                    open a shell; \\? lists its commands

Every table has the columns _key and _value in addition to its declared columns; a versioned table \
also has _version. The elapsed time and the number of rows and bytes read are printed on standard \
error.")]
pub(crate) struct SqlArgs {
    /// The query. If omitted, it is read from standard input, or a shell opens if that is a
    /// terminal. Write -- before a query that starts with a comment
    #[arg(value_name = "QUERY")]
    query: Option<String>,
    /// The value of the next placeholder ($1, $2 and so on, or each ?); repeat it for each
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    param: Vec<String>,
    /// All parameters as a JSON array, which can also have nulls, lists and declared types
    #[arg(long, value_name = "JSON", conflicts_with = "param", value_parser = JsonParameters::parse)]
    params: Option<JsonParameters>,
    /// The output format
    #[arg(long, value_enum, conflicts_with = "json")]
    format: Option<Format>,
    /// Skip and count the rows that do not fit a column that the query reads, instead of failing
    #[arg(long)]
    skip_unfit_rows: bool,
    /// Has no effect: every query is strict without --skip-unfit-rows
    #[arg(long, hide = true, conflicts_with = "skip_unfit_rows")]
    strict: bool,
    /// Return a partial result if a shard cannot be read in time, and report the missing shard
    #[arg(long)]
    allow_partial: bool,
    /// Read one snapshot, which is the default
    #[arg(long, hide = true, conflicts_with = "stale")]
    consistent: bool,
    /// Run a statement that changes rows or tables; Ctrl-C cancels it
    #[arg(long, conflicts_with_all = ["skip_unfit_rows", "allow_partial", "consistent", "stale"])]
    write: bool,
    /// Let a write of any size commit in parts; a failure leaves the earlier parts in place
    #[arg(long, requires = "write")]
    non_atomic: bool,
    /// List the running and the recent passes: non-atomic writes and schema changes
    #[arg(long, conflicts_with_all = ["query", "write", "format"])]
    passes: bool,
    /// Cancel the pass with this ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["query", "write", "format", "passes"])]
    cancel: Option<u64>,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    staleness: StalenessArgs,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone)]
struct JsonParameters(Vec<QueryParameter>);

impl JsonParameters {
    fn parse(json: &str) -> Result<Self, RequestError> {
        breccia_api::parameters_from_json(json).map(Self)
    }
}

/// How rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A formatted table of the first 1,000 rows
    Table,
    /// One JSON document with columns, rows and statistics
    Json,
    /// One JSON object per line
    Ndjson,
    /// CSV with a header
    Csv,
    /// CSV in which no text can become a formula
    Spreadsheet,
    /// An Arrow IPC stream
    Arrow,
}

impl SqlArgs {
    fn format(&self) -> Format {
        let default = if self.server.json { Format::Json } else { Format::Table };
        self.format.unwrap_or(default)
    }

    fn events(&self, server: &Server, sql: &str) -> BoxStream<'static, Result<QueryEvent, Error>> {
        let format = match self.format() {
            Format::Table | Format::Json | Format::Ndjson => QueryFormat::Ndjson,
            Format::Csv => QueryFormat::Csv,
            Format::Spreadsheet => QueryFormat::Spreadsheet,
            Format::Arrow => QueryFormat::Arrow,
        };
        let query = self.staleness.of(server.sql(sql));
        let query = self.param.iter().fold(query, Request::bind);
        let query = self.params.iter().flat_map(|all| all.0.clone()).fold(query, Request::bind);
        let mut query = match self.server.timeout {
            Some(timeout) => query.deadline(timeout),
            None => query.progress_timeout(self.server.query_timeout()),
        };
        query = if self.skip_unfit_rows { query.skip_unfit_rows() } else { query };
        query = if self.allow_partial { query.allow_partial() } else { query };
        query = if self.consistent { query.consistent() } else { query };
        query.events(format)
    }
}

/// Runs a query or a write, or opens a shell.
pub(crate) async fn run(args: SqlArgs) -> Result<Exit> {
    if args.once.is_given() && !args.write {
        return Err(Failure::usage("--request-id requires --write").into());
    }
    if args.write && matches!(args.format(), Format::Csv | Format::Spreadsheet | Format::Arrow) {
        return Err(Failure::usage("--write supports the formats table, json and ndjson").into());
    }
    let server = args.server.connect().await?;
    if args.passes || args.cancel.is_some() {
        return passes::run(&server, &args).await;
    }
    let query = match &args.query {
        Some(query) => query.clone(),
        None if std::io::stdin().is_terminal() => {
            if !args.param.is_empty() || args.params.is_some() || args.once.is_given() {
                return Err(
                    Failure::usage("--request-id, --param and --params require a query").into()
                );
            }
            return shell::run(server, args).await;
        }
        None => {
            let mut query = String::new();
            let read = std::io::stdin().read_to_string(&mut query);
            read.context("cannot read the query from standard input")?;
            query
        }
    };
    let query = query.trim_start_matches('\u{feff}').trim().trim_end_matches(';');
    if query.is_empty() {
        return Err(Failure::usage("no query given; see breccia sql --help").into());
    }
    if args.write {
        write::run(&server, &args, query).await?;
    } else {
        answer::show(&server, &args, query).await?;
    }
    Ok(Exit::Done)
}
