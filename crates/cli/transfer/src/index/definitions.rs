//! The definitions of indexes, for the commands that copy a table or change its columns.

use breccia_client::{IndexState, TableIndex};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_types::Index;
use breccia_types::table::live_name;
use serde::{Deserialize, Serialize};

/// An index as `table describe --json` and the definition in an export list it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDefinition {
    name: String,
    columns: Vec<String>,
}

impl IndexDefinition {
    /// The name of the constraint or the SQL index for which the node maintains this index.
    pub fn implied_by(&self) -> Option<&str> {
        self.name.strip_prefix(Index::IMPLIED_PREFIX)
    }

    /// Warns if the index belongs to a unique constraint, and returns whether it does.
    fn report_constraint(&self, table: &str) -> bool {
        let is_constraint = self.implied_by().is_some();
        if is_constraint {
            eprintln!(
                "warning: table {table} lacks the unique constraint on {} that the original had; \
                 to keep it, first use SQL's `create table`, and then import into that table",
                self.columns.join(",")
            );
        }
        is_constraint
    }
}

impl From<&TableIndex> for IndexDefinition {
    fn from(index: &TableIndex) -> Self {
        Self { name: index.name.clone(), columns: index.columns.clone() }
    }
}

impl From<&Index> for IndexDefinition {
    fn from(index: &Index) -> Self {
        Self { name: index.name.clone(), columns: index.column_names() }
    }
}

/// Lists the indexes of a table without asking its shards.
pub async fn of(server: &Server, table: &str) -> Result<Vec<TableIndex>, Failure> {
    server.ask_if_permitted(server.table_indexes(table).definitions_only()).await
}

/// Creates the indexes of a backup or an export. A failure causes only a warning, because the rows
/// are usable without an index, and a restore may already have emptied the table.
pub async fn restore(server: &Server, table: &str, indexes: &[IndexDefinition]) {
    let live = live_name(table).unwrap_or(table);
    for index @ IndexDefinition { name, columns } in missing(server, table, indexes).await {
        if index.report_constraint(live) {
            continue;
        }
        if let Err(failure) = server.ask(server.create_index(table, columns).name(name)).await {
            eprintln!(
                "warning: table {live} needs `breccia index create` for its index on {}, which \
                 was not restored: {failure}",
                columns.join(",")
            );
        }
    }
}

/// Names the indexes of a restored table, and those that only the original table has now.
pub async fn report_restored(server: &Server, table: &str, original: &str) {
    let Ok(restored) = of(server, table).await else { return };
    for index in &restored {
        eprintln!("note: table {table} has the index {}", label(index));
    }
    for index in of(server, original).await.unwrap_or_default() {
        if restored.iter().any(|it| it.columns == index.columns) {
            continue;
        }
        if let Some(name) = index.name.strip_prefix(Index::IMPLIED_PREFIX) {
            eprintln!(
                "note: table {table} lacks {name}, which {original} has now; add it with SQL"
            );
        } else {
            eprintln!(
                "note: table {table} lacks the index {} that {original} has now; to add it, use \
                 `breccia index create`",
                label(&index)
            );
        }
    }
}

/// Warns that a table was copied without a foreign key of the original.
pub fn report_unlinked(table: &str, foreign_key: &str) {
    eprintln!(
        "warning: table {table} lacks the foreign key {foreign_key} that the original had; add it \
         with ALTER TABLE, which checks the rows"
    );
}

/// Prints a note for each index of an export that the table lacks.
pub async fn report_missing(server: &Server, table: &str, indexes: &[IndexDefinition]) {
    for index in missing(server, table, indexes).await {
        if index.report_constraint(table) {
            continue;
        }
        eprintln!(
            "note: the exported table had an index on {}; to add it to {table}, use `breccia index \
             create`",
            index.columns.join(",")
        );
    }
}

/// Returns the indexes that a table is not known to have.
async fn missing<'a>(
    server: &Server,
    table: &str,
    indexes: &'a [IndexDefinition],
) -> Vec<&'a IndexDefinition> {
    if indexes.is_empty() {
        return Vec::new();
    }
    let existing = of(server, table).await.unwrap_or_default();
    indexes.iter().filter(|index| existing.iter().all(|it| it.columns != index.columns)).collect()
}

/// Reports what has happened to the indexes that a table had before its columns were changed.
pub(crate) async fn report_changes(server: &Server, table: &str, before: &[TableIndex]) {
    if before.is_empty() {
        return;
    }
    match of(server, table).await {
        Ok(after) => {
            for change in before.iter().filter_map(|old| describe_change(old, &after)) {
                eprintln!("{change}");
            }
        }
        Err(failure) => eprintln!("note: cannot check the indexes of {table}: {failure}"),
    }
}

fn describe_change(old: &TableIndex, after: &[TableIndex]) -> Option<String> {
    let TableIndex { table, name, .. } = old;
    let Some(new) = after.iter().find(|new| new.columns == old.columns) else {
        return Some(format!("warning: index {name} of {table} was dropped"));
    };
    let was_disabled = old.state() == IndexState::Disabled;
    if new.state() == IndexState::Disabled {
        // The command that publishes a staged copy warns of its disabled indexes.
        let should_warn = !was_disabled && live_name(table).is_none();
        return should_warn.then(|| format!("warning: {}", describe_disabled(new)));
    }
    (was_disabled || new.id != old.id).then(|| {
        format!(
            "note: index {name} of {table} is being rebuilt for the new type; queries scan until \
             `breccia index list {table}` shows it as ready"
        )
    })
}

/// The name of an index, followed by its columns if the name does not list them.
pub fn label(index: &TableIndex) -> String {
    let columns = index.columns.join(",");
    if index.name == columns { columns } else { format!("{} ({columns})", index.name) }
}

/// Says that an index is disabled, and why.
pub fn describe_disabled(index: &TableIndex) -> String {
    format!("index {} of {} is disabled: {}", index.name, index.table, index.reason())
}
