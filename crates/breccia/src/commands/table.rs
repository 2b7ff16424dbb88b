//! `table`: creates, lists, describes, alters and drops tables.

use std::time::Duration;

use anyhow::Result;
use breccia_client::{
    Column, ColumnType, Partition, Retention, TableDescription, TableKind, TableOptions,
};
use breccia_types::table::TableError;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::client::{Server, ServerArgs};
use crate::commands::import::{fixed_columns, set_columns};
use crate::exit::{Exit, Failure};
use crate::output::write_line;
use crate::table_view::TableView;
use crate::units::{parse_duration, show_duration};

/// Arguments of `table`.
#[derive(Debug, Args)]
pub(crate) struct TableArgs {
    /// The command
    #[command(subcommand)]
    command: TableCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum TableCommand {
    /// Create a table
    Create(CreateArgs),
    /// List the tables
    List,
    /// Show a table's options and columns
    Describe {
        /// The table
        name: String,
        /// Also count the rows, which reads all keys
        #[arg(long)]
        count: bool,
    },
    /// Declare new columns, or change the types of existing ones
    ///
    /// Existing rows are not changed. The type json accepts values of any type. An import never
    /// changes a type that you declare.
    Alter {
        /// The table
        name: String,
        /// A field of the JSON values and its type, such as size:json; may be repeated. The types
        /// are those of `table create`
        #[arg(long = "column", value_name = "NAME:TYPE", value_parser = parse_column)]
        #[arg(required = true)]
        columns: Vec<Column>,
    },
    /// Drop a table with all its rows
    Drop {
        /// The table
        name: String,
        /// The service that owns the table. A service's table is dropped only with this
        /// confirmation
        #[arg(long, value_name = "NAME")]
        service: Option<String>,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// The table name: a letter, followed by letters, digits, _, - and periods
    name: String,
    /// The kind of table [default: plain]
    #[arg(long, value_enum)]
    kind: Option<Kind>,
    /// The monoid that merges values, such as sum:i64 or max:f64; implies --kind monoid
    #[arg(long, value_name = "M")]
    monoid: Option<String>,
    /// Expire rows this long after their last write, such as 30d
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// The part of the key that determines the shard: key (the whole key), before:BYTE, first:BYTES
    /// or tag
    #[arg(long, value_name = "RULE")]
    partition: Option<Partition>,
    /// Keep at most this many versions of each key
    #[arg(long, value_name = "N")]
    keep: Option<u32>,
    /// A field of the JSON values and its type, such as price:float; may be repeated. Types:
    /// boolean, integer, float, decimal(P,S), date, timestamp, text, json
    #[arg(long = "column", value_name = "NAME:TYPE", value_parser = parse_column)]
    columns: Vec<Column>,
    /// Keep a version this long after a newer one replaced it, such as 90d
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    keep_for: Option<Duration>,
}

/// The kind of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// One value per key.
    Plain,
    /// A history of values per key.
    Versioned,
    /// One mergeable value per key.
    Monoid,
}

impl CreateArgs {
    fn options(&self) -> Result<TableOptions, Failure> {
        let kind = match (self.kind, &self.monoid) {
            (None | Some(Kind::Monoid), Some(monoid)) => {
                let kind = format!("monoid:{monoid}").parse();
                kind.map_err(|error: TableError| Failure::fix(error.to_string()))?
            }
            (Some(Kind::Monoid), None) => {
                return Err(Failure::usage(
                    "a monoid table needs --monoid to specify how values are merged, such as \
                     --monoid sum:i64",
                ));
            }
            (Some(_), Some(_)) => {
                return Err(Failure::usage("--monoid can only be used with --kind monoid"));
            }
            (Some(Kind::Versioned), None) => TableKind::Versioned,
            (None | Some(Kind::Plain), None) => TableKind::Plain,
        };
        Ok(TableOptions {
            kind,
            partition: self.partition.unwrap_or_default(),
            ttl: self.ttl,
            retention: Retention { keep_versions: self.keep, keep_for: self.keep_for },
            columns: self.columns.clone(),
            key_template: None,
        })
    }
}

/// Reads `name:type`. The name may have colons.
fn parse_column(text: &str) -> Result<Column, String> {
    let form = || format!("{text:?} is not NAME:TYPE, such as price:float");
    let (name, type_of) =
        text.rsplit_once(':').filter(|(name, _)| !name.is_empty()).ok_or_else(form)?;
    let column_type = type_of.parse::<ColumnType>().map_err(|error| error.to_string())?;
    // Rows are not required to have the field.
    Ok(Column { name: name.to_owned(), column_type, nullable: true })
}

/// Carries out a `table` command.
pub(crate) async fn run(args: TableArgs) -> Result<Exit> {
    let json = args.server.json;
    // Report an invalid command line before connecting.
    let options = match &args.command {
        TableCommand::Create(create) => create.options()?,
        _ => TableOptions::default(),
    };
    let server = args.server.connect().await?;
    match args.command {
        TableCommand::Create(create) => {
            let table = server.ask(server.create_table(&create.name, options)).await?;
            if json {
                write_line(&document(table.description()).to_string())?;
            }
        }
        TableCommand::List => list(&server, json).await?,
        TableCommand::Describe { name, count } => describe(&server, &name, count, json).await?,
        TableCommand::Alter { name, columns } => {
            let table = alter(&server, &name, columns).await?;
            if json {
                write_line(&document(&table).to_string())?;
            }
        }
        TableCommand::Drop { name, service: None } => server.ask(server.drop_table(&name)).await?,
        TableCommand::Drop { name, service: Some(service) } => {
            server.ask(server.drop_service_table(&service, &name)).await?;
        }
    }
    Ok(Exit::Done)
}

async fn list(server: &Server, json: bool) -> Result<()> {
    let tables = server.ask(server.tables()).await?;
    let indexes = server.ask_if_offered(server.indexes()).await?.names;
    if json {
        let documents: Vec<Value> = tables.iter().map(|it| marked_document(it, &indexes)).collect();
        return write_line(&Value::from(documents).to_string());
    }
    let mut view = TableView::new(&["name", "kind", "partition", "ttl", "columns"]);
    for TableDescription { name, options, .. } in tables {
        let kind = shown_kind(&name, &options.kind, &indexes);
        view.row([
            name,
            kind,
            options.partition.to_string(),
            options.ttl.map(show_duration).unwrap_or_default(),
            options.columns.len().to_string(),
        ]);
    }
    write_line(&view.to_string())
}

async fn describe(server: &Server, name: &str, count: bool, json: bool) -> Result<()> {
    let table = server.ask(server.table(name)).await?;
    let rows = if count { Some(server.ask(table.count()).await?) } else { None };
    let table = table.description();
    let indexes = server.ask_if_offered(server.indexes()).await?.names;
    if json {
        let mut document = marked_document(table, &indexes);
        if let (Some(rows), Some(members)) = (rows, document.as_object_mut()) {
            members.insert("rows".to_owned(), rows.into());
        }
        return write_line(&document.to_string());
    }
    let TableOptions { kind, partition, ttl, retention, columns, key_template } = &table.options;
    let mut view = TableView::new(&["table", &table.name]);
    view.row(["id".to_owned(), table.id.get().to_string()]);
    view.row(["kind".to_owned(), shown_kind(name, kind, &indexes)]);
    view.row(["partition".to_owned(), partition.to_string()]);
    let optional = [
        ("ttl", ttl.map(show_duration)),
        ("keep", retention.keep_versions.map(|versions| format!("{versions} versions"))),
        ("keep for", retention.keep_for.map(show_duration)),
        ("key template", key_template.clone()),
        ("rows", rows.map(|rows| rows.to_string())),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            view.row([name.to_owned(), value]);
        }
    }
    write_line(&view.to_string())?;
    if !columns.is_empty() {
        let mut view = TableView::new(&["column", "type", "missing values"]);
        for column in columns {
            let missing = if column.nullable { "yes" } else { "no" };
            view.row([column.name.as_str(), &column.column_type.to_string(), missing]);
        }
        write_line(&format!("\n{view}"))?;
    }
    Ok(())
}

