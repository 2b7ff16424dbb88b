//! Executes the statements that define tables and indexes.
//!
//! The node checks the permission `manage`, and writes the audit log.

mod alter;
mod block;
mod copies;
mod drafts;
mod indexes;
mod locks;
mod roles;
mod stored;

use breccia_node::Identity;
use breccia_node::typed::Definition;
use breccia_postgres_dialect::ddl::{
    self, Action, Ddl, DdlSyntax, Defined, NewTable, SchemaChange, Step,
};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, Type};
use breccia_schema::{Change, Schema};
use breccia_types::RequestError;
use futures::FutureExt;

use self::locks::Manner;
use crate::errors::{definite, unknown_outcome};
use crate::{Request, Statements, error_of};

/// Why an action has not completed.
enum Failure {
    /// The tables differ from those of the analysis, and nothing has changed.
    Outdated,
    Error(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            // Only a new analysis can tell whether `if exists` or `if not exists` applies.
            RequestError::UnknownTable { .. } | RequestError::TableExists { .. } => Self::Outdated,
            error => Self::Error(error_of(error)),
        }
    }
}

impl Statements {
    /// Analyzes and executes a statement. The host's catalog must have been confirmed for it.
    ///
    /// # Errors
    /// Nothing has changed, unless the SQLSTATE is 40003.
    pub async fn define(
        &self,
        syntax: &DdlSyntax,
        types: &[Option<Type>],
        request: Request<'_>,
    ) -> Result<Defined> {
        self.sql.check_available().await?;
        let done = Defined::Done { tag: syntax.tag().to_owned(), count: 0 };
        if syntax.tag() != "ALTER TABLE" {
            reject_id(request, syntax.tag())?;
        }
        // A retry cannot be analyzed, because the first attempt may have changed the columns.
        if let Some(retry) = request.pass
            && let Some(pass) = self.node.passes().recall(retry).await.map_err(error_of)?
        {
            self.await_pass(pass, request).await?;
            return Ok(done);
        }
        let is_concurrent = syntax.is_concurrent();
        let syntax = syntax.clone();
        let types = types.to_vec();
        let analyzing = request.compute(move |scope, _| ddl::analyze(&syntax, &types, scope));
        let Ddl { steps, notices } = match analyzing.await {
            Ok(analyzed) => analyzed,
            Err(error) => return self.outwait(error, request).await.map(|()| Defined::Outdated),
        };
        let performing = match request.transaction {
            Some(transaction) => self.perform_in(transaction, steps, request).boxed(),
            None => self.perform_alone(steps, is_concurrent, request).boxed(),
        };
        let result = match request.context().scope(performing).await {
            Ok(None) => Ok(done),
            Ok(Some(count)) => Ok(Defined::Done { tag: format!("SELECT {count}"), count }),
            Err(Failure::Error(error)) => Err(error),
            Err(Failure::Outdated) => {
                self.node.catalog().refresh_tables().await.map_err(definite)?;
                return Ok(Defined::Outdated);
            }
        };
        for notice in notices {
            request.host.notice(notice);
        }
        result
    }

    /// Performs a statement that is all of its transaction. Returns the number of rows, if it stores
    /// the result of a query.
    async fn perform_alone(
        &self,
        mut steps: Vec<Step>,
        is_concurrent: bool,
        request: Request<'_>,
    ) -> Result<Option<u64>, Failure> {
        let own = self.begin(Isolation::ReadCommitted, request.account);
        let performing = async {
            // No rollback can undo a restart, so it comes last.
            let restarts = Vec::from_iter(steps.extract_if(.., |it| is_restart(&it.action)));
            let mut count = None;
            if steps.len() > 1 || steps.iter().any(|step| needs_block(&step.action, request)) {
                reject_id(request, "a change that is more than a pass over one table")?;
                count = self.perform_in(&own, steps, request).await?;
                self.commit_definitions(&own, request).await?;
            } else if let Some(Step { action, .. }) = steps.pop() {
                let manner = if is_concurrent { Manner::Concurrent } else { Manner::Alone };
                self.lock_for(&action, &own, manner, request).await?;
                self.check_dependents([&action], request).await?;
                count = match action {
                    Action::Alter(change) => {
                        self.alter_online(*change, &own, request).await.map(|()| None)?
                    }
                    action => self.perform(action, request).await?,
                };
            }
            for restart in restarts {
                self.perform(restart.action, request).await?;
            }
            Ok(count)
        };
        let result = performing.await;
        own.locks.release_all(false).done().await;
        result
    }

