//! Resolves references in `ORDER BY` to columns of the result.
//!
//! As of version 56, DataFusion cannot find a computed column by its position when rows are
//! grouped, nor by its expression after `SELECT DISTINCT`. In each case the other form works, so
//! the query is rewritten to that form before it is planned.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, OrderByKind, Query, Select, SelectItem, SetExpr, Statement, Value,
    VisitorMut,
};

use crate::walk::{visit_expressions, walk};

/// Rewrites the `ORDER BY` clauses of a statement and its subqueries. `aggregates` returns whether
/// a function is an aggregate.
pub(crate) fn name_columns(statement: &mut Statement, aggregates: &dyn Fn(&str) -> bool) {
    let _: ControlFlow<()> = walk(statement, &mut Columns { aggregates });
}

struct Columns<'a> {
    aggregates: &'a dyn Fn(&str) -> bool,
}

impl VisitorMut for Columns<'_> {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let (SetExpr::Select(select), Some(order)) = (&*query.body, &mut query.order_by)
            && let OrderByKind::Expressions(by) = &mut order.kind
            && let Some(columns) = columns_of(select)
        {
            let is_distinct = matches!(select.distinct, Some(Distinct::Distinct));
            for column in by {
                let other = match is_distinct {
                    true => position_of(&column.expr, &columns),
                    false => {
                        expression_at(&column.expr, &columns).filter(|_| self.is_grouped(select))
                    }
                };
                column.expr = other.unwrap_or_else(|| column.expr.clone());
            }
        }
        ControlFlow::Continue(())
    }
}

impl Columns<'_> {
    /// Whether rows are grouped, possibly into a single group.
    fn is_grouped(&self, select: &Select) -> bool {
        let is_by = match &select.group_by {
            GroupByExpr::All(_) => true,
            GroupByExpr::Expressions(by, modifiers) => !by.is_empty() || !modifiers.is_empty(),
        };
        let aggregates = |expr: &Expr| match expr {
            Expr::Function(call) if (self.aggregates)(&call.name.to_string().to_lowercase()) => {
                ControlFlow::Break(())
            }
            _ => ControlFlow::Continue(()),
        };
        is_by || visit_expressions(&select.projection, aggregates).is_break()
    }
}

/// The expression of each column, and whether it has an alias. Returns `None` if an item, such as a
/// wildcard, may expand to more columns.
fn columns_of(select: &Select) -> Option<Vec<(&Expr, bool)>> {
    fn column(item: &SelectItem) -> Option<(&Expr, bool)> {
        match item {
            SelectItem::UnnamedExpr(expr) => Some((expr, false)),
            SelectItem::ExprWithAlias { expr, .. } => Some((expr, true)),
            _ => None,
        }
    }
    select.projection.iter().map(column).collect()
}

fn position_of(wanted: &Expr, columns: &[(&Expr, bool)]) -> Option<Expr> {
    if matches!(wanted, Expr::Value(_) | Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
        return None;
    }
    let wanted = wanted.to_string();
    let at = columns.iter().position(|(expr, _)| expr.to_string() == wanted)?;
    Some(Expr::Value(Value::Number((at + 1).to_string(), false).into()))
}

fn expression_at(wanted: &Expr, columns: &[(&Expr, bool)]) -> Option<Expr> {
    let Expr::Value(value) = wanted else { return None };
    let Value::Number(position, _) = &value.value else { return None };
    let at = position.parse::<usize>().ok()?.checked_sub(1)?;
    let (expr, is_named) = columns.get(at)?;
    // A constant would be taken for a position again.
    let is_found = *is_named || matches!(expr, Expr::Value(_));
    (!is_found).then(|| (*expr).clone())
}

#[cfg(test)]
mod tests {
    use datafusion::sql::sqlparser::dialect::GenericDialect;
    use datafusion::sql::sqlparser::parser::Parser;

    use super::*;

    #[test]
    fn a_computed_column_is_named_as_datafusion_finds_it() {
        for (sql, expected) in [
            (
                "SELECT g, max(a) - min(a) FROM t GROUP BY g ORDER BY 2 DESC",
                "SELECT g, max(a) - min(a) FROM t GROUP BY g ORDER BY max(a) - min(a) DESC",
            ),
            (
                "SELECT g, max(a) - 1 AS d FROM t GROUP BY g ORDER BY 2, 3, d",
                "SELECT g, max(a) - 1 AS d FROM t GROUP BY g ORDER BY 2, 3, d",
            ),
            ("SELECT a + 1 FROM t ORDER BY 1", "SELECT a + 1 FROM t ORDER BY 1"),
            ("SELECT 1 + MAX(a) FROM t ORDER BY 1", "SELECT 1 + MAX(a) FROM t ORDER BY 1 + MAX(a)"),
            (
                "SELECT DISTINCT b, a * 2 FROM t ORDER BY a * 2, b",
                "SELECT DISTINCT b, a * 2 FROM t ORDER BY 2, b",
            ),
            (
                "SELECT * FROM (SELECT DISTINCT a * 2 AS x FROM t ORDER BY a * 2 LIMIT 1)",
                "SELECT * FROM (SELECT DISTINCT a * 2 AS x FROM t ORDER BY 1 LIMIT 1)",
            ),
            (
                "SELECT *, 1 FROM t GROUP BY a ORDER BY 2",
                "SELECT *, 1 FROM t GROUP BY a ORDER BY 2",
            ),
        ] {
            let parsed = Parser::parse_sql(&GenericDialect {}, sql);
            let mut statement = parsed.expect("parses").remove(0);
            name_columns(&mut statement, &|name| name == "max");
            assert_eq!(statement.to_string(), expected);
        }
    }
}