async fn alter(
    server: &Server,
    name: &str,
    columns: Vec<Column>,
) -> Result<TableDescription, Failure> {
    let described = server.ask(server.table(name)).await?;
    let TableOptions { columns: mut all, key_template, .. } =
        described.description().options.clone();
    let mut fixed = fixed_columns(server, name, &described.description().options).await?;
    for new in columns {
        fixed.insert(new.name.clone());
        match all.iter_mut().find(|column| column.name == new.name) {
            Some(column) => column.column_type = new.column_type,
            None => all.push(new),
        }
    }
    server.ask(set_columns(server, name, &all, &fixed, key_template)).await?;
    Ok(server.ask(server.table(name)).await?.description().clone())
}

fn shown_kind(name: &str, kind: &TableKind, indexes: &[String]) -> String {
    if indexes.iter().any(|index| index == name) { "index".to_owned() } else { kind.to_string() }
}

/// A table as a JSON document that has the member `index` if the table is one of `indexes`.
fn marked_document(table: &TableDescription, indexes: &[String]) -> Value {
    let mut document = document(table);
    if let Some(members) = document.as_object_mut().filter(|_| indexes.contains(&table.name)) {
        members.insert("index".to_owned(), true.into());
    }
    document
}

/// A table as a JSON document.
pub(super) fn document(table: &TableDescription) -> Value {
    let TableOptions { kind, partition, ttl, retention, columns, key_template } = &table.options;
    let columns = columns.iter().map(|column| {
        json!({
            "name": column.name,
            "type": column.column_type,
            "nullable": column.nullable,
        })
    });
    json!({
        "id": table.id.get(),
        "name": table.name,
        "kind": kind.to_string(),
        "partition": partition.to_string(),
        "ttl_ms": ttl.map(|ttl| ttl.as_millis()),
        "keep_versions": retention.keep_versions,
        "keep_for_ms": retention.keep_for.map(|keep_for| keep_for.as_millis()),
        "key_template": key_template,
        "columns": columns.collect::<Vec<_>>(),
    })
}
