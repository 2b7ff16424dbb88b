//! Calls of scalar, set-returning and aggregate functions.

use breccia_postgres_values::cast::coercion;
use breccia_postgres_values::{Body, Coercion, Error, Result, SqlState, Type};

use super::analyzer::{Analyzer, Clause, PendingGrouping, Role, check_width};
use super::containers::{require_ordinary_bounds, restore_vector};
use super::overloads::{Overload, is_operator, undefined};
use super::{fail, hints};
use crate::catalog::is_of_extension;
use crate::evaluate::types_of;
use crate::syntax::ast::{Call, Sort};
use crate::syntax::syntax_error;
use crate::tree::{Aggregate, Expr, ExprKind, RoutineRef, SetCall, SortKey};

/// The arguments of one call, as in PostgreSQL.
const ARGUMENTS_MAX: usize = 100;

/// The arguments of `grouping`, whose result has one bit for each.
const GROUPING_ARGUMENTS_MAX: usize = 31;

impl<'a> Analyzer<'a> {
    pub(super) fn call(&mut self, call: &'a Call) -> Result<Expr> {
        hints::reject_lambda(&call.name.last)?;
        let mut arguments = self.exprs(&call.arguments)?;
        for sort in call.order_by.iter().filter(|_| call.is_within_group) {
            arguments.push(self.expr(&sort.node)?);
        }
        self.call_with(call, arguments)
    }

    fn call_with(&mut self, call: &'a Call, mut arguments: Vec<Expr>) -> Result<Expr> {
        if let Some(ty) = cast_target(call, &arguments)
            && let Some(operand) = arguments.pop()
        {
            return self.convert(operand, ty, Coercion::Explicit);
        }
        let overload = self.resolve_call(call, &mut arguments)?;
        let routine = overload.routine;
        let ty = overload.result()?;
        if matches!(routine.body, Body::Aggregate(_) | Body::Analytical | Body::Window) {
            arguments.iter().try_for_each(require_ordinary_bounds)?;
        }
        match (routine.body, &call.over) {
            (_, Some(window)) => self.window_call(call, window, overload, arguments),
            (Body::Aggregate(_) | Body::Analytical, _) => self.aggregate(call, overload, arguments),
            (Body::Set(_), _) => self.set_call(routine, arguments, ty),
            _ => Ok(Expr::new(ExprKind::Call { routine, arguments }, ty)),
        }
    }

    pub(super) fn resolve_call(
        &mut self,
        call: &Call,
        arguments: &mut Vec<Expr>,
    ) -> Result<Overload> {
        if arguments.len() > ARGUMENTS_MAX {
            return fail(
                SqlState::TOO_MANY_ARGUMENTS,
                format!("a function takes at most {ARGUMENTS_MAX} arguments"),
            );
        }
        let name = &call.name.last;
        let home = if name.starts_with("_pg_") { "information_schema" } else { "pg_catalog" };
        let schema = self.schema(&call.name.qualifiers)?;
        if let Some(overload) = self.resolve_deployed(call, schema, arguments)? {
            return check_clauses(call, overload.routine).map(|()| overload);
        }
        let schema = schema.unwrap_or(home);
        if !self.scope.has_schema(schema) {
            return fail(
                SqlState::INVALID_SCHEMA_NAME,
                format!("schema \"{schema}\" does not exist"),
            );
        }
        if (schema != home && !(schema == "public" && is_of_extension(name))) || is_operator(name) {
            return Err(undefined(&call.name.to_string(), &types_of(arguments)));
        }
        // PostgreSQL takes untyped bounds for a pattern and its escape character.
        if name == "substring"
            && arguments.len() == 3
            && arguments.iter().all(|argument| matches!(argument.ty.category(), 'S' | 'X'))
        {
            return Err(Error::unsupported("substring with a SIMILAR pattern")
                .with_hint("If the arguments are positions, cast them to integer."));
        }
        if !call.labels.is_empty() {
            place_named(call, arguments)?;
        }
        let overload = self.resolve_built_in(call, arguments)?;
        check_clauses(call, overload.routine)?;
        Ok(overload)
    }

    /// Calls an operator or a scalar function.
    pub(super) fn apply(&mut self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let overload = self.resolve(name, &mut arguments)?;
        Ok(Expr::new(ExprKind::Call { routine: overload.routine, arguments }, overload.result()?))
    }

    /// Chooses an overload, and converts the arguments to its types.
    pub(super) fn resolve(&mut self, name: &str, arguments: &mut [Expr]) -> Result<Overload> {
        self.check_collation(name)?;
        let overload = Overload::choose(name, &types_of(arguments))?;
        for (index, argument) in arguments.iter_mut().enumerate() {
            match overload.argument(index)? {
                Some(ty) => self.coerce(argument, ty)?,
                None if name == "pg_typeof" => {}
                None if matches!(argument.kind, ExprKind::Parameter(_))
                    && !self.is_constant(argument) => {}
                None => self.settle(argument)?,
            }
        }
        if let Some(array) = arguments.first_mut() {
            let holds_integers =
                array.ty.element().is_some_and(|ty| ty.is_integer() || ty == Type::OID);
            if matches!(name, "array_lower" | "array_upper" | "array_dims" | "generate_subscripts")
                || (holds_integers && matches!(name, "array_position" | "array_positions"))
            {
                restore_vector(array);
            }
        }
        Ok(overload)
    }

