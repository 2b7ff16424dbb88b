//! Evaluates an expression for one row.

use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{
    Body, Call, Context, Error, Field, Result, Routine, SqlState, Type, Value, cast, meter, order,
};

use crate::tree::{ColumnId, Expr, ExprKind, Subquery, When};

/// The nesting of records, which a recursive query could otherwise deepen without end.
const RECORD_DEPTH_MAX: usize = 64;

/// The settings, session and catalog that an expression can depend on.
pub trait Environment {
    /// Returns the time zone, the clocks and the other settings that affect values.
    fn context(&self) -> &Context;

    /// Calls a routine with the body `Session`. A strict routine is never called with a null. A
    /// set-returning routine returns its items as an array.
    fn call(&self, routine: &Routine, call: &Call<'_>) -> Result<Value>;

    /// Casts a value, which is neither null nor an array, to a type such as `regclass`.
    fn cast_object(&self, value: Value, from: Type, to: Type) -> Result<Value>;
}

impl Environment for Context {
    fn context(&self) -> &Context {
        self
    }

    fn call(&self, routine: &Routine, _: &Call<'_>) -> Result<Value> {
        Err(Error::unsupported(format_args!("calling {} for each row of a table", routine.name)))
    }

    fn cast_object(&self, _: Value, _: Type, to: Type) -> Result<Value> {
        Err(Error::unsupported(format_args!("casting to {to} for each row of a table")))
    }
}

/// Evaluates an expression without subqueries. `columns` is indexed by `ColumnId`.
pub fn evaluate(
    expr: &Expr,
    columns: &[Value],
    parameters: &[Value],
    environment: &dyn Environment,
) -> Result<Value> {
    Evaluator::new(&columns, parameters, environment).value(expr)
}

/// The current row, and the services of the query that it belongs to.
pub(crate) trait CurrentRow<'q> {
    fn column(&self, id: ColumnId) -> Option<Value>;

    fn subquery(&self, _subquery: &'q Subquery, _evaluator: &Evaluator<'_, 'q>) -> Result<Value> {
        Err(Error::internal("a subquery cannot be evaluated here"))
    }

    /// Computes `left = any (array)` faster than by a search, or returns `None`.
    fn is_member(&self, _left: &Value, _ty: Type, _array: &'q Expr) -> Result<Option<Value>> {
        Ok(None)
    }

    /// Fails if the query must stop.
    fn check(&self) -> Result<()> {
        meter::check()
    }
}

impl CurrentRow<'_> for &[Value] {
    fn column(&self, id: ColumnId) -> Option<Value> {
        self.get(id.index()).cloned()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Evaluator<'a, 'q> {
    row: &'a dyn CurrentRow<'q>,
    parameters: &'a [Value],
    environment: &'a dyn Environment,
    binding: Option<&'a Binding<'a>>,
}

/// The value of an enclosing [`ExprKind::Let`].
struct Binding<'a> {
    column: ColumnId,
    value: Value,
    outer: Option<&'a Binding<'a>>,
}

impl<'a, 'q> Evaluator<'a, 'q> {
    pub(crate) fn new(
        row: &'a dyn CurrentRow<'q>,
        parameters: &'a [Value],
        environment: &'a dyn Environment,
    ) -> Self {
        Self { row, parameters, environment, binding: None }
    }

