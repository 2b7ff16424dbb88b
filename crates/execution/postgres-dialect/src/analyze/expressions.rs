//! The dispatch over all expressions, with conditions, conditional values and subqueries.

use breccia_postgres_values::{Error, Result, SqlState, Type, Value};

use super::analyzer::{Analyzer, Role};
use super::coercion::{check_ordered, null};
use super::comparisons::{Shared, boolean};
use super::containers::array_of;
use super::fail;
use crate::syntax::ast::{self, Branch, Kind, Node, Usage};
use crate::syntax::syntax_error;
use crate::tree::{Expr, ExprKind, Subquery, SubqueryKind, When};

impl<'a> Analyzer<'a> {
    pub(super) fn expr(&mut self, node: &'a Node) -> Result<Expr> {
        self.reach(node.position)?;
        if let Some(parameter) = self.lift(node) {
            return Ok(parameter);
        }
        self.nesting += 1;
        let expr = match &*node.kind {
            Kind::Null => Ok(null()),
            Kind::Bool(truth) => Ok(Expr::constant((*truth).into(), Type::BOOL)),
            Kind::Number(digits) => self.number(digits),
            Kind::String(text) => {
                self.spend(text.len())?;
                self.literals.insert(text, node.position);
                Ok(Expr::constant(text.as_str().into(), Type::UNKNOWN))
            }
            Kind::Parameter(index) => Ok(self.parameter(*index)),
            Kind::Name(name) => self.column(name, node.position),
            Kind::Star(table) => self.whole_row(table, false),
            Kind::Field(record, name) => self.field(record, name),
            Kind::Fields(_) | Kind::ChangedStar(_) => {
                Err(Error::unsupported("expanding a row in this place"))
            }
            Kind::Subscript(array, index) => self.subscript(array, index),
            Kind::Slice { array, lower, upper } => {
                self.slice(array, lower.as_ref(), upper.as_ref())
            }
            Kind::Cast(operand, ty) => self.cast(operand, ty),
            Kind::TryCast(operand, ty) => self.try_cast(operand, ty),
            Kind::Collate(operand, name) => self.collate(operand, name),
            Kind::Prefix(name, operand) => {
                self.expr(operand).and_then(|operand| self.apply(name, vec![operand]))
            }
            Kind::Infix(name, left, right) => self.infix(name, left, right),
            Kind::And(operands) => {
                self.conditions(operands, "AND").map(|list| boolean(ExprKind::And(list)))
            }
            Kind::Or(operands) => {
                self.conditions(operands, "OR").map(|list| boolean(ExprKind::Or(list)))
            }
            Kind::Not(operand) => self
                .condition(operand, "NOT")
                .map(|operand| boolean(ExprKind::Not(Box::new(operand)))),
            Kind::IsNull { operand, is_negated } => self.null_test(operand, *is_negated),
            Kind::IsTruth(operand, truth) => self.truth_test(operand, *truth),
            Kind::IsDistinct(left, right) => self.distinct_test(left, right),
            Kind::Between { operand, bounds, is_symmetric } => {
                self.between(operand, bounds, *is_symmetric)
            }
            Kind::InList { left, items, is_negated } => self.in_list(left, items, *is_negated),
            Kind::Quantified { operator, is_all, left, right } => {
                self.quantified(operator, *is_all, left, right)
            }
            Kind::Case { operand, branches, otherwise } => {
                self.case(operand.as_ref(), branches, otherwise.as_ref())
            }
            Kind::Array(items) => self.array(items, None),
            Kind::Row { fields, .. } => self.row(fields),
            Kind::Subquery(usage, query) => self.subquery(*usage, query, node.position),
            Kind::Call(call) => self.call(call),
            Kind::Special(name, arguments) => {
                self.exprs(arguments).and_then(|arguments| self.special(name, arguments))
            }
        };
        self.nesting -= 1;
        node.position.locate(expr)
    }

    pub(super) fn exprs(&mut self, nodes: &'a [Node]) -> Result<Vec<Expr>> {
        let mut exprs = Vec::with_capacity(nodes.len());
        for node in nodes {
            exprs.push(self.expr(node)?);
        }
        Ok(exprs)
    }

    fn condition(&mut self, node: &'a Node, place: &str) -> Result<Expr> {
        let expr = self.expr(node)?;
        node.position.locate(self.assign(expr, Type::BOOL, place))
    }

    fn conditions(&mut self, nodes: &'a [Node], place: &str) -> Result<Vec<Expr>> {
        let mut exprs = Vec::with_capacity(nodes.len());
        for node in nodes {
            exprs.push(self.condition(node, place)?);
        }
        Ok(exprs)
    }

    fn truth_test(&mut self, operand: &'a Node, truth: Option<bool>) -> Result<Expr> {
        let operand = Box::new(self.condition(operand, "IS")?);
        Ok(boolean(match truth {
            Some(truth) => ExprKind::IsTruth { operand, truth },
            None => ExprKind::IsNull(operand),
        }))
    }

