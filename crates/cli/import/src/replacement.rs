//! `import --replace`: decides whether a load is complete enough to be published.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::Result;
use breccia_client::{Part, Request, Table};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure, exit_of};
use breccia_command::signals::until_signal;
use breccia_files::{Input, Opened};
use breccia_transfer::exported::summary::Summary;
use breccia_transfer::index::builds;
use breccia_transfer::index::definitions::{self, IndexDefinition};
use breccia_transfer::replace::{Guards, Published, StagedLoad, abandon};
use indicatif::ProgressBar;

use super::check::Prepared;
use super::report::Report;
use super::send::{Allowed, send};
use super::table::{Load, declare};
use super::{Import, Sources};

/// The most bytes that are read of a file `_SUCCESS`.
const MARKER_BYTES_MAX: u64 = 16 << 20;

/// The replacement of a table by an import.
pub(super) struct Replacement {
    table: String,
    key: Option<String>,
    pub(super) discard: bool,
    discard_writes: bool,
    keep_previous: Option<Duration>,
    guards: Guards,
    /// The number of rows that the sources should have, if they are exports.
    exported_rows: Option<u64>,
}

impl Replacement {
    /// Returns `None` without `--replace`, and rejects sources that may be incomplete.
    pub(super) fn of(import: &Import, sources: &Sources) -> Result<Option<Self>, Failure> {
        let Import { table, key, discard, keep_previous, .. } = import;
        let exported_rows = match sources {
            _ if !import.replace => return Ok(None),
            Sources::Databases(_) => None,
            Sources::Files(inputs) => check_complete(inputs).map_err(|problem| {
                Failure::fix(format!(
                    "{problem}; to load it anyway, run `breccia table stage {table}`, import into \
                     {table}:next without --replace, and run `breccia table publish {table}`"
                ))
            })?,
        };
        import.guards.validate(table)?;
        let (table, key) = (table.clone(), key.clone());
        Ok(Some(Self {
            table,
            key,
            discard: *discard,
            discard_writes: import.discard_writes,
            keep_previous: *keep_previous,
            guards: import.guards.clone(),
            exported_rows,
        }))
    }

    /// Fills the staged copy, and declares its columns.
    pub(super) async fn load(
        &self,
        server: &Server,
        staged: &Table,
        load_name: &str,
        rows: impl Future<Output = Result<ControlFlow<Report, Prepared>>>,
        bar: &ProgressBar,
        allowed: Allowed,
    ) -> Result<Report> {
        let load = StagedLoad::begin(server, staged, load_name).await?;
        let ControlFlow::Continue(rows) = rows.await? else {
            return Err(Failure::fix("the import has invalid lines").into());
        };
        let (report, columns) = send(server, staged, rows, bar, allowed).await?;
        if report.is_stopped() || report.refused_rows > 0 && !allowed.checks.skip_invalid {
            return Err(Failure::fix("not all rows could be written").into());
        }
        if let Some(columns) = columns.filter(|_| report.rows > 0) {
            let name = &staged.description().name;
            declare(server, name, &columns, self.key.clone(), Load::Replacing).await?;
        }
        load.finish(server).await?;
        Ok(report)
    }

