//! Parses and analyzes statements, and keeps prepared statements in line with the catalog.

use std::sync::Arc;

use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::syntax::TEXT_BYTES_MAX;
use breccia_postgres_dialect::{QuerySyntax, Statement, analyze, parse};
use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_resources::memory::Reservation;

use super::Connection;

use crate::prepared::{NamedStatement, Plan, Prepared, Script, check_columns};

/// The statements of a script.
pub(super) struct Parsed {
    pub(super) statements: Vec<Statement>,
    _memory: Option<Reservation>,
}

impl Connection<'_> {
    pub(super) async fn script(&mut self, text: String) -> Result<Arc<Script>> {
        if text.len() > TEXT_BYTES_MAX {
            let message = format!("the SQL text exceeds the limit of {TEXT_BYTES_MAX} bytes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        // A command holds copies of the names and values in its text.
        let memory = self.socket.reserve_for("", 2 * text.len()).await?;
        Ok(Arc::new(Script { text, _memory: memory }))
    }

    pub(super) async fn parse(&mut self, script: &Arc<Script>) -> Result<Parsed> {
        if script.is_light() {
            return Ok(Parsed { statements: parse(&script.text)?, _memory: None });
        }
        let memory = self.socket.reserve(script.syntax_bytes()).await?;
        let script = Arc::clone(script);
        let work = move |_| Ok(Parsed { statements: parse(&script.text)?, _memory: Some(memory) });
        let account = self.socket.account().clone();
        self.socket.wait(Box::pin(self.shared.workers.run(account, work))).await
    }

    /// Analyzes the statement at `index` of a script. `None` is the empty statement.
    pub(super) async fn prepare(
        &mut self,
        script: &Arc<Script>,
        index: usize,
        statement: Option<Statement>,
        declared: Vec<Option<Type>>,
    ) -> Result<Arc<Prepared>> {
        let mut prepared = Prepared {
            script: Arc::clone(script),
            index,
            command: None,
            plan: None,
            parameter_types: declared.iter().map(|ty| ty.unwrap_or(Type::TEXT)).collect(),
        };
        let query = match statement {
            None => return Ok(Arc::new(prepared)),
            Some(Statement::Query(query)) => Some(query),
            Some(Statement::Command { command, query }) => {
                prepared.command = Some(command);
                query
            }
            Some(Statement::Rejected(error)) => return self.check_not_failed(None).and(Err(error)),
        };
        self.check_not_failed(prepared.command.as_ref())?;
        let Some(query) = query else { return Ok(Arc::new(prepared)) };
        if let Some(Command::Prepare { types, .. }) = &prepared.command {
            prepared.plan = Some(self.plan(script, query, types.clone()).await?);
        } else {
            let plan = self.plan(script, query, declared).await?;
            prepared.parameter_types.clone_from(&plan.analyzed.parameters);
            prepared.plan = Some(plan);
        }
        Ok(Arc::new(prepared))
    }

    async fn plan(
        &mut self,
        script: &Script,
        query: QuerySyntax,
        declared: Vec<Option<Type>>,
    ) -> Result<Arc<Plan>> {
        let catalog = Arc::downgrade(&self.catalog().await?);
        let search_path = self.settings.values().search_path.clone();
        let account = self.socket.account().clone();
        self.compute(script.is_light(), move |scope, budget| {
            let analyzed = analyze(&query, &declared, scope)?;
            Plan::new(analyzed, catalog.clone(), search_path.clone(), account.reservation(), budget)
                .map(Arc::new)
        })
        .await
    }

    /// Analyzes the named statement again if its names may now mean something else.
    pub(super) async fn revalidate(
        &mut self,
        name: &str,
        prepared: Arc<Prepared>,
    ) -> Result<Arc<Prepared>> {
        let Some(plan) = &prepared.plan else { return Ok(prepared) };
        if plan.is_current(&self.catalog().await?, self.settings.values().search_path.as_deref()) {
            return Ok(prepared);
        }
        let prepared = Box::pin(self.replan(&prepared)).await?;
        if let Some(statement) = Arc::make_mut(&mut self.statements).get_mut(name) {
            statement.prepared = Arc::clone(&prepared);
        }
        Ok(prepared)
    }

    async fn replan(&mut self, prepared: &Prepared) -> Result<Arc<Prepared>> {
        let previous = prepared.plan()?;
        let parsed = self.parse(&prepared.script).await?;
        let Some(Statement::Query(query) | Statement::Command { query: Some(query), .. }) =
            parsed.statements.into_iter().nth(prepared.index)
        else {
            return Err(Error::internal("the statement has no query"));
        };
        let types = previous.analyzed.parameters.iter().copied().map(Some).collect();
        let plan = self.plan(&prepared.script, query, types).await?;
        if prepared.command.is_none() {
            check_columns(&previous.columns, &plan.columns)?;
        }
        Ok(Arc::new(Prepared { plan: Some(plan), ..prepared.clone() }))
    }

    pub(super) fn statement(&self, name: &str) -> Result<&Arc<Prepared>> {
        self.statements.get(name).map(|statement| &statement.prepared).ok_or_else(|| {
            Error::new(
                SqlState::INVALID_SQL_STATEMENT_NAME,
                format!("prepared statement \"{name}\" does not exist"),
            )
        })
    }

    pub(super) async fn add_statement(
        &mut self,
        name: String,
        prepared: Arc<Prepared>,
        is_from_sql: bool,
    ) -> Result<()> {
        if self.statements.contains_key(&name) {
            return Err(Error::new(
                SqlState::DUPLICATE_PREPARED_STATEMENT,
                format!("prepared statement \"{name}\" already exists"),
            ));
        }
        let bytes =
            2 * (size_of::<Prepared>() + size_of_val(&*prepared.parameter_types)) + name.len();
        let memory = Arc::new(self.socket.reserve_for(&name, bytes).await?);
        let statement = NamedStatement {
            prepared,
            prepared_at: self.statement_time,
            is_from_sql,
            _memory: memory,
        };
        Arc::make_mut(&mut self.statements).insert(name, statement);
        Ok(())
    }

    pub(super) fn remove_statement(&mut self, name: &str) {
        Arc::make_mut(&mut self.statements).remove(name);
    }
}
