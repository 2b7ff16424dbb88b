//! Parses and analyzes statements, and keeps prepared statements in line with the catalog.

use std::sync::Arc;
use std::vec;

use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::syntax::{Place, Shape};
use breccia_postgres_dialect::write::{self, WriteSyntax};
use breccia_postgres_dialect::{QuerySyntax, Statement, analyze, ddl};
use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_resources::memory::Reservation;

use super::Connection;

use crate::memory::row_bytes;
use crate::plans::{Key, Miss};
use crate::prepared::{
    NamedStatement, Namespace, Plan, Prepared, Script, WritePlan, as_prepared, check_columns,
};
use crate::statistics;

/// Some statements of a script.
pub(super) struct Parsed {
    pub(super) statements: vec::IntoIter<Statement>,
    /// The start of the statements that follow.
    pub(super) rest: Option<Place>,
    pub(super) memory: Option<Reservation>,
}

impl Parsed {
    /// Whether the script has no further statement.
    pub(super) fn is_over(&self) -> bool {
        self.statements.len() == 0 && self.rest.is_none()
    }
}

impl Connection<'_> {
    pub(super) async fn script(&mut self, text: String) -> Result<Arc<Script>> {
        // A command holds copies of the names and values in its text.
        let memory = self.socket.reserve_for("", 2 * text.len()).await?;
        Ok(Arc::new(Script::new(text, memory)))
    }

    /// Prepares a text with a plan from the node's cache, which gets the plan if it lacks it.
    /// Returns `None` if the text must be parsed and analyzed by itself.
    pub(super) async fn prepare_shared(
        &mut self,
        script: &Arc<Script>,
        declared: &[Option<Type>],
    ) -> Result<Option<Arc<Prepared>>> {
        let shape = Shape::scan(&script.text).filter(|_| self.check_not_failed(None).is_ok());
        let Some(mut shape) = shape else { return Ok(None) };
        script.fingerprint.get_or_init(|| statistics::hash(&shape.outline));
        let catalog = self.catalog().await?;
        let key = Key::new(&mut shape, declared, &catalog, &self.client, &self.settings);
        let mut plan = self.shared.plans.get(&key, &shape);
        if plan.is_some() {
            self.shared.metrics.on_plan_hit();
        } else {
            let miss = Miss {
                cache: Arc::clone(&self.shared.plans),
                key,
                script: Arc::clone(script),
                declared: declared.to_vec(),
                names: Namespace::new(&catalog, &self.settings),
            };
            let analyzing =
                self.compute(script.is_light(), move |scope, budget| miss.analyze(scope, budget));
            let analyzed = Box::pin(analyzing).await;
            self.shared.metrics.on_plan_miss(self.shared.plans.size_bytes());
            plan = analyzed?;
        }
        Ok(plan.and_then(|plan| plan.prepare(script, &shape, &self.context())).map(Arc::new))
    }

    /// Parses the first statements of a script, or those at a later place.
    pub(super) async fn parse(
        &mut self,
        script: &Arc<Script>,
        from: Option<Place>,
    ) -> Result<Parsed> {
        let mut memory = None;
        let part = if script.is_light() {
            script.first_part()?
        } else {
            let script = Arc::clone(script);
            let work = move |_| from.map_or_else(|| script.first_part(), |from| script.part(from));
            let account = self.socket.account().clone();
            let part = self.socket.wait(Box::pin(self.shared.workers.run(account, work))).await?;
            memory = Some(self.socket.reserve(part.size_bytes).await?);
            part
        };
        Ok(Parsed { statements: part.statements.into_iter(), rest: part.rest, memory })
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
            parameter_types: declared.iter().map(|ty| ty.unwrap_or(Type::TEXT)).collect(),
            ..Prepared::empty(script, index)
        };
        let Some(statement) = statement else { return Ok(Arc::new(prepared)) };
        prepared.command = match &statement {
            Statement::Command { command, .. } => Some(command.clone()),
            Statement::Write { command, .. } => command.clone(),
            Statement::Query(_) | Statement::Rejected(_) => None,
        };
        self.check_not_failed(prepared.command.as_ref())?;
        match &prepared.command {
            Some(Command::Prepare { types, .. }) => {
                let types = types.clone();
                self.analyze(&mut prepared, statement, types).await?;
            }
            // Only a placeholder makes it necessary to resolve names before the execution.
            Some(Command::Define(syntax)) if script.may_have_placeholders => {
                let syntax = Arc::clone(syntax);
                prepared.parameter_types = self
                    .compute(false, move |scope, _| ddl::parameters(&syntax, &declared, scope))
                    .await?;
            }
            _ if matches!(statement, Statement::Command { query: None, .. }) => {}
            _ => {
                self.analyze(&mut prepared, statement, declared).await?;
                prepared.parameter_types = prepared.inner_types()?.to_vec();
            }
        }
        Ok(Arc::new(prepared))
    }

    /// Plans the query or the write of a statement, and stores the plan in `prepared`.
    async fn analyze(
        &mut self,
        prepared: &mut Prepared,
        statement: Statement,
        declared: Vec<Option<Type>>,
    ) -> Result<()> {
        match statement {
            Statement::Query(query) | Statement::Command { query: Some(query), .. } => {
                prepared.plan = Some(self.plan(prepared, query, declared).await?);
            }
            Statement::Write { syntax, .. } => {
                prepared.write = Some(self.plan_write(prepared, syntax, declared).await?);
            }
            Statement::Command { query: None, .. } => {}
            Statement::Rejected(error) => return Err(error),
        }
        Ok(())
    }

    async fn plan(
        &mut self,
        prepared: &Prepared,
        query: QuerySyntax,
        declared: Vec<Option<Type>>,
    ) -> Result<Arc<Plan>> {
        let names = Namespace::new(&self.catalog().await?, &self.settings);
        let account = self.socket.account().clone();
        let context = prepared.context.clone();
        self.compute(prepared.script.is_light(), move |scope, budget| {
            let analyzed = analyze(&query, &declared, &as_prepared(scope, context.as_ref()))?;
            Plan::new(analyzed, names.clone(), account.reservation(), budget).map(Arc::new)
        })
        .await
    }

    async fn plan_write(
        &mut self,
        prepared: &Prepared,
        syntax: WriteSyntax,
        declared: Vec<Option<Type>>,
    ) -> Result<Arc<WritePlan>> {
        let names = Namespace::new(&self.catalog().await?, &self.settings);
        let account = self.socket.account().clone();
        let context = prepared.context.clone();
        self.compute(prepared.script.is_light(), move |scope, budget| {
            let analyzed =
                write::analyze(&syntax, &declared, &as_prepared(scope, context.as_ref()))?;
            WritePlan::new(analyzed, names.clone(), account.reservation(), budget)
        })
        .await
    }

    /// Analyzes the named statement again if its names may now mean something else.
    pub(super) async fn revalidate(
        &mut self,
        name: &str,
        prepared: Arc<Prepared>,
    ) -> Result<Arc<Prepared>> {
        let names = match (&prepared.plan, &prepared.write) {
            (Some(plan), _) => &plan.names,
            (_, Some(write)) => &write.names,
            _ => return Ok(prepared),
        };
        if names.is_current(&self.catalog().await?, &self.settings) {
            return Ok(prepared);
        }
        let prepared = Box::pin(self.replan(&prepared)).await?;
        if let Some(statement) = Arc::make_mut(&mut self.statements).get_mut(name) {
            statement.prepared = Arc::clone(&prepared);
        }
        Ok(prepared)
    }

    async fn replan(&mut self, prepared: &Prepared) -> Result<Arc<Prepared>> {
        let mut parsed = self.parse(&prepared.script, None).await?;
        let mut index = prepared.index;
        while let Some(rest) = parsed.rest.filter(|_| index >= parsed.statements.len()) {
            index -= parsed.statements.len();
            parsed = self.parse(&prepared.script, Some(rest)).await?;
        }
        let statement = parsed.statements.nth(index);
        let statement =
            statement.ok_or_else(|| Error::internal("the script lacks the statement"))?;
        let types = prepared.present_types(&*self.catalog().await?)?;
        let mut current =
            Prepared { literals: Arc::default(), shared_bytes: 0, ..prepared.clone() };
        self.analyze(&mut current, statement, types).await?;
        current.parameter_types = match &prepared.command {
            Some(Command::Prepare { .. }) => current.parameter_types,
            _ => current.inner_types()?.to_vec(),
        };
        if prepared.command.is_none() {
            check_columns(
                &prepared.columns().unwrap_or_default(),
                &current.columns().unwrap_or_default(),
            )?;
        }
        Ok(Arc::new(current))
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
        mut prepared: Arc<Prepared>,
        is_from_sql: bool,
    ) -> Result<()> {
        if self.statements.contains_key(&name) {
            return Err(Error::new(
                SqlState::DUPLICATE_PREPARED_STATEMENT,
                format!("prepared statement \"{name}\" already exists"),
            ));
        }
        let mut bytes =
            2 * (size_of::<Prepared>() + size_of_val(&*prepared.parameter_types)) + name.len();
        bytes += row_bytes(&prepared.literals);
        if !name.is_empty() {
            bytes += prepared.shared_bytes;
        }
        if matches!(prepared.command, Some(Command::Define(_) | Command::CopyFrom(_))) {
            bytes += prepared.script.syntax_bytes();
        }
        let memory = Arc::new(self.socket.reserve_for(&name, bytes).await?);
        Arc::make_mut(&mut prepared).context = Some(self.context());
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