    /// Accepts the collations that sort by bytes, as the default does.
    fn collate(&mut self, operand: &'a Node, name: &str) -> Result<Expr> {
        let expr = self.expr(operand)?;
        if !matches!(Type::of(expr.ty.scalar).category(), 'S' | 'X') {
            return fail(SqlState::DATATYPE_MISMATCH, format!("type {} has no collation", expr.ty));
        }
        match name {
            "default" | "pg_c_utf8" => {}
            "C" | "POSIX" | "ucs_basic" => self.has_ascii_collation = true,
            "unicode" | "pg_unicode_fast" => {
                return Err(Error::unsupported(format_args!("the collation {name}")));
            }
            _ => {
                return fail(
                    SqlState::UNDEFINED_OBJECT,
                    format!("collation \"{name}\" does not exist"),
                );
            }
        }
        Ok(expr)
    }

    fn case(
        &mut self,
        operand: Option<&'a Node>,
        nodes: &'a [Branch],
        otherwise: Option<&'a Node>,
    ) -> Result<Expr> {
        let mut shared = Shared::default();
        let mut subject = None;
        if let Some(operand) = operand {
            let subject = subject.insert(self.expr(operand)?);
            self.settle(subject)?;
            self.share(subject, &mut shared)?;
        }
        let mut branches = Vec::new();
        for node in nodes {
            let condition = match &subject {
                Some(subject) => self
                    .expr(&node.condition)
                    .and_then(|value| self.apply("=", vec![self.copy(subject)?, value])),
                None => self.condition(&node.condition, "CASE/WHEN"),
            }?;
            branches.push(When { condition, result: self.expr(&node.result)? });
        }
        let mut otherwise = Box::new(otherwise.map_or(Ok(null()), |node| self.expr(node))?);
        // The default comes first when the common type is chosen.
        let results = [&mut *otherwise]
            .into_iter()
            .chain(branches.iter_mut().map(|branch| &mut branch.result));
        let common = self.unify(results.collect(), "CASE")?;
        let case = shared.around(Expr { kind: ExprKind::Case { branches, otherwise }, ..common });
        self.forbid(&case, Role::Set, "CASE")?;
        Ok(case)
    }

    /// `nullif` of a date and a timestamp keeps the first type, although `=` casts its operands.
    fn null_if_same_time(&mut self, mut pair: [Expr; 2]) -> Result<Expr> {
        let mut shared = Shared::default();
        self.share(&mut pair[0], &mut shared)?;
        let otherwise = Box::new(pair[0].clone());
        let Expr { ty, modifier, .. } = *otherwise;
        let routine = self.resolve("=", &mut pair)?.routine;
        let condition = Expr::new(ExprKind::Call { routine, arguments: pair.into() }, Type::BOOL);
        let branches = vec![When { condition, result: Expr::constant(Value::Null, ty) }];
        let kind = ExprKind::Case { branches, otherwise };
        Ok(shared.around(Expr { kind, ty, modifier }))
    }

    fn special(&mut self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        if name == "grouping" {
            return self.grouping_call(arguments);
        }
        if name == "nullif" {
            let mut pair = <[Expr; 2]>::try_from(arguments)
                .map_err(|_| syntax_error("NULLIF takes two arguments"))?;
            if pair[0].ty != pair[1].ty && pair.iter().all(|operand| operand.ty.category() == 'D') {
                return self.null_if_same_time(pair);
            }
            let operator = self.resolve("=", &mut pair)?.routine;
            let [left, right] = pair.map(Box::new);
            return Ok(Expr {
                ty: left.ty,
                modifier: left.modifier,
                kind: ExprKind::NullIf { operator, left, right },
            });
        }
        let mut expr = self.unify(arguments.iter_mut().collect(), &name.to_ascii_uppercase())?;
        if name == "coalesce" {
            expr.kind = ExprKind::Coalesce(arguments);
            self.forbid(&expr, Role::Set, "COALESCE")?;
        } else {
            check_ordered(expr.ty)?;
            expr.kind = ExprKind::Extreme { is_greatest: name == "greatest", arguments };
        }
        Ok(expr)
    }

    fn subquery(
        &mut self,
        usage: Usage,
        syntax: &'a ast::Query,
        position: ast::Position,
    ) -> Result<Expr> {
        let mut query = self.query(syntax)?;
        let only = match query.outputs.as_slice() {
            _ if usage == Usage::Exists => {
                if query.locking.is_some() {
                    query.limit.get_or_insert(Expr::constant(Value::Int(1), Type::INT8));
                }
                return Ok(boolean(ExprKind::Subquery(Box::new(Subquery {
                    kind: SubqueryKind::Exists,
                    query: *query,
                }))));
            }
            [only] => only,
            _ => return Err(syntax_error("subquery must return only one column")),
        };
        self.subquery_names.insert(position.0, only.name.clone());
        let ty = if usage == Usage::Array { array_of(only.ty)? } else { only.ty };
        let kind = if usage == Usage::Array { SubqueryKind::Array } else { SubqueryKind::Scalar };
        Ok(Expr {
            ty,
            modifier: only.modifier,
            kind: ExprKind::Subquery(Box::new(Subquery { kind, query: *query })),
        })
    }
}
