//! The checks that a user can require of a staged copy before it is published.

use std::time::Duration;

use breccia_client::{Code, Request};
use breccia_command::client::{Server, set};
use breccia_command::exit::Failure;
use breccia_types::sql_name::SqlName;
use breccia_types::table::staged_name;
use clap::Args;
use futures::TryStreamExt;
use serde_json::{Map, Value};

/// How long row counts that are only printed may delay a publish.
const OPTIONAL_COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout for a row count on which a check depends.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The options that guard a publish.
#[derive(Debug, Clone, Default, Args)]
pub struct Guards {
    /// Publish only if all values that this query returns are true, such as 'select min(price) > 0
    /// from "TABLE:next"'; can be repeated
    #[arg(long = "check", value_name = "SQL")]
    checks: Vec<String>,
    /// Publish only if the number of rows falls by at most this much, such as 10%
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    max_shrink: Option<f64>,
}

/// The numbers of rows just before a publish.
#[derive(Debug, Clone, Copy)]
pub struct RowCounts {
    /// The rows of the live table, or 0 if there is none.
    pub(super) old: u64,
    pub(super) new: u64,
}

impl Guards {
    /// Whether no check was given.
    pub const fn is_empty(&self) -> bool {
        self.checks.is_empty() && self.max_shrink.is_none()
    }

    /// Rejects a check that cannot depend on the new rows, because it would pass for any load.
    pub fn validate(&self, table: &str) -> Result<(), Failure> {
        let staged = staged_name(&SqlName::of(table).name);
        let quoted = ['"', '\''].map(|quote| format!("{quote}{staged}{quote}"));
        match self.checks.iter().find(|query| !quoted.iter().any(|name| query.contains(name))) {
            Some(query) => Err(Failure::usage(format!(
                "the check `{query}` does not read the new rows; select from \"{staged}\", with \
                 the quotes"
            ))),
            None => Ok(()),
        }
    }

    /// Runs the checks on the staged copy of a table. Returns the row counts, unless no check needs
    /// them and they are not available quickly. An error is a clause that can follow "because".
    pub async fn run(&self, server: &Server, table: &str) -> Result<Option<RowCounts>, Failure> {
        let counts = if let Some(percent) = self.max_shrink {
            let counts = RowCounts::of(server, table, COUNT_TIMEOUT).await.map_err(not_counted)?;
            counts.check_shrink(percent).map_err(Failure::fix)?;
            Some(counts)
        } else {
            RowCounts::of(server, table, OPTIONAL_COUNT_TIMEOUT).await.ok()
        };
        for query in &self.checks {
            check(server, query).await.map_err(|failure| {
                Failure::new(failure.exit(), format!("the check `{query}` failed: {failure}"))
            })?;
        }
        Ok(counts)
    }
}

impl RowCounts {
    async fn of(server: &Server, table: &str, timeout: Duration) -> Result<Self, Failure> {
        let count = |name: &str| {
            server.rows_of(name).count().deadline(server.timeout.unwrap_or(timeout)).into_future()
        };
        let staged = staged_name(table);
        let (old, new) = tokio::join!(count(table), count(&staged));
        let old = match old {
            Err(error) if error.code() == Some(Code::UnknownTable) => 0,
            old => old.map_err(|error| server.failed(error))?,
        };
        Ok(Self { old, new: new.map_err(|error| server.failed(error))? })
    }

    fn check_shrink(self, percent_max: f64) -> Result<(), String> {
        let Self { old, new } = self;
        if new >= old || (old - new) as f64 * 100.0 / old as f64 <= percent_max {
            return Ok(());
        }
        Err(format!(
            "it would shrink from {old} to {new} rows, by more than --max-shrink {percent_max}%"
        ))
    }
}

fn not_counted(failure: Failure) -> Failure {
    Failure::new(failure.exit(), format!("the rows could not be counted: {failure}"))
}

/// Fails unless the query returns rows, and all their values are true.
async fn check(server: &Server, query: &str) -> Result<(), Failure> {
    let request = set(server.sql(query), server.timeout, Request::deadline);
    let mut rows = request.rows::<Map<String, Value>>();
    let mut has_values = false;
    while let Some(row) = server.ask(rows.try_next()).await? {
        if let Some((column, value)) = row.iter().find(|(_, value)| value.as_bool() != Some(true)) {
            let value = value.to_string();
            return Err(Failure::fix(format!("{column} is {value:.100}, but must be true")));
        }
        has_values |= !row.is_empty();
    }
    if has_values { Ok(()) } else { Err(Failure::fix("it returned no rows, but must return true")) }
}

/// The percent sign is required, because 0.5 could also mean half of the rows.
fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let number = if text == "0" { Some(text) } else { text.strip_suffix('%') };
    let percent = number.and_then(|number| number.parse::<f64>().ok());
    percent.filter(|percent| (0.0..=100.0).contains(percent)).ok_or("use 0% to 100%, such as 10%")
}
