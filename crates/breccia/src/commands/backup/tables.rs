//! `backup tables`: lists the tables in a backup.

use anyhow::Result;
use breccia_api::v1;
use breccia_command::exit::Exit;
use breccia_command::progress;
use breccia_command::signals::until_signal;
use breccia_command::table_view::TableView;
use breccia_command::units::{show_duration, show_instant};
use breccia_node::restore::{BackupSource, BackupTable};
use breccia_types::{Partition, Table, TableOptions};
use clap::Args;
use serde_json::{Value, json};

use super::print;
use super::store::{StoreArgs, explained};
use crate::commands::table;

/// Arguments of `backup tables`.
#[derive(Debug, Args)]
pub(super) struct TablesArgs {
    /// The number of the backup [default: the newest]
    #[arg(value_name = "N")]
    backup: Option<u64>,
    #[command(flatten)]
    store: StoreArgs,
}

pub(super) async fn run(args: TablesArgs, is_json: bool) -> Result<Exit> {
    let store = args.store.open()?;
    let bar = progress::spinner("opening the backup");
    let source = BackupSource::new(store.clone(), args.backup);
    let listing = BackupTable::list(source, std::env::temp_dir());
    let listed = until_signal(async { Ok(explained(&store, listing.await).await?) }).await;
    bar.finish_and_clear();
    let (backup, tables) = listed?;
    let documents = tables.iter().map(|(table, service)| document(table, service.as_deref()));
    let document = json!({
        "number": backup.number,
        "cluster": backup.cluster.to_string(),
        "taken_at_micros": backup.taken_at.as_micros(),
        "tables": documents.collect::<Vec<_>>(),
    });
    print(is_json, &document, |_| {
        let mut view = TableView::new(&["name", "kind", "options", "columns"]);
        for (table, service) in &tables {
            view.row(cells(table, service.as_deref()));
        }
        let taken = show_instant(backup.taken_at);
        format!("backup {} of {taken}\n{view}", backup.number)
    })?;
    Ok(Exit::Done)
}

fn document(table: &Table, service: Option<&str>) -> Value {
    let mut document = table::document(table);
    if let Some(members) = document.as_object_mut() {
        members.insert("partition".to_owned(), listed_partition(table).into());
        members.insert("service".to_owned(), service.into());
    }
    document
}

/// The partition rule as a node reports it, which never is one of the internal rules.
fn listed_partition(table: &Table) -> String {
    let options = v1::Table::from(table).options.unwrap_or_default();
    if options.shard_key_rule.is_empty() { options.partition } else { options.shard_key_rule }
}

fn cells(table: &Table, service: Option<&str>) -> [String; 4] {
    let TableOptions { kind, partition, ttl, retention, columns, key_template } = &table.options;
    let is_index = *partition == Partition::SECOND_COMPONENT;
    let kind = if is_index { "index".to_owned() } else { kind.to_string() };
    let options = [
        ("service", service.map(str::to_owned)),
        ("partition", service.is_none().then(|| listed_partition(table))),
        ("ttl", ttl.map(show_duration)),
        ("keep", retention.keep_versions.map(|versions| format!("{versions} versions"))),
        ("keep for", retention.keep_for.map(show_duration)),
        ("key template", key_template.clone()),
    ];
    let options = options.into_iter().filter_map(|(name, text)| Some(format!("{name} {}", text?)));
    let options: Vec<_> = options.collect();
    let columns: Vec<_> =
        columns.iter().map(|column| format!("{}:{}", column.name, column.column_type)).collect();
    [table.name.clone(), kind, options.join(", "), columns.join(" ")]
}