    /// Returns an executor that has every permission.
    fn unrestricted(&self) -> Self {
        let node = self.node.asked_by(Identity::Internal);
        Self { sql: self.sql.at(node.clone()), node, overlay: self.overlay.clone() }
    }

    async fn perform(&self, action: Action, request: Request<'_>) -> Result<Option<u64>, Failure> {
        let tables = self.node.typed_tables();
        match action {
            Action::Analyze(analyzed) => self.sql.forget_statistics(&analyzed),
            Action::Pack(packed) => self.pack_tables(&packed, request).await?,
            Action::CreateTable(table) => {
                let NewTable { name, schema, options, feed, query } = *table;
                let definition = Definition { options, schema, feed };
                if let Some(query) = query {
                    return self
                        .create_from_query(&name, definition, &query, request)
                        .await
                        .map(Some);
                }
                tables.create(&name, definition).await?;
            }
            Action::Convert { table, key_name } => {
                self.convert_table(&table, key_name, request).await?
            }
            Action::SetFeed { table, retention } => {
                reject_id(request, "changing a table's feed")?;
                self.set_feed(&table, retention).await?;
            }
            Action::RestartIdentity { table, column, next } => {
                reject_id(request, "restarting an identity")?;
                let table = self.node.table(&table.name).await?;
                tables.restart_identity(&table, &column, next).await?;
            }
            Action::DropTables(names) => tables.drop(&names).await?,
            Action::Truncate { tables: names, restarts_identities } => {
                tables.truncate(&names, restarts_identities).await?
            }
            Action::Lock { tables, mode, waits } => {
                self.lock_tables(&tables, (mode, waits), request).await?
            }
            Action::CreateIndex { index, columns } => {
                self.create_index(&index, &columns, request).await?
            }
            Action::DropIndexes(indexes) => self.drop_indexes(&indexes).await?,
            _ => return Err(Error::internal("the action needs a transaction").into()),
        }
        Ok(None)
    }
}

/// Whether an action has no online form, and so runs as a transaction block.
fn needs_block(action: &Action, request: Request<'_>) -> bool {
    let is_bound = |schema: &Schema| schema.has_links() || schema.object.is_some();
    match action {
        Action::Alter(change) => {
            matches!(change.schema.change, Some(Change::Rekey { .. }))
                || change.schema.object.is_some()
                || change.schema.change.is_none() && adds_unvalidated_check(change)
        }
        Action::CreateTable(table) => table.schema.object.is_some(),
        Action::DropTables(tables) | Action::Truncate { tables, .. } => {
            let catalog = request.host.scope().catalog.complete();
            tables.iter().filter_map(|it| catalog.table(it)?.schema.as_deref()).any(is_bound)
        }
        Action::Analyze(_)
        | Action::Pack(_)
        | Action::Convert { .. }
        | Action::SetFeed { .. }
        | Action::Lock { .. }
        | Action::CreateIndex { .. }
        | Action::DropIndexes(_) => false,
        _ => true,
    }
}

const fn is_restart(action: &Action) -> bool {
    matches!(action, Action::RestartIdentity { .. })
}

/// Such a check must hold for every write that commits after it, and no pass waits for the others.
fn adds_unvalidated_check(change: &SchemaChange) -> bool {
    let old = change.table.schema.iter().flat_map(|schema| &schema.checks);
    let mut unvalidated = change.schema.checks.iter().filter(|check| check.is_not_valid);
    unvalidated.any(|new| old.clone().all(|old| old.name != new.name))
}

/// An id promises that a retry is harmless, but only passes remember it. A second `truncate`, for
/// example, would lose later writes.
fn reject_id(request: Request<'_>, action: &str) -> Result<()> {
    if request.id.is_some() {
        return Err(Error::unsupported(format_args!("a request id for {action}")));
    }
    Ok(())
}

/// Converts the error of a request that contacts the shards after it has changed the catalog.
fn rejected_or_unknown(error: RequestError) -> Failure {
    match error {
        RequestError::UnknownTable { .. }
        | RequestError::TableProtected { .. }
        | RequestError::InvalidArgument { .. } => error.into(),
        error => unknown_outcome(error).into(),
    }
}
