//! `index`: creates, lists and drops the indexes of tables.

use anyhow::Result;
use breccia_api::v1;
use breccia_client::{CreatedIndex, TableIndex};
use breccia_command::client::{Server, ServerArgs, set};
use breccia_command::exit::{Exit, Failure, exit_of};
use breccia_command::output::{write_json, write_line};
use breccia_command::signals::until_signal;
use breccia_command::table_view::TableView;
use breccia_command::units::show_size;
use breccia_transfer::index::builds::{self, Awaited};
use breccia_transfer::index::definitions;
use breccia_types::table::live_name;
use clap::{Args, Subcommand};

/// Arguments of `index`.
#[derive(Debug, Args)]
#[command(after_help = "\
Queries use an index by themselves for = and IN on its first columns, followed by a range, a \
prefix or ORDER BY with LIMIT. `explain QUERY` shows which index is used, or why none is.

  breccia index create offers seller,price
  breccia sql \"select * from offers where seller = 'acme' order by price limit 20\"")]
pub(crate) struct IndexArgs {
    /// The command
    #[command(subcommand)]
    command: IndexCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum IndexCommand {
    /// Create an index unless it exists, and wait until it is built
    ///
    /// The table stays readable and writable. If you interrupt the command, or the build is blocked
    /// for 2 minutes (or --timeout), the exit code is 5, and the cluster continues the build. Run
    /// the command again to wait for it.
    Create {
        #[command(flatten)]
        index: NewIndex,
        /// Return as soon as the build has started
        #[arg(long)]
        no_wait: bool,
    },
    /// List the indexes, with the progress of their builds
    List {
        /// The table [default: all tables]
        table: Option<String>,
    },
    /// Drop an index, or cancel its build
    Drop {
        /// The table
        table: String,
        /// The name of the index, or its columns separated by commas
        index: String,
        /// Succeed even if the table has no such index
        #[arg(long)]
        if_exists: bool,
    },
}

#[derive(Debug, Args)]
struct NewIndex {
    /// The table
    table: String,
    /// The declared columns in the order of the index, separated by commas, such as seller,price
    columns: String,
    /// The name of the index [default: its columns]
    #[arg(long)]
    name: Option<String>,
}

/// Carries out an `index` command.
pub(crate) async fn run(args: IndexArgs) -> Result<Exit> {
    let server = args.server.connect().await?;
    let json = args.server.json;
    match args.command {
        IndexCommand::Create { index, no_wait } => {
            let CreatedIndex { index, created, .. } = create(&server, &index).await?;
            let index = if no_wait { index } else { wait(&server, index).await? };
            if json {
                write_json(&v1::CreateIndexResponse { index: Some(index), created })?;
            } else {
                write_line(&describe_creation(&index, created))?;
            }
        }
        IndexCommand::List { table } => list(&server, table.as_deref(), json).await?,
        IndexCommand::Drop { table, index, if_exists } => {
            let dropped = drop_index(&server, &table, &index, if_exists).await?;
            if json {
                write_json(&v1::DropIndexResponse { dropped })?;
            }
        }
    }
    Ok(Exit::Done)
}

async fn create(server: &Server, index: &NewIndex) -> Result<CreatedIndex, Failure> {
    let table = server.ask(server.table(&index.table)).await?;
    let declared = &table.description().options.columns;
    let declared: Vec<_> = declared.iter().map(|column| column.name.as_str()).collect();
    let request = server.create_index(&index.table, &split_columns(&index.columns, &declared));
    let request = set(request, index.name.as_deref(), |request, name| request.name(name));
    server.ask(request).await.map_err(|failure| name_table(&failure, &index.table))
}

/// Completes the grant that a denial suggests. A node rejects a user who may manage no table before
/// it reads the request, so it cannot name the table.
fn name_table(failure: &Failure, table: &str) -> Failure {
    let grant = format!(" manage {}", live_name(table).unwrap_or(table));
    let message = failure.to_string();
    let completed = message.strip_suffix(" manage TABLE").map(|start| format!("{start}{grant}"));
    Failure::new(failure.exit(), completed.unwrap_or(message))
}

/// Splits a list at its commas, and trims the names, unless that would break up a known name.
fn split_columns<'a>(list: &'a str, known: &[&str]) -> Vec<&'a str> {
    let mut columns = Vec::new();
    let mut remaining = Some(list);
    while let Some(rest) = remaining {
        let ends = rest.match_indices(',').map(|(end, _)| end).chain([rest.len()]);
        let found = ends.filter_map(|end| rest.get(..end)).find(|name| known.contains(name));
        let first = rest.split(',').next().unwrap_or_default();
        columns.push(found.unwrap_or(first.trim()));
        remaining = rest.get(found.unwrap_or(first).len() + 1..);
    }
    columns
}

