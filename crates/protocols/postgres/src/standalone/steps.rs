//! Parses the statements of a call, and binds each one once its predecessors have run.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_dialect::statement::{Command, Part};
use breccia_postgres_dialect::syntax::{Place, Shape, Token, TokenKind, tokenize};
use breccia_postgres_dialect::write::Host;
use breccia_postgres_dialect::{Budget, Scope, Statement, ddl, write};
use breccia_postgres_values::{Error, Result, SqlState, Type, Value, meter};
use breccia_resources::memory::Reservation;

use super::Argument;
use crate::execution::Execution;
use crate::limits::CALL_STATEMENTS_MAX;
use crate::memory::retained;
use crate::parameters;
use crate::plans::{Key, Miss, PlanCache};
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Namespace, Prepared, Script, WritePlan, can_expand};

/// Stands in for a parameter that only other statements use.
static UNUSED: Argument = Argument { ty: Some(Type::TEXT), text: None, is_array: false };

/// The statements of a call.
pub(super) struct Plan {
    pub(super) first: Bound,
    pub(super) rest: Vec<Step>,
}

/// A statement whose names are not resolved yet.
pub(super) struct Step {
    input: Arc<Input>,
    index: usize,
    statement: Statement,
    /// The numbers of the statement's parameters, if it shares the arguments with others.
    placeholders: Option<BTreeSet<usize>>,
}

pub(super) struct Bound {
    pub(super) prepared: Prepared,
    pub(super) parameters: Arc<[Value]>,
}

struct Input {
    script: Arc<Script>,
    arguments: Vec<Argument>,
    syntax_memory: Reservation,
}

impl Plan {
    pub(super) async fn new(
        execution: &Execution<'_>,
        plans: &Arc<PlanCache>,
        text: String,
        arguments: Vec<Argument>,
    ) -> Result<Self> {
        let account = execution.account.clone();
        let script = script(execution, text);
        let shape = Shape::scan(&script.text).filter(|shape| shape.starts_as_write);
        if let Some(first) = Bound::shared(execution, plans, &script, shape, &arguments).await? {
            return Ok(Self { first, rest: Vec::new() });
        }
        let names = execution.names();
        let planning = execution.on_worker(move |scope, budget| {
            let part = Part::parse(&script.text, Place::START, usize::MAX)?;
            meter::retain(part.size_bytes)?;
            let input = Arc::new(Input { script, arguments, syntax_memory: account.reservation() });
            let mut steps = steps(&input, part.statements)?.into_iter();
            let empty = || Error::new(SqlState::SYNTAX_ERROR, "the request has no statement");
            let first = steps.next().ok_or_else(empty)?.bind(names, scope, budget)?;
            let rest = Vec::from_iter(steps);
            if !rest.is_empty() {
                input.syntax_memory.set(part.size_bytes);
            }
            Ok(Self { first, rest })
        });
        planning.await
    }
}

pub(super) fn script(execution: &Execution<'_>, text: String) -> Arc<Script> {
    let memory = execution.account.reservation();
    memory.set(2 * text.len());
    Arc::new(Script::new(text, memory))
}

impl Bound {
    /// Binds a single statement with a cached plan, if that is light work once the plan exists.
    pub(super) async fn shared(
        execution: &Execution<'_>,
        plans: &Arc<PlanCache>,
        script: &Arc<Script>,
        shape: Option<Shape<'_>>,
        arguments: &[Argument],
    ) -> Result<Option<Self>> {
        let bytes: usize =
            arguments.iter().filter_map(|it| it.text.as_ref()).map(String::len).sum();
        let Some(mut shape) = shape.filter(|_| bytes <= LIGHT_VALUES_BYTES_MAX) else {
            return Ok(None);
        };
        let declared: Vec<_> = arguments.iter().map(Argument::declared).collect();
        let session = &execution.session;
        let key = Key::new(
            &mut shape,
            &declared,
            &execution.catalog,
            &session.client,
            &session.settings.lock(),
        );
        let mut plan = plans.get(&key, &shape);
        if plan.is_none() {
            let cache = Arc::clone(plans);
            let miss =
                Miss { cache, key, script: Arc::clone(script), declared, names: execution.names() };
            let analyzing = execution
                .in_scope(script.is_light(), move |scope, budget| miss.analyze(scope, budget));
            plan = analyzing.await?;
        }
        let prepared = plan.and_then(|plan| plan.prepare(script, &shape, &execution.context));
        let is_heavy = |(argument, ty): (&Argument, &Type)| {
            let has_exponent = argument.text.as_ref().is_some_and(|it| it.contains(['e', 'E']));
            can_expand(*ty) && (has_exponent || *ty != Type::NUMERIC)
        };
        let prepared =
            prepared.filter(|it| !arguments.iter().zip(&it.parameter_types).any(is_heavy));
        let Some(prepared) = prepared else { return Ok(None) };
        let bound =
            decode(&Vec::from_iter(arguments), &prepared.parameter_types, &execution.scope())?;
        Ok(Some(Self { parameters: prepared.with_literals(bound), prepared }))
    }
}

