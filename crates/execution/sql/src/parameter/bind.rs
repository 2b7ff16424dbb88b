//! Replaces the placeholders of a parsed statement with literals.
//!
//! A value never passes through the parser, so it cannot change the structure of its query. The
//! planner sees ordinary literals, so they follow the same rules for types and restrict keys too.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use breccia_types::ColumnType;
use datafusion::common::{Result, plan_datafusion_err, plan_err};
use datafusion::error::DataFusionError;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, GroupByExpr, Ident,
    LimitClause, OrderByExpr, Query, Select, SelectItem, TimezoneInfo, UnaryOperator, Value,
    ValueWithSpan, VisitMut, VisitorMut,
};
use datafusion::sql::sqlparser::tokenizer::Location;

use super::{Kind, Parameter, is_number};
use crate::limits::{PLAN_BYTES, QUERY_BYTES_MAX};
use crate::memory::scratch;
use crate::walk::walk;

/// Binds the parameters of a statement. In an `explain`, it only numbers each `?`: the explained
/// query is printed and parsed again, which can reorder its clauses.
pub(crate) fn bind(statement: &mut Statement, parameters: &[Parameter]) -> Result<()> {
    let statement = match statement {
        Statement::Statement(inner) => inner.as_mut(),
        Statement::Explain(explain) => {
            return match explain.statement.as_mut() {
                Statement::Statement(inner) => number_placeholders(inner).map(drop),
                _ => Ok(()),
            };
        }
        _ => return check_count(&[], parameters.len()),
    };
    let uses = number_placeholders(statement)?;
    check_count(&uses, parameters.len())?;
    if uses.is_empty() {
        return Ok(());
    }
    let sizes: Vec<usize> = parameters.iter().map(Parameter::bytes).collect();
    let bytes: usize = uses.iter().filter_map(|index| sizes.get(*index)).sum();
    if bytes > QUERY_BYTES_MAX {
        return plan_err!(
            "the parameters have {bytes} bytes, counting each use; at most {QUERY_BYTES_MAX} are \
             allowed"
        );
    }
    if let Some(charge) = scratch::charge(PLAN_BYTES.1 * bytes)? {
        scratch::keep(charge);
    }
    walk(statement, &mut Binder { parameters }).break_value().map_or(Ok(()), Err)
}

/// Renames each `?` to `$1`, `$2` and so on. Returns the index of the parameter for each placeholder.
fn number_placeholders(statement: &mut ast::Statement) -> Result<Vec<usize>> {
    let (mut anonymous, mut named) = (Vec::new(), Vec::new());
    for_each_placeholder(statement, |name, at| match name.as_str() {
        "?" => anonymous.push(at),
        _ => named.push(name.clone()),
    });
    if anonymous.is_empty() {
        let invalid = |name| plan_datafusion_err!("{name} is not a placeholder; use $1, $2 or ?");
        return named.iter().map(|name| index_of(name).ok_or_else(|| invalid(name))).collect();
    }
    if let Some(name) = named.first() {
        return plan_err!("a query cannot have both ? and {name}; use one kind of placeholder");
    }
    // The order of the visit is not that of the text.
    anonymous.sort_unstable();
    for_each_placeholder(statement, |name, at| {
        *name = format!("${}", anonymous.partition_point(|other| *other <= at));
    });
    Ok((0..anonymous.len()).collect())
}

fn for_each_placeholder(node: &mut impl VisitMut, action: impl FnMut(&mut String, Location)) {
    struct Placeholders<F>(F);
    impl<F: FnMut(&mut String, Location)> VisitorMut for Placeholders<F> {
        type Break = ();

        fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
            if let Value::Placeholder(name) = &mut value.value {
                (self.0)(name, value.span.start);
            }
            ControlFlow::Continue(())
        }
    }
    let _ = walk(node, &mut Placeholders(action));
}

fn index_of(placeholder: &str) -> Option<usize> {
    placeholder.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn check_count(uses: &[usize], given: usize) -> Result<()> {
    let used: BTreeSet<usize> = uses.iter().copied().collect();
    let needed = used.last().map_or(0, |last| last + 1);
    if needed != given {
        let noun = if needed == 1 { "parameter" } else { "parameters" };
        let advice = match needed > given {
            true => "pass a value for each placeholder",
            false => "write placeholders as $1 or ?, without quotes",
        };
        return plan_err!("the query takes {needed} {noun}, but got {given}; {advice}");
    }
    match (0..given).find(|index| !used.contains(index)) {
        Some(index) => {
            plan_err!("the query does not use ${}; number the placeholders without gaps", index + 1)
        }
        None => Ok(()),
    }
}

struct Binder<'a> {
    parameters: &'a [Parameter],
}

type Flow = ControlFlow<DataFusionError>;