    /// Publishes the staged copy if the load was complete. A copy that lacks only some lines is
    /// kept for the user to decide. The copy gets `indexes` in addition to those that it inherits.
    pub(super) async fn finish(
        &self,
        server: &Server,
        staged: &Table,
        loaded: Result<Report>,
        indexes: &[IndexDefinition],
    ) -> Result<Report> {
        let name = &self.table;
        let mut report = match loaded {
            Ok(report) if report.rows > 0 => report,
            failed => {
                if !abandon(server, staged).await {
                    return Err(Failure::fix(format!(
                        "the import stopped, because another command has discarded, published or \
                         dropped {name}:next"
                    ))
                    .into());
                }
                let (exit, cause) = match failed {
                    Ok(_) => (Exit::Fix, "the import has no valid rows".to_owned()),
                    Err(error) => (exit_of(&error), format!("{error:#}")),
                };
                return Err(
                    Failure::new(exit, format!("{cause}; table {name} is unchanged")).into()
                );
            }
        };
        if !report.is_complete() {
            eprintln!(
                "table {name} is unchanged, because some lines were skipped; to publish the other \
                 rows, run `breccia table publish {name}`, or import again with --discard"
            );
            return Ok(report);
        }
        let unchanged = |failure: Failure| {
            let message = format!(
                "table {name} is unchanged, because {failure}; to publish the rows anyway, run \
                 `breccia table publish {name}`, or import again with --discard"
            );
            Failure::new(failure.exit(), message)
        };
        let rows = report.rows + report.repeated_keys;
        if let Some(exported) = self.exported_rows.filter(|exported| *exported != rows) {
            let doubt = format!("the export had {exported} rows, but its files have {rows}");
            return Err(unchanged(Failure::fix(doubt)).into());
        }
        self.build_indexes(server, staged, indexes).await?;
        let counts = self.guards.run(server, name).await.map_err(unchanged)?;
        if let (Some(old), Some(new)) = (&staged.description().options.key_template, &self.key)
            && old != new
        {
            eprintln!("warning: the keys of {name} change from {old} to {new}");
        }
        let publish = server.publish_table(name).staged(staged.description().id);
        let publish = if self.discard_writes { publish.discard_writes() } else { publish };
        let published = server.ask(set(publish, self.keep_previous, Request::keep_previous)).await;
        let switched = published.map_err(|failure| {
            let advice = format!(
                "the rows are loaded: if `breccia table list` still shows {name}:next, run \
                 `breccia table publish {name}`"
            );
            Failure::new(failure.exit(), format!("{failure}; {advice}"))
        })?;
        report.published = Some(Published::with_warnings(switched, counts));
        Ok(report)
    }

    async fn build_indexes(
        &self,
        server: &Server,
        staged: &Table,
        indexes: &[IndexDefinition],
    ) -> Result<(), Failure> {
        let copy = &staged.description().name;
        let building = async {
            definitions::restore(server, copy, indexes).await;
            Ok(builds::wait_for_all(server, copy).await?)
        };
        until_signal(building).await.map_err(|error| {
            let name = &self.table;
            let message = format!(
                "{error:#}; table {name} is unchanged, but the rows are loaded into {copy}: run \
                 `breccia table publish {name}` with the same checks, or import again with \
                 --discard"
            );
            Failure::new(exit_of(&error), message)
        })
    }
}

/// Checks that the producer of the files has finished. Returns the number of their rows, if all of
/// them come from `breccia export`.
fn check_complete(inputs: &[Input]) -> Result<Option<u64>, String> {
    let mut summaries = BTreeMap::new();
    for input in inputs {
        let is_part = input.is_part();
        if input.is_pipe() {
            return Err(format!("{} is a pipe, whose producer may fail unnoticed", input.name));
        }
        if is_part && input.marker.is_none() {
            return Err(format!(
                "found no file _SUCCESS for {}, so the job that writes it may not have finished \
                 (if it has, create that file, and import its directory)",
                input.name
            ));
        }
        let marker = input.marker.as_deref().filter(|_| is_part);
        if let Entry::Vacant(entry) = summaries.entry(marker.map(|it| &it.name)) {
            entry.insert(marker.map(read_summary).transpose()?.flatten());
        }
    }
    let shares = summaries.values().flatten().filter_map(|summary| summary.share.as_ref());
    let origins: BTreeSet<_> = shares.clone().map(|it| (it.table_id, &it.prefix_base64)).collect();
    if origins.len() > 1 {
        return Err("the parts were exported from different tables or prefixes".to_owned());
    }
    let mut parts: Vec<Part> = shares.filter_map(|share| share.part.parse().ok()).collect();
    parts.sort_by_key(|part| *part.slots().start());
    if !parts.is_empty() && !parts.iter().flat_map(|part| part.slots()).eq(Part::ALL.slots()) {
        let parts: Vec<_> = parts.iter().map(Part::to_string).collect();
        return Err(format!("the export is incomplete: it has the parts {}", parts.join(", ")));
    }
    Ok(summaries.values().map(|summary| summary.as_ref().map(|it| it.rows)).sum())
}

/// Returns `None` for the marker of another program, which is usually empty.
pub(super) fn read_summary(marker: &Input) -> Result<Option<Summary>, String> {
    let mut json = Vec::new();
    let read = marker.open().and_then(|opened| match opened {
        Opened::Blob(blob) => blob.take(MARKER_BYTES_MAX).read_to_end(&mut json),
        _ => Ok(0),
    });
    read.map_err(|error| format!("cannot read {}: {error}", marker.name))?;
    Ok(serde_json::from_slice(&json).ok())
}