    // The arms only delegate, which keeps the frames of this recursion small without optimization.
    pub(crate) fn value(&self, expr: &'q Expr) -> Result<Value> {
        match &expr.kind {
            ExprKind::Constant(value) => Ok(value.clone()),
            ExprKind::Parameter(index) => self
                .parameters
                .get(*index)
                .cloned()
                .ok_or_else(|| Error::internal("a parameter has no value")),
            ExprKind::Column(id) => self.column(*id),
            ExprKind::Call { routine, arguments } => match arguments.as_slice() {
                [only] => self.call_unary(routine, only, expr.ty),
                [left, right] => self.call_binary(routine, left, right, expr.ty),
                _ => self.call(routine, arguments, expr.ty),
            },
            ExprKind::Cast(operand) => self.cast(operand, expr),
            ExprKind::And(operands) => {
                quantify(true, &mut operands.iter().map(|operand| self.value(operand)))
            }
            ExprKind::Or(operands) => {
                quantify(false, &mut operands.iter().map(|operand| self.value(operand)))
            }
            ExprKind::Not(operand) => self.value(operand).map(negate),
            ExprKind::IsNull(operand) => self.value(operand).map(|value| value.is_null().into()),
            ExprKind::IsTruth { operand, truth } => {
                self.value(operand).map(|value| (value == Value::Bool(*truth)).into())
            }
            ExprKind::IsDistinct { operator, left, right } => {
                self.is_distinct(operator, left, right)
            }
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise),
            ExprKind::Coalesce(operands) => self.coalesce(operands),
            ExprKind::NullIf { operator, left, right } => self.null_if(operator, left, right),
            ExprKind::Extreme { is_greatest, arguments } => self.extreme(*is_greatest, arguments),
            ExprKind::Quantified { operator, is_all, left, array } => {
                self.quantified(operator, *is_all, left, array)
            }
            ExprKind::Array(elements) => self.values(elements).map(Value::from),
            ExprKind::Row { names, fields } => self.record(names, fields),
            ExprKind::Field { record, index } => self.field(record, *index),
            ExprKind::Subscript { array, index } => self.subscript(array, index),
            ExprKind::Slice { array, lower, upper } => {
                self.slice(array, lower.as_deref(), upper.as_deref())
            }
            ExprKind::Let { column, value, body } => self.bind(*column, value, body),
            ExprKind::Subquery(subquery) => self.row.subquery(subquery, self),
        }
    }

    /// Evaluates a list, which together must not exceed the size of one value.
    fn values(&self, exprs: &'q [Expr]) -> Result<Vec<Value>> {
        let mut values = Vec::with_capacity(exprs.len());
        let mut bytes = 0;
        let mut held = meter::Hold::default();
        for expr in exprs {
            let value = self.value(expr)?;
            bytes += value.size_bytes();
            check_size(bytes)?;
            held.grow_to(bytes)?;
            values.push(value);
        }
        Ok(values)
    }

    fn pair(&self, left: &'q Expr, right: &'q Expr) -> Result<[Value; 2]> {
        let left = self.value(left)?;
        let right = self.value_beside(&left, right)?;
        Ok([left, right])
    }

    /// Evaluates an operand while an earlier one stays in memory, as it can at every level.
    fn value_beside(&self, earlier: &Value, expr: &'q Expr) -> Result<Value> {
        let _held = meter::hold(earlier)?;
        self.value(expr)
    }

    fn column(&self, id: ColumnId) -> Result<Value> {
        let mut next = self.binding;
        while let Some(binding) = next {
            if binding.column == id {
                return Ok(binding.value.clone());
            }
            next = binding.outer;
        }
        self.row.column(id).ok_or_else(|| Error::internal("a column has no value"))
    }

    fn bind(&self, column: ColumnId, value: &'q Expr, body: &'q Expr) -> Result<Value> {
        let binding = Binding { column, value: self.value(value)?, outer: self.binding };
        Evaluator { binding: Some(&binding), ..*self }.value_beside(&binding.value, body)
    }

    fn call_unary(&self, routine: &Routine, operand: &'q Expr, result: Type) -> Result<Value> {
        self.apply(routine, &[self.value(operand)?], &[operand.ty], result)
    }

    fn call_binary(
        &self,
        routine: &Routine,
        left: &'q Expr,
        right: &'q Expr,
        result: Type,
    ) -> Result<Value> {
        self.apply(routine, &self.pair(left, right)?, &[left.ty, right.ty], result)
    }

    fn call(&self, routine: &Routine, arguments: &'q [Expr], result: Type) -> Result<Value> {
        self.apply(routine, &self.values(arguments)?, &types_of(arguments), result)
    }

    pub(crate) fn apply(
        &self,
        routine: &Routine,
        values: &[Value],
        types: &[Type],
        result: Type,
    ) -> Result<Value> {
        if routine.is_strict && values.iter().any(Value::is_null) {
            return Ok(Value::Null);
        }
        self.row.check()?;
        let call = Call { values, types, result, context: self.environment.context() };
        match routine.body {
            Body::Scalar(function) => function(&call),
            Body::Session => self.environment.call(routine, &call),
            _ => Err(Error::internal(format_args!("{} is not a scalar function", routine.name))),
        }
    }

    fn cast(&self, operand: &'q Expr, target: &Expr) -> Result<Value> {
        let value = self.convert(self.value(operand)?, operand.ty, target.ty)?;
        cast::apply_modifier(value, target.ty, target.modifier, true)
    }

    fn convert(&self, value: Value, from: Type, to: Type) -> Result<Value> {
        let context = self.environment.context();
        let scalar = Type::of(to.scalar);
        if !scalar.is_object() || value.is_null() {
            return cast::cast(value, from, to, context);
        }
        if !to.is_array {
            return self.environment.cast_object(value, from, to);
        }
        let element = from.element().unwrap_or(Type::TEXT);
        let array = cast::cast(value, from, element.array(), context)?;
        let objects = array.array()?.iter().map(|item| self.convert(item.clone(), element, scalar));
        objects.collect::<Result<Vec<_>>>().map(Value::from)
    }

    fn is_distinct(&self, equals: &Routine, left: &'q Expr, right: &'q Expr) -> Result<Value> {
        match self.pair(left, right)? {
            [Value::Null, other] | [other, Value::Null] => Ok((!other.is_null()).into()),
            values => self.apply(equals, &values, &[left.ty, right.ty], Type::BOOL).map(negate),
        }
    }

    fn case(&self, branches: &'q [When], otherwise: &'q Expr) -> Result<Value> {
        for branch in branches {
            if matches!(self.value(&branch.condition)?, Value::Bool(true)) {
                return self.value(&branch.result);
            }
        }
        self.value(otherwise)
    }

    fn coalesce(&self, operands: &'q [Expr]) -> Result<Value> {
        for operand in operands {
            let value = self.value(operand)?;
            if !value.is_null() {
                return Ok(value);
            }
        }
        Ok(Value::Null)
    }

    fn null_if(&self, equals: &Routine, left: &'q Expr, right: &'q Expr) -> Result<Value> {
        let values = self.pair(left, right)?;
        let is_equal = self.apply(equals, &values, &[left.ty, right.ty], Type::BOOL)?;
        let [value, _] = values;
        Ok(if is_equal == Value::Bool(true) { Value::Null } else { value })
    }

    fn extreme(&self, is_greatest: bool, arguments: &'q [Expr]) -> Result<Value> {
        let mut best = Value::Null;
        for argument in arguments {
            let value = self.value_beside(&best, argument)?;
            let ordering = order::compare(&value, &best, argument.ty);
            let is_better = if is_greatest { ordering.is_gt() } else { ordering.is_lt() };
            if best.is_null() || (is_better && !value.is_null()) {
                best = value;
            }
        }
        Ok(best)
    }

    fn quantified(
        &self,
        operator: &Routine,
        is_all: bool,
        left: &'q Expr,
        array: &'q Expr,
    ) -> Result<Value> {
        let value = self.value(left)?;
        let _held = meter::hold(&value)?;
        if operator.name == if is_all { "<>" } else { "=" }
            && let Some(is_member) = self.row.is_member(&value, left.ty, array)?
        {
            return Ok(if is_all { negate(is_member) } else { is_member });
        }
        let Value::Array(elements) = self.value(array)? else { return Ok(Value::Null) };
        let types = [left.ty, array.ty.element().unwrap_or(array.ty)];
        let test = |element: &Value| {
            self.apply(operator, &[value.clone(), element.clone()], &types, Type::BOOL)
        };
        quantify(is_all, &mut elements.iter().map(test))
    }

    fn record(&self, names: &[String], fields: &'q [Expr]) -> Result<Value> {
        let values = self.values(fields)?;
        if values.iter().any(|value| depth(value) >= RECORD_DEPTH_MAX) {
            let message = format!("a record has more than {RECORD_DEPTH_MAX} levels");
            return Err(Error::new(SqlState::STATEMENT_TOO_COMPLEX, message));
        }
        let parts = names.iter().zip(fields).zip(values);
        Ok(Value::Record(
            parts
                .map(|((name, field), value)| Field {
                    name: name.as_str().into(),
                    ty: field.ty,
                    value,
                })
                .collect(),
        ))
    }

    fn field(&self, record: &'q Expr, index: usize) -> Result<Value> {
        let Value::Record(fields) = self.value(record)? else { return Ok(Value::Null) };
        let field = fields.get(index).ok_or_else(|| Error::internal("a record lacks a field"))?;
        Ok(field.value.clone())
    }

    fn subscript(&self, array: &'q Expr, index: &'q Expr) -> Result<Value> {
        let value = self.value(array)?;
        let _held = meter::hold(&value)?;
        let Value::Array(elements) = value else { return Ok(Value::Null) };
        let Value::Int(index) = self.value(index)? else { return Ok(Value::Null) };
        let position = usize::try_from(index - first_subscript(array)).ok();
        Ok(position.and_then(|position| elements.get(position)).cloned().into())
    }

    fn slice(
        &self,
        array: &'q Expr,
        lower: Option<&'q Expr>,
        upper: Option<&'q Expr>,
    ) -> Result<Value> {
        let bound = |bound: Option<&'q Expr>, default: i32| {
            bound.map_or(Ok(default.into()), |bound| self.value(bound))
        };
        let value = self.value(array)?;
        let _held = meter::hold(&value)?;
        let Value::Array(elements) = value else { return Ok(Value::Null) };
        let Value::Int(lower) = bound(lower, i32::MIN)? else { return Ok(Value::Null) };
        let Value::Int(upper) = bound(upper, i32::MAX)? else { return Ok(Value::Null) };
        let position = |index: i64| {
            usize::try_from(index - first_subscript(array)).unwrap_or(0).min(elements.len())
        };
        Ok(Value::Array(
            elements.get(position(lower)..position(upper + 1)).unwrap_or_default().into(),
        ))
    }
}

