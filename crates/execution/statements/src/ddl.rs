//! Executes the statements that define tables and indexes.
//!
//! The node checks the permission `manage`, and writes the audit log.

mod alter;
mod block;
mod copies;
mod drafts;
mod indexes;
mod locks;
mod stored;

use breccia_node::typed::Definition;
use breccia_postgres_dialect::ddl::{
    self, Action, Ddl, DdlSyntax, Defined, NewTable, SchemaChange,
};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, Type};
use breccia_schema::Change;
use breccia_types::RequestError;
use futures::FutureExt;

use self::block::Block;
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
        let is_setval = syntax.returned_value().is_some();
        let is_concurrent = syntax.is_concurrent();
        let syntax = syntax.clone();
        let types = types.to_vec();
        let analyzing = request.compute(move |scope, _| ddl::analyze(&syntax, &types, scope));
        let Ddl { action, notices } = match analyzing.await {
            Ok(analyzed) => analyzed,
            Err(error) => return self.outwait(error, request).await.map(|()| Defined::Outdated),
        };
        let own = self.within(request);
        let statements = own.as_deref().unwrap_or(self);
        let block =
            request.transaction.map(|transaction| Block { statements, transaction, request });
        let performing = match &block {
            Some(block) => block.perform(action, is_setval).boxed(),
            None => self.perform_alone(action, is_concurrent, request).boxed(),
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
        action: Action,
        is_concurrent: bool,
        request: Request<'_>,
    ) -> Result<Option<u64>, Failure> {
        let own = self.begin(Isolation::ReadCommitted, request.account);
        let performing = async {
            if !needs_block(&action) {
                let manner = if is_concurrent { Manner::Concurrent } else { Manner::Alone };
                self.lock_for(&action, &own, manner, request).await?;
                return match action {
                    Action::Alter(change) => {
                        self.alter_online(*change, &own, request).await.map(|()| None)
                    }
                    action => self.perform(action, request).await,
                };
            }
            reject_id(
                request,
                "renaming a relation, adding an unvalidated check, or copying a table",
            )?;
            Block { statements: self, transaction: &own, request }.perform(action, false).await?;
            Ok(self.commit_definitions(&own, request).await.map(|()| None)?)
        };
        let result = performing.await;
        own.locks.release_all(false).done().await;
        result
    }

    async fn perform(&self, action: Action, request: Request<'_>) -> Result<Option<u64>, Failure> {
        let tables = self.node.typed_tables();
        match action {
            Action::Nothing => {}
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
                let table = self.table_to_alter(&table).await?;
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
            Action::Alter(_) | Action::RenameTable { .. } | Action::RenameIndex { .. } => {
                return Err(Error::internal("the action needs a transaction").into());
            }
            Action::DropIndexes(indexes) => self.drop_indexes(&indexes).await?,
        }
        Ok(None)
    }
}

/// Whether an action has no online form, and so runs as a transaction block.
fn needs_block(action: &Action) -> bool {
    match action {
        Action::Alter(change) => {
            matches!(change.schema.change, Some(Change::Rekey { .. }))
                || change.schema.change.is_none() && adds_unvalidated_check(change)
        }
        action => matches!(action, Action::RenameTable { .. } | Action::RenameIndex { .. }),
    }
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