/// Waits for the build of an index, and returns its final description.
async fn wait(server: &Server, index: TableIndex) -> Result<TableIndex, Failure> {
    let TableIndex { table, name, columns, .. } = &index;
    let waiting = async { Ok(builds::wait(server, table, Awaited::One(columns)).await?) };
    let mut ended = until_signal(waiting).await.map_err(|error| {
        let message =
            format!("{error:#}; the build was not canceled: see `breccia index list {table}`");
        Failure::new(exit_of(&error), message)
    })?;
    match ended.pop() {
        Some(built) if built.is_ready() => Ok(built),
        Some(disabled) => Err(Failure::fix(definitions::describe_disabled(&disabled))),
        None => Err(Failure::fix(format!(
            "another client has dropped index {name} of {table}, or replaced the table"
        ))),
    }
}

fn describe_creation(index: &TableIndex, is_new: bool) -> String {
    let TableIndex { table, name, shards, shards_ready, .. } = index;
    let mut text = if is_new {
        format!("created index {name} of {table}")
    } else {
        format!("index {name} of {table} already exists")
    };
    text += &format!(": built on {shards_ready} of {shards} shards");
    if !index.is_ready() {
        text += &format!("; `breccia index list {table}` shows the progress");
    }
    text
}

async fn list(server: &Server, table: Option<&str>, json: bool) -> Result<()> {
    let request = match table {
        Some(table) => server.table_indexes(table),
        None => server.all_table_indexes(),
    };
    let indexes = server.ask(request).await?;
    if json {
        return write_json(&v1::ListIndexesResponse { indexes });
    }
    let mut headings = vec!["table", "index", "state", "shards", "on disk"];
    headings.extend(indexes.iter().any(|index| !index.is_ready()).then_some("detail"));
    let mut view = TableView::new(&headings);
    for index in indexes {
        let state = index.state().name().to_owned();
        let shards = format!("{}/{}", index.shards_ready, index.shards);
        let detail = (!index.is_ready())
            .then(|| index.reason.clone().unwrap_or_else(|| format!("{} rows read", index.rows)));
        let label = definitions::label(&index);
        let cells = [index.table, label, state, shards, show_size(index.bytes)];
        view.row(cells.into_iter().chain(detail));
    }
    write_line(&view.to_string())
}

/// Returns whether the index existed.
async fn drop_index(
    server: &Server,
    table: &str,
    name: &str,
    if_exists: bool,
) -> Result<bool, Failure> {
    // The response to a retried drop does not tell whether the index existed.
    let existing = server.ask(server.table_indexes(table).definitions_only()).await?;
    let has_columns = |index: &&TableIndex| {
        let columns: Vec<_> = index.columns.iter().map(String::as_str).collect();
        split_columns(name, &columns) == columns
    };
    let named = existing.iter().find(|index| index.name == name);
    if let Some(index) = named.or_else(|| existing.iter().find(has_columns)) {
        let request = server.drop_index(table, &index.name);
        server.ask(request).await.map_err(|failure| name_table(&failure, table))?;
        return Ok(true);
    }
    if if_exists {
        return Ok(false);
    }
    Err(Failure::fix(format!(
        "table {table} has no index {name:?}: see `breccia index list {table}`"
    )))
}

#[cfg(test)]
mod tests {
    use breccia_types::{RequestError, Right};

    use super::*;

    #[test]
    fn a_suggested_grant_names_the_table() {
        let denial =
            RequestError::NotPermitted { user: "w".to_owned(), right: Right::Manage, table: None };
        let message = name_table(&Failure::fix(denial.to_string()), "offers").to_string();
        assert!(message.ends_with("breccia grant w manage offers"), "{message}");
    }

    #[test]
    fn a_list_is_split_at_the_commas_that_are_not_part_of_a_name() {
        let known = ["a", "b", "price, net", " padded"];
        for (list, expected) in [
            ("a,b", vec!["a", "b"]),
            ("a, b", vec!["a", "b"]),
            ("price, net,a", vec!["price, net", "a"]),
            ("a, padded", vec!["a", " padded"]),
            ("größe,b", vec!["größe", "b"]),
            ("a,", vec!["a", ""]),
            ("", vec![""]),
        ] {
            assert_eq!(split_columns(list, &known), expected, "{list}");
        }
    }
}
