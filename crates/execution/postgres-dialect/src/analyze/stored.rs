//! The expressions and types in the definition of a table.

use breccia_postgres_values::cast::coercion;
use breccia_postgres_values::{Coercion, Error, Result, SqlState, Type, Value};
use breccia_schema::Column;

use super::analyzer::{Analyzer, Clause, Role};
use super::fail;
use super::namespace::{Named, Range};
use crate::Scope;
use crate::syntax::ast::{Node, TypeName};
use crate::tree::{Expr, ExprKind};

/// The row that an expression can read. A column's `ColumnId` is its position.
#[derive(Clone, Copy)]
pub(crate) struct RowScope<'a> {
    pub scope: Scope<'a>,
    pub table: &'a str,
    pub columns: &'a [Column],
}

impl<'a> RowScope<'a> {
    pub(crate) fn check(self, node: &'a Node) -> Result<Expr> {
        let mut analyzer = self.analyzer()?;
        let expr = standalone(&mut analyzer, node, "check constraints")?;
        node.position.locate(analyzer.assign(expr, Type::BOOL, "CHECK"))
    }

    /// Analyzes an expression of any type.
    pub(crate) fn value(self, node: &'a Node) -> Result<Expr> {
        standalone(&mut self.analyzer()?, node, "column expressions")
    }

    fn analyzer(self) -> Result<Analyzer<'a>> {
        let mut analyzer = Analyzer::new(self.scope, Vec::new());
        let mut range = Range { name: Some(self.table.to_owned()), ..Range::default() };
        for column in self.columns {
            let defined = analyzer.define(column.ty, column.modifier, Role::Source)?;
            range.columns.push(Named::new(&column.name, defined.into()));
        }
        analyzer.level.ranges.push(range);
        Ok(analyzer)
    }
}

/// Analyzes a default. The result can be assigned to the column, but may have another type.
pub(crate) fn default(node: &Node, column: &Column, scope: &Scope<'_>) -> Result<Expr> {
    let mut analyzer = Analyzer::new(*scope, Vec::new());
    let expr = match standalone(&mut analyzer, node, "DEFAULT expressions") {
        Err(error) if error.state() == SqlState::UNDEFINED_COLUMN => {
            return Err(Error::unsupported("a column in a default").at(node.position.0));
        }
        expr => expr?,
    };
    if expr.ty == Type::UNKNOWN {
        return analyzer.convert_for(expr, column.ty, column.modifier, Coercion::Assignment);
    }
    if !is_assignable(expr.ty, column.ty) {
        let Column { name, ty, .. } = column;
        let message =
            format!("column \"{name}\" has type {ty}, but its default has type {}", expr.ty);
        return fail(SqlState::DATATYPE_MISMATCH, message);
    }
    Ok(expr)
}

pub(crate) fn is_assignable(from: Type, to: Type) -> bool {
    coercion(from, to).is_some_and(|least| least <= Coercion::Assignment)
}

/// Gives a column the type, the modifier and the domain that `name` denotes.
pub(crate) fn set_type(column: &mut Column, name: &TypeName, scope: &Scope<'_>) -> Result<()> {
    let named = Analyzer::new(*scope, Vec::new()).named_type(name)?;
    column.ty = named.ty;
    column.modifier = named.modifier;
    column.domain = named.domain;
    Ok(())
}

fn standalone<'a>(
    analyzer: &mut Analyzer<'a>,
    node: &'a Node,
    place: &'static str,
) -> Result<Expr> {
    let mut expr = analyzer.expr_in(Clause::Scalar(place), node)?;
    if !analyzer.parameters.is_empty() {
        return fail(SqlState::UNDEFINED_PARAMETER, format!("{place} cannot have parameters"));
    }
    if expr.has_subquery() {
        return Err(Error::unsupported(format_args!("a subquery in {place}")).at(node.position.0));
    }
    qualify_relations(&mut expr, &analyzer.scope);
    Ok(expr)
}

/// Gives each `regclass` constant a text that has the same meaning under any search path.
fn qualify_relations(expr: &mut Expr, scope: &Scope<'_>) {
    if let (ExprKind::Constant(Value::Object(object)), Type::REGCLASS) = (&expr.kind, expr.ty)
        && let Some(relation) = scope.relation_with_oid(object.oid)
    {
        expr.kind = ExprKind::Constant(Value::object(object.oid, relation.qualified_name()));
    }
    expr.children_mut().into_iter().for_each(|child| qualify_relations(child, scope));
}