impl VisitorMut for Binder<'_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        let (limit, offset) = match &mut query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => {
                (limit.as_mut(), offset.as_mut().map(|offset| &mut offset.value))
            }
            Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(limit), Some(offset)),
            None => (None, None),
        };
        let fetch = query.fetch.as_mut().and_then(|fetch| fetch.quantity.as_mut());
        [limit, offset, fetch].into_iter().flatten().for_each(|count| self.bind_number(count));
        Flow::Continue(())
    }

    /// Names the columns after their placeholders, so that the names do not depend on the values.
    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        for item in &mut select.projection {
            let SelectItem::UnnamedExpr(expr) = item else { continue };
            let mut has_placeholder = false;
            for_each_placeholder(expr, |_, _| has_placeholder = true);
            if has_placeholder {
                let alias = Ident::with_quote('"', expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
        match &select.group_by {
            GroupByExpr::Expressions(keys, _) => {
                keys.iter().try_for_each(|key| self.reject_as_column(key, "GROUP BY"))
            }
            GroupByExpr::All(_) => Flow::Continue(()),
        }
    }

    fn pre_visit_order_by_expr(&mut self, key: &mut OrderByExpr) -> Flow {
        self.reject_as_column(&key.expr, "ORDER BY")
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
        match expr {
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
                self.bind_number(left);
                self.bind_number(right);
            }
            Expr::UnaryOp { op: UnaryOperator::Minus | UnaryOperator::Plus, expr } => {
                self.bind_number(expr);
            }
            Expr::InList { list, negated, .. } => {
                let expand = |item: Expr| match self.value_of(&item) {
                    Some(Kind::List(items)) => literals(items),
                    _ => vec![item],
                };
                *list = std::mem::take(list).into_iter().flat_map(expand).collect();
                if list.is_empty() {
                    *expr = Expr::value(Value::Boolean(*negated));
                }
            }
            _ => {
                if let Some(value) = self.value_of(expr) {
                    *expr = literal(value);
                }
            }
        }
        Flow::Continue(())
    }

    /// Rejects a placeholder that is not an expression, as in `date $1`.
    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> Flow {
        match &value.value {
            Value::Placeholder(name) => Flow::Break(plan_datafusion_err!(
                "{name} is not allowed here; to give it a type, write cast({name} as TYPE)"
            )),
            _ => Flow::Continue(()),
        }
    }
}

impl Binder<'_> {
    fn value_of(&self, expr: &Expr) -> Option<&Kind> {
        match expr {
            Expr::Nested(inner) => self.value_of(inner),
            Expr::Value(ValueWithSpan { value: Value::Placeholder(name), .. }) => {
                Some(&self.parameters.get(index_of(name)?)?.0)
            }
            _ => None,
        }
    }

    /// Binds untyped text as a number, if it spells one.
    fn bind_number(&self, expr: &mut Expr) {
        if let Some(Kind::Untyped(text)) = self.value_of(expr)
            && is_number(text)
        {
            *expr = number(text);
        }
    }

    /// An integer would select a column by its position, and a column's name would have no effect.
    fn reject_as_column(&self, key: &Expr, clause: &str) -> Flow {
        match self.value_of(key) {
            Some(_) => Flow::Break(plan_datafusion_err!(
                "{key} is a value, and cannot choose a column for {clause}; name the column in the \
                 query"
            )),
            None => Flow::Continue(()),
        }
    }
}

fn literals(items: &[Parameter]) -> Vec<Expr> {
    items.iter().map(|item| literal(&item.0)).collect()
}

fn literal(value: &Kind) -> Expr {
    match value {
        Kind::Null => Expr::value(Value::Null),
        Kind::Boolean(value) => Expr::value(Value::Boolean(*value)),
        Kind::Number(text) => number(text),
        Kind::Untyped(text) | Kind::Text(text) => Expr::value(quoted(text)),
        Kind::Cast(text, column_type) => Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(Expr::value(text.as_deref().map_or(Value::Null, quoted))),
            data_type: sql_type(*column_type),
            format: None,
        },
        Kind::List(items) => Expr::Array(ast::Array { elem: literals(items), named: false }),
    }
}

fn number(text: &str) -> Expr {
    let Some(digits) = text.strip_prefix('-') else {
        return Expr::value(Value::Number(text.to_owned(), false));
    };
    let negative = Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(number(digits)) };
    Expr::Nested(Box::new(negative))
}

/// Later rewrites may print an expression, and only an escaped string always prints its quotes
/// correctly.
fn quoted(text: &str) -> Value {
    match text.contains('\'') {
        true => Value::EscapedStringLiteral(text.to_owned()),
        false => Value::SingleQuotedString(text.to_owned()),
    }
}

fn sql_type(column_type: ColumnType) -> DataType {
    match column_type {
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::Integer => DataType::BigInt(None),
        ColumnType::Float => DataType::DoublePrecision,
        ColumnType::Timestamp => DataType::Timestamp(None, TimezoneInfo::None),
        ColumnType::Text | ColumnType::Json => DataType::Text,
        ColumnType::Date => DataType::Date,
        ColumnType::Decimal(decimal) => DataType::Decimal(ExactNumberInfo::PrecisionAndScale(
            decimal.precision().into(),
            decimal.scale().into(),
        )),
    }
}
