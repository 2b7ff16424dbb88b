//! `table`: creates, lists, describes, alters, replaces and drops tables.

mod feed;
pub(super) mod hidden_rows;
mod show;

use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{Column, ColumnType, Partition, Retention, TableKind, TableOptions};
use breccia_command::client::{Server, ServerArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::units::parse_duration;
use breccia_transfer::replace::{self, PublishArgs, switch_document};
use breccia_transfer::table::{existing, fixed_columns, set_columns};
use breccia_types::limits::{FEED_RETENTION_MIN, KEPT_FOR_MAX};
use breccia_types::table::TableError;
use clap::{Args, Subcommand, ValueEnum};

use self::hidden_rows::Extent;
pub(super) use self::show::document;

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
    /// Show a table's options, columns and indexes
    Describe {
        /// The table
        name: String,
        /// Also count the rows, which reads all keys
        #[arg(long)]
        count: bool,
    },
    /// Declare, retype or remove columns, or turn the change feed on or off
    ///
    /// Existing rows are not changed. Queries fail on rows that do not fit a type, so the command
    /// warns if a sample has any. The type json accepts values of any type. An import never changes
    /// a type that you declare. Changing the type of a column rebuilds its indexes.
    Alter {
        /// The table
        name: String,
        /// A field of the JSON values and its type, such as size:json; may be repeated. The types
        /// are those of `table create`
        #[arg(long = "column", value_name = "NAME:TYPE", value_parser = parse_column)]
        #[arg(required_unless_present_any = ["changes", "dropped"])]
        columns: Vec<Column>,
        /// Remove a column, but keep its field in the rows; may be repeated
        #[arg(long = "drop-column", value_name = "NAME")]
        dropped: Vec<String>,
        /// Keep the table's changes this long, such as 24h, for `breccia changes` and `breccia
        /// backup restore --at`; never turns the feed off and deletes them
        #[arg(long, value_name = "D|never", value_parser = parse_retention)]
        changes: Option<FeedSetting>,
    },
    /// Create the empty copy NAME:next, to be loaded and then published
    ///
    /// The copy has the options and columns of the live table, except for those that you specify.
    /// The live table need not exist. `breccia import --replace` stages, loads and publishes in one
    /// step.
    Stage {
        /// The table
        name: String,
        #[command(flatten)]
        options: OptionArgs,
        /// Take no options or columns from the live table
        #[arg(long)]
        fresh: bool,
        /// Drop an existing staged copy
        #[arg(long)]
        discard: bool,
    },
    /// Replace all rows of a table with those of its staged copy, at once
    Publish(PublishArgs),
    /// Bring back the rows that the last publish replaced, and drop the live ones
    Rollback {
        /// The table
        name: String,
        /// Roll back even if the table has been written or altered since the publish
        #[arg(long)]
        discard_writes: bool,
    },
    /// Drop a table with all its rows and grants, or its copy NAME:next or NAME:previous
    Drop {
        /// The table
        name: String,
        /// The service that owns the table. A service's table is dropped only with this
        /// confirmation
        #[arg(long, value_name = "NAME")]
        service: Option<String>,
        /// Keep the grants that name the table, for the next table with its name
        #[arg(long, conflicts_with = "service")]
        keep_grants: bool,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// The table name: a letter, followed by letters, digits, _, - and periods
    name: String,
    #[command(flatten)]
    options: OptionArgs,
    /// Keep the table's changes this long, such as 24h, for `breccia changes` and `breccia backup
    /// restore --at` [default: never]
    #[arg(long, value_name = "D|never", value_parser = parse_retention)]
    changes: Option<FeedSetting>,
}

/// The retention of a change feed, or `None` for no feed.
#[derive(Debug, Clone, Copy)]
struct FeedSetting(Option<Duration>);

#[derive(Debug, Args)]
struct OptionArgs {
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

impl OptionArgs {
    /// Returns `base` with the options that were given.
    fn apply_to(&self, mut base: TableOptions) -> Result<TableOptions, Failure> {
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
            (Some(Kind::Plain), None) => TableKind::Plain,
            (None, None) => base.kind.clone(),
        };
        if kind != base.kind {
            base.retention = Retention::default();
        }
        let inherited = base.columns.len();
        for new in &self.columns {
            match base.columns.iter_mut().take(inherited).find(|column| column.name == new.name) {
                Some(column) => column.column_type = new.column_type,
                None => base.columns.push(new.clone()),
            }
        }
        Ok(TableOptions {
            kind,
            partition: self.partition.unwrap_or(base.partition),
            ttl: self.ttl.or(base.ttl),
            retention: Retention {
                keep_versions: self.keep.or(base.retention.keep_versions),
                keep_for: self.keep_for.or(base.retention.keep_for),
            },
            ..base
        })
    }
}

fn parse_retention(text: &str) -> Result<FeedSetting, String> {
    if text == "never" {
        return Ok(FeedSetting(None));
    }
    match parse_duration(text).map_err(|error| format!("{error}; or use never"))? {
        retention if (FEED_RETENTION_MIN..=KEPT_FOR_MAX).contains(&retention) => {
            Ok(FeedSetting(Some(retention)))
        }
        _ => Err("use a duration between one second and ten years, or never".to_owned()),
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
        TableCommand::Create(create) => create.options.apply_to(TableOptions::default())?,
        _ => TableOptions::default(),
    };
    let server = args.server.connect().await?;
    match args.command {
        TableCommand::Create(create) => {
            let table = server.ask(server.create_table(&create.name, options)).await?;
            if let Some(FeedSetting(retention @ Some(_))) = create.changes {
                let set = server.ask(server.set_feed(&create.name, retention)).await;
                set.context("the table was created, but without a change feed")?;
            }
            if json {
                write_line(&document(table.description()).to_string())?;
            }
        }
        TableCommand::List => show::list(&server, json).await?,
        TableCommand::Describe { name, count } => {
            show::describe(&server, &name, count, json).await?
        }
        TableCommand::Alter { name, columns, dropped, changes } => {
            if !columns.is_empty() || !dropped.is_empty() {
                alter(&server, &name, &columns, &dropped).await?;
            }
            if let Some(FeedSetting(retention)) = changes {
                feed::alter(&server, &name, retention).await?;
            }
            if json {
                show::describe(&server, &name, false, json).await?;
            }
        }
        TableCommand::Stage { name, options, fresh, discard } => {
            let live = if fresh { None } else { existing(&server, &name).await? };
            let options = options.apply_to(live.unwrap_or_default())?;
            let staged = replace::stage(&server, &name, Some(&options), discard).await?;
            let text =
                format!("created {name}:next; load it, then run `breccia table publish {name}`");
            write_line(&if json { document(staged.description()).to_string() } else { text })?;
        }
        TableCommand::Publish(publish) => publish.run(&server, json).await?,
        TableCommand::Rollback { name, discard_writes } => {
            let request = server.roll_back_table(&name);
            let done =
                server.ask(if discard_writes { request.discard_writes() } else { request }).await?;
            let text = format!("rolled back {name} in {} ms", done.pause.as_millis());
            write_line(&if json { switch_document(&done).to_string() } else { text })?;
        }
        TableCommand::Drop { name, service: None, keep_grants } => {
            let request = server.drop_table(&name);
            server.ask(if keep_grants { request.keep_grants() } else { request }).await?;
        }
        TableCommand::Drop { name, service: Some(service), .. } => {
            server.ask(server.drop_service_table(&service, &name)).await?;
        }
    }
    Ok(Exit::Done)
}

async fn alter(
    server: &Server,
    name: &str,
    columns: &[Column],
    dropped: &[String],
) -> Result<(), Failure> {
    let described = server.ask(server.table(name)).await?;
    let TableOptions { columns: mut all, key_template, .. } =
        described.description().options.clone();
    let mut fixed = fixed_columns(server, name, &described.description().options).await?;
    if let Some(unknown) = dropped.iter().find(|name| all.iter().all(|it| it.name != **name)) {
        return Err(Failure::fix(format!(
            "table {name} has no column {unknown:?}: see `breccia table describe {name}`"
        )));
    }
    all.retain(|column| !dropped.contains(&column.name));
    for new in columns {
        fixed.insert(new.name.clone());
        match all.iter_mut().find(|column| column.name == new.name) {
            Some(column) => column.column_type = new.column_type,
            None => all.push(new.clone()),
        }
    }
    let old = &described.description().options.columns;
    server.ask(set_columns(server, name, old, &all, &fixed, key_template)).await?;
    all.retain(|column| columns.iter().any(|new| new.name == column.name));
    hidden_rows::warn(server, name, &all, Extent::Sample).await;
    Ok(())
}