pub(crate) fn types_of(exprs: &[Expr]) -> Vec<Type> {
    exprs.iter().map(|expr| expr.ty).collect()
}

/// Computes a three-valued `and` or `or`, and stops as soon as the result is known.
pub(crate) fn quantify(
    is_all: bool,
    truths: &mut dyn Iterator<Item = Result<Value>>,
) -> Result<Value> {
    let mut result = Value::Bool(is_all);
    for truth in truths {
        match truth? {
            Value::Bool(truth) if truth != is_all => return Ok(truth.into()),
            Value::Null => result = Value::Null,
            _ => {}
        }
    }
    Ok(result)
}

fn negate(value: Value) -> Value {
    if let Value::Bool(truth) = value { Value::Bool(!truth) } else { value }
}

/// A vector counts from 0, even after a cast to an array.
fn first_subscript(array: &Expr) -> i64 {
    match &array.kind {
        ExprKind::Cast(operand) if operand.ty.element().is_some() => first_subscript(operand),
        ExprKind::Slice { .. } => 1,
        _ => array.ty.is_array.into(),
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(elements) => elements.iter().map(depth).max().unwrap_or(0),
        Value::Record(fields) => {
            1 + fields.iter().map(|field| depth(&field.value)).max().unwrap_or(0)
        }
        _ => 0,
    }
}