    /// Values carry no collation. A value reaches only calls that are analyzed after it, so those
    /// are rejected if a collation could change their result.
    pub(super) fn check_collation(&self, name: &str) -> Result<()> {
        if self.has_ascii_collation
            && (name.starts_with("regexp_")
                || matches!(
                    name.trim_start_matches('!'),
                    "lower" | "upper" | "initcap" | "casefold" | "~" | "~*" | "~~*"
                ))
        {
            return Err(Error::unsupported(format_args!("{name} after COLLATE \"C\"")));
        }
        Ok(())
    }

    fn set_call(&mut self, routine: RoutineRef, arguments: Vec<Expr>, ty: Type) -> Result<Expr> {
        self.level.clause.check(Role::Set)?;
        for argument in &arguments {
            self.forbid(argument, Role::Set, "the arguments of a set-returning function")?;
        }
        let call = Expr::new(ExprKind::Call { routine, arguments: arguments.clone() }, ty);
        self.spend(self.level.set_calls.len())?;
        let equal = self
            .level
            .set_calls
            .iter()
            .find(|other| other.routine == routine && other.arguments == arguments);
        if let Some(equal) = equal.filter(|_| !call.is_volatile()) {
            return Ok(equal.column.into());
        }
        let column = self.define_like(&call, Role::Set)?;
        self.level.set_calls.push(SetCall { column, routine, arguments });
        check_width(self.level.set_calls.len())?;
        Ok(column.into())
    }

