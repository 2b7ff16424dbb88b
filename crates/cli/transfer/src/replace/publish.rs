//! `table publish`, and the report of any publish.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use breccia_client::{Code, Request, Switched};
use breccia_command::client::{Server, set};
use breccia_command::exit::Failure;
use breccia_command::output::write_line;
use breccia_command::units::{parse_duration, show_second};
use breccia_types::table::staged_name;
use clap::Args;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::guards::{Guards, RowCounts};
use super::switch_document;
use crate::index::builds;

/// Arguments of `table publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The table
    name: String,
    /// Keep the replaced rows this long for a rollback; 0s drops them now [default: 1d]
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    keep_previous: Option<Duration>,
    /// Publish the copy even if it has no rows
    #[arg(long)]
    allow_empty: bool,
    /// Publish the copy even if an import or restore into it has not finished
    #[arg(long)]
    allow_unfinished: bool,
    /// Publish even if the live table has been written since the copy was staged
    #[arg(long)]
    discard_writes: bool,
    #[command(flatten)]
    guards: Guards,
}

/// A publish that has happened.
#[derive(Debug)]
pub struct Published {
    switched: Switched,
    counts: Option<RowCounts>,
}

impl PublishArgs {
    /// Checks the staged copy, publishes it, and prints a report.
    pub async fn run(self, server: &Server, json: bool) -> Result<()> {
        let name = &self.name;
        self.guards.validate(name)?;
        let mut publish =
            set(server.publish_table(name), self.keep_previous, Request::keep_previous);
        let unchanged = |failure: Failure| {
            Failure::new(failure.exit(), format!("table {name} is unchanged, because {failure}"))
        };
        match server.table(&staged_name(name)).await {
            Ok(staged) => {
                let staged = staged.description();
                // Another load may replace the copy after the checks.
                publish = publish.staged(staged.id);
                builds::wait_for_all(server, &staged.name).await.map_err(unchanged)?;
            }
            // The publish fails with a better explanation, for example for a Redis database.
            Err(error)
                if self.guards.is_empty()
                    && matches!(error.code(), Some(Code::UnknownTable | Code::NotPermitted)) => {}
            Err(error) => return Err(server.failed(error).into()),
        }
        let counts = self.guards.run(server, name).await.map_err(unchanged)?;
        if self.allow_empty {
            publish = publish.allow_empty();
        }
        if self.allow_unfinished {
            publish = publish.allow_unfinished();
        }
        if self.discard_writes {
            publish = publish.discard_writes();
        }
        let published = Published::with_warnings(server.ask(publish).await?, counts);
        write_line(&if json { serde_json::to_string(&published)? } else { published.to_string() })
    }
}

impl Published {
    /// Creates the report, and warns of each load that had not finished.
    pub fn with_warnings(switched: Switched, counts: Option<RowCounts>) -> Self {
        let name = &switched.table.name;
        for load in &switched.unfinished_loads {
            eprintln!(
                "warning: table {name} may lack rows, because a load has not finished: {load}"
            );
        }
        Self { switched, counts }
    }
}

impl fmt::Display for Published {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.switched.table.name;
        write!(out, "published {name} in {} ms", self.switched.pause.as_millis())?;
        match self.counts {
            Some(RowCounts { old, new }) => write!(out, " ({old} → {new} rows)")?,
            None => write!(out, " (rows not counted)")?,
        }
        let Some(until) = self.switched.kept_until else { return Ok(()) };
        let until = show_second(until.as_micros());
        write!(
            out,
            "; until {until}, `breccia table rollback {name}` brings back the previous rows"
        )
    }
}

impl Serialize for Published {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut document = switch_document(&self.switched);
        if let Some(members) = document.as_object_mut() {
            members.insert("old_rows".to_owned(), json!(self.counts.map(|counts| counts.old)));
            members.insert("new_rows".to_owned(), json!(self.counts.map(|counts| counts.new)));
            members.insert("unfinished_loads".to_owned(), json!(self.switched.unfinished_loads));
        }
        document.serialize(to)
    }
}
