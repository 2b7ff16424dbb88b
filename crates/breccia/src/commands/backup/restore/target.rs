//! Inspects, prepares and checks the table that a restore writes to.

use anyhow::Result;
use breccia_client::{ImportRow, Table};
use breccia_command::client::Server;
use breccia_command::exit::{Exit, Failure};
use breccia_transfer::index::definitions;
use breccia_transfer::table::{existing, fixed_columns, set_columns};
use breccia_types::{RequestError, TableKind, TableOptions};
use futures::TryStreamExt;

use super::plan::{Definition, Existing, Plan, Preparation};
use super::sender::Sender;

/// Describes the table with this name, if the cluster has one.
pub(super) async fn inspect(server: &Server, name: &str) -> Result<Option<Existing>, Failure> {
    let Some(options) = existing(server, name).await? else { return Ok(None) };
    let service = match options.partition.has_components() {
        true => server.ask(server.table_owner(name)).await?.service,
        false => None,
    };
    let scan = server.rows_of(name).scan().page_rows(1).limit(1);
    let is_empty = match options.kind {
        TableKind::Versioned => server.ask(scan.version_pages().try_next()).await?.is_none(),
        _ => server.ask(scan.pages().try_next()).await?.is_none(),
    };
    let definition = Definition { name: name.to_owned(), options, service, is_typed: false };
    Ok(Some(Existing { definition, is_empty }))
}

/// Rejects a user who could drop the table, for example, but could not finish the restore.
pub(super) async fn check_permissions(server: &Server, plan: &Plan) -> Result<(), Failure> {
    let Some(user) = server.signed_in_user().await else { return Ok(()) };
    let lacking =
        plan.rights.iter().find(|right| !user.prefixes(**right, &plan.name).contains(&""));
    let Some(&right) = lacking else { return Ok(()) };
    let table = Some(plan.name.clone());
    Err(Failure::fix(RequestError::NotPermitted { user: user.name, right, table }.to_string()))
}

/// Returns the existing target of a restore that is not staged, empty and with the planned options.
pub(super) async fn prepare(server: &Server, plan: &Plan) -> Result<Table, Failure> {
    let Plan { name, options, preparation, .. } = plan;
    let table = server.ask(server.table(name)).await?;
    if table.description().options != *options {
        let TableOptions { columns, key_template, .. } = options;
        let fixed = fixed_columns(server, name, options).await?;
        let old = &table.description().options.columns;
        server.ask(set_columns(server, name, old, columns, &fixed, key_template.clone())).await?;
    }
    if *preparation == Preparation::Clear {
        let mut sender = Sender::new(server, &table, false);
        let mut rows = table.scan().exact_keys().unordered().rows();
        while let Some(row) = server.ask(rows.try_next()).await? {
            // The key would otherwise keep the values of its whole page in memory.
            sender.add(row.key.len(), ImportRow::delete(row.key.to_vec())).await?;
        }
        sender.flush().await?;
    }
    Ok(table)
}

/// Removes the schema and the columns that a staged copy has inherited from a typed table. The rows
/// are loaded without a schema, because an import would fill in defaults, and would reject old
/// versions that predate a constraint.
pub(super) async fn remove_schema(
    server: &Server,
    plan: &Plan,
    staged: &Table,
) -> Result<(), Failure> {
    let staged = staged.description();
    server.ask_if_permitted(server.restore_schema(&plan.name, staged.id, None)).await?;
    if staged.options != plan.options {
        let key = Some(plan.options.key_template.clone().unwrap_or_default());
        server.ask(server.set_columns(&staged.name, &plan.options.columns, key)).await?;
        // An index on a column that was renamed since would take the name of the backup's index.
        let is_restored = |name: &String| plan.options.columns.iter().any(|it| it.name == *name);
        for index in definitions::of(server, &staged.name).await? {
            if !index.columns.iter().all(is_restored) {
                server.ask(server.drop_index(&staged.name, &index.name)).await?;
            }
        }
    }
    Ok(())
}

/// Fails if another client has replaced the table, and so discarded the restored rows.
pub(super) async fn check_undisturbed(server: &Server, table: &Table) -> Result<(), Failure> {
    let current = server.ask(server.table(&table.description().name)).await?;
    if current.description().id == table.description().id {
        return Ok(());
    }
    Err(Failure::new(Exit::Retry, "another client replaced the table during the restore"))
}