fn steps(input: &Arc<Input>, statements: Vec<Statement>) -> Result<Vec<Step>> {
    if statements.len() > CALL_STATEMENTS_MAX {
        let message = format!("a request may have {CALL_STATEMENTS_MAX} statements");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    let mut tokens = Vec::new();
    if statements.len() > 1 {
        tokens = tokenize(&input.script.text)?;
        check_count(placeholders(&tokens).len(), input.arguments.len())?;
    }
    let mut parts = tokens.split(|token| token.symbol() == ";").filter(|part| !part.is_empty());
    let mut steps = Vec::new();
    for (index, statement) in statements.into_iter().enumerate() {
        match &statement {
            Statement::Write { command: None | Some(Command::Explain { .. }), .. }
            | Statement::Command { command: Command::Define(_), .. } => {}
            Statement::Rejected(error) => return Err(error.clone()),
            _ => return Err(not_a_write()),
        }
        let placeholders = parts.next().map(placeholders);
        steps.push(Step { input: Arc::clone(input), index, statement, placeholders });
    }
    Ok(steps)
}

fn placeholders(tokens: &[Token]) -> BTreeSet<usize> {
    let parameters = tokens.iter().filter(|token| token.kind == TokenKind::Parameter);
    parameters.filter_map(|token| token.text.trim_start_matches('$').parse().ok()).collect()
}

impl Step {
    pub(super) async fn bind_on_worker(self, execution: &Execution<'_>) -> Result<Bound> {
        let names = execution.names();
        execution.on_worker(move |scope, budget| self.bind(names, scope, budget)).await
    }

    fn bind(self, names: Namespace, scope: &Scope<'_>, budget: &dyn Budget) -> Result<Bound> {
        let Self { input, index, statement, placeholders } = self;
        let arguments: Vec<&Argument> = match placeholders {
            None => input.arguments.iter().collect(),
            Some(used) => (1..=used.last().copied().unwrap_or_default())
                .zip(&input.arguments)
                .map(|(number, argument)| if used.contains(&number) { argument } else { &UNUSED })
                .collect(),
        };
        let declared: Vec<_> = arguments.iter().map(|argument| argument.declared()).collect();
        let mut prepared = Prepared::empty(&input.script, index);
        match statement {
            Statement::Write { command, syntax } => {
                let analyzed = write::analyze(&syntax, &declared, scope)?;
                let memory = input.syntax_memory.account().reservation();
                prepared.parameter_types.clone_from(&analyzed.parameters);
                prepared.write = Some(WritePlan::new(analyzed, names, memory, budget)?);
                prepared.command = command;
            }
            Statement::Command { command: Command::Define(syntax), query: None } => {
                prepared.parameter_types = ddl::parameters(&syntax, &declared, scope)?;
                prepared.command = Some(Command::Define(syntax));
            }
            _ => return Err(not_a_write()),
        }
        let parameters = decode(&arguments, &prepared.parameter_types, scope)?;
        Ok(Bound { prepared, parameters })
    }
}

fn not_a_write() -> Error {
    let message = "this interface runs only INSERT, UPDATE, DELETE and changes to tables";
    Error::new(SqlState::FEATURE_NOT_SUPPORTED, message).with_hint(
        "Run queries without --write, or with /v1/sql or Sql.Query. COPY and SET need the \
         PostgreSQL port. The statements of one request form a transaction without BEGIN.",
    )
}

pub(super) fn check_count(parameters: usize, arguments: usize) -> Result<()> {
    if parameters == arguments {
        return Ok(());
    }
    let noun = if parameters == 1 { "parameter" } else { "parameters" };
    let message = format!("the statement takes {parameters} {noun}, but got {arguments}");
    Err(Error::new(SqlState::UNDEFINED_PARAMETER, message))
}

pub(super) fn decode(
    arguments: &[&Argument],
    types: &[Type],
    scope: &Scope<'_>,
) -> Result<Arc<[Value]>> {
    check_count(types.len(), arguments.len())?;
    let values = arguments.iter().zip(types).enumerate().map(|(index, (argument, &ty))| {
        let value = match &argument.text {
            None => Ok(Value::Null),
            Some(_) if argument.is_array && !ty.is_array => {
                let message = format!("a list is not a value of type {ty}");
                Err(Error::new(SqlState::DATATYPE_MISMATCH, message)
                    .with_hint("Use a list with in ($1) or as an array, and pass JSON as text."))
            }
            Some(text) => parameters::decode(text.as_bytes(), ty, false, scope),
        };
        retained(value).map_err(|error| error.with_context(format!("parameter ${}", index + 1)))
    });
    values.collect()
}