    fn aggregate(
        &mut self,
        call: &'a Call,
        overload: Overload,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr> {
        let filter = self.condition_in(Clause::Scalar("FILTER"), call.filter.as_ref())?;
        let order_by = self.aggregate_order(call, &mut arguments)?;
        let inputs: Vec<&Expr> =
            arguments.iter().chain(&filter).chain(order_by.iter().map(|key| &key.expr)).collect();
        let depth = self.aggregate_depth(&inputs)?;
        let is_volatile = inputs.into_iter().any(Expr::is_volatile);
        let column = self.define_at(depth, overload.result()?, Role::Aggregate)?;
        let aggregate = Aggregate {
            column,
            routine: overload.routine,
            arguments,
            is_distinct: call.is_distinct,
            filter,
            order_by,
        };
        self.add_aggregate(depth, aggregate, is_volatile)
    }

    fn add_aggregate(
        &mut self,
        depth: usize,
        mut aggregate: Aggregate,
        is_volatile: bool,
    ) -> Result<Expr> {
        let count = self.level_at(depth).aggregates.len();
        self.spend(count)?;
        check_width(count)?;
        let column = aggregate.column;
        let aggregates = &mut self.level_at(depth).aggregates;
        for other in aggregates.iter().filter(|_| !is_volatile) {
            aggregate.column = other.column;
            if aggregate == *other {
                return Ok(other.column.into());
            }
        }
        aggregates.push(Aggregate { column, ..aggregate });
        Ok(column.into())
    }

    fn aggregate_order(&mut self, call: &'a Call, arguments: &mut [Expr]) -> Result<Vec<SortKey>> {
        if call.is_within_group
            && let ([sort], [direct @ .., sorted]) = (call.order_by.as_slice(), &mut *arguments)
        {
            if sorted.has_subquery() || sorted.is_volatile() || direct.iter().any(Expr::is_volatile)
            {
                return Err(Error::unsupported(
                    "a subquery or a volatile function with WITHIN GROUP",
                ));
            }
            self.settle_key(sorted)?;
            return Ok(vec![SortKey {
                expr: self.copy(sorted)?,
                is_descending: sort.is_descending,
                nulls_first: sort.nulls_first,
            }]);
        }
        let mut keys = self.sort_keys(&call.order_by, self.level.clause)?;
        if !call.is_distinct {
            return Ok(keys);
        }
        arguments.iter_mut().try_for_each(|argument| self.settle_key(argument))?;
        for (key, sort) in keys.iter_mut().zip(&call.order_by) {
            let mut candidates = arguments.iter().zip(&call.arguments);
            let Some((argument, _)) =
                candidates.find(|(argument, node)| **argument == key.expr || **node == sort.node)
            else {
                return sort.node.position.locate(fail(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    "an aggregate with DISTINCT can only be ordered by its arguments",
                ));
            };
            self.coerce(&mut key.expr, argument.ty)?;
        }
        Ok(keys)
    }

    pub(super) fn sort_keys(&mut self, sorts: &'a [Sort], clause: Clause) -> Result<Vec<SortKey>> {
        check_width(sorts.len())?;
        let mut keys = Vec::new();
        for sort in sorts {
            let mut expr = self.expr_in(clause, &sort.node)?;
            sort.node.position.locate(self.settle_key(&mut expr))?;
            keys.push(SortKey {
                expr,
                is_descending: sort.is_descending,
                nulls_first: sort.nulls_first,
            });
        }
        Ok(keys)
    }

    /// An aggregate belongs to the innermost query whose columns it reads.
    fn aggregate_depth(&mut self, inputs: &[&Expr]) -> Result<usize> {
        let mut read = Vec::new();
        for input in inputs {
            self.forbid(input, Role::Set, "the arguments of an aggregate")?;
            input.walk(&mut |part| {
                read.extend(
                    self.facts(part).filter(|facts| {
                        facts.depth <= self.depth() && facts.role != Role::Internal
                    }),
                )
            });
        }
        let depth = read.iter().map(|facts| facts.depth).max().unwrap_or(self.depth());
        if read.iter().any(|facts| facts.depth == depth && facts.role != Role::Source) {
            return fail(
                SqlState::GROUPING_ERROR,
                "an aggregate cannot contain another aggregate or a window function",
            );
        }
        if depth < self.depth() && inputs.iter().any(|input| input.has_subquery()) {
            return Err(Error::unsupported("a subquery in an aggregate of an outer query"));
        }
        self.level_at(depth).clause.check(Role::Aggregate)?;
        Ok(depth)
    }

    pub(super) fn grouping_call(&mut self, arguments: Vec<Expr>) -> Result<Expr> {
        if arguments.len() > GROUPING_ARGUMENTS_MAX {
            return fail(
                SqlState::TOO_MANY_ARGUMENTS,
                format!("GROUPING takes at most {GROUPING_ARGUMENTS_MAX} arguments"),
            );
        }
        let depth = self.aggregate_depth(&arguments.iter().collect::<Vec<_>>())?;
        let column = self.define_at(depth, Type::INT4, Role::Aggregate)?;
        let calls = &mut self.level_at(depth).grouping_calls;
        calls.push(PendingGrouping { column, arguments });
        check_width(calls.len())?;
        Ok(column.into())
    }
}

/// Returns the type if the call is a cast such as `date(x)`.
fn cast_target(call: &Call, arguments: &[Expr]) -> Option<Type> {
    let [operand] = arguments else { return None };
    let is_plain = call.name.is_built_in()
        && call.labels.is_empty()
        && call.over.is_none()
        && !has_aggregate_clause(call);
    let ty = Type::from_name(&call.name.last).filter(|_| is_plain && operand.ty != Type::RECORD)?;
    coercion(operand.ty, ty).map(|_| ty)
}

/// Moves named arguments to their positions. Only `make_interval` is commonly called with names.
fn place_named(call: &Call, arguments: &mut Vec<Expr>) -> Result<()> {
    const NAMES: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
    if call.name.last != "make_interval" {
        return Err(Error::unsupported(format_args!("calling {} with named arguments", call.name)));
    }
    let positional = arguments.len().saturating_sub(call.labels.len());
    let open = NAMES.get(positional..).unwrap_or_default();
    if let Some(label) = call.labels.iter().find(|label| !open.contains(&label.as_str())) {
        return fail(
            SqlState::UNDEFINED_FUNCTION,
            format!("make_interval has no further argument \"{label}\""),
        );
    }
    let mut named: Vec<_> = call.labels.iter().zip(arguments.split_off(positional)).collect();
    for name in open {
        let index = named.iter().position(|(label, _)| label == name);
        arguments.push(
            index.map_or(Expr::constant(0.into(), Type::INT4), |index| named.swap_remove(index).1),
        );
    }
    if named.is_empty() { Ok(()) } else { Err(syntax_error("an argument is named twice")) }
}

fn has_aggregate_clause(call: &Call) -> bool {
    call.has_star || call.is_distinct || !call.order_by.is_empty() || call.filter.is_some()
}

fn check_clauses(call: &Call, routine: RoutineRef) -> Result<()> {
    let problem = match routine.body {
        Body::Analytical => return super::own::check_clauses(call, routine),
        _ if routine.is_ordered_set() && !(call.is_within_group && call.order_by.len() == 1) => {
            "requires WITHIN GROUP with one sort key"
        }
        _ if call.is_within_group && !routine.is_ordered_set() => "does not take WITHIN GROUP",
        Body::Aggregate(_) if routine.arguments.is_empty() && !call.has_star => {
            "requires * or an argument"
        }
        Body::Window if call.over.is_none() => "requires an OVER clause",
        Body::Aggregate(_) | Body::Window => return Ok(()),
        _ if call.over.is_some() || has_aggregate_clause(call) => {
            "is not an aggregate or a window function"
        }
        _ => return Ok(()),
    };
    fail(SqlState::WRONG_OBJECT_TYPE, format!("{} {problem}", routine.name))
}
