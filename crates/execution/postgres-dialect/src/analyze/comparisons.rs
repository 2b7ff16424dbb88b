//! Comparisons of values and of rows: `between`, `in`, `any`, `is distinct from` and `is null`.

use breccia_postgres_values::{Error, Result, SqlState, Type, Value};

use super::analyzer::{Analyzer, Role, size};
use super::coercion::{Folding, common_type};
use super::containers::array_of;
use super::fail;
use super::overloads::Overload;
use crate::own::json::Purpose;
use crate::syntax::ast::{self, Kind, Node, Usage};
use crate::syntax::{syntax_error, too_complex};
use crate::tree::{Body, Column, ColumnId, Expr, ExprKind, Subquery, SubqueryKind};

/// The size up to which an operand is copied for each use, so that a scan can still recognize it.
const COPIED_NODES_MAX: usize = 16;

/// The operands that one comparison evaluates in advance, and the fields that `<` compares.
const OPERANDS_MAX: usize = 32;

/// Operands that are evaluated once, and then used several times.
#[derive(Default)]
pub(super) struct Shared(Vec<(ColumnId, Expr)>);

impl Shared {
    pub(super) fn around(self, body: Expr) -> Expr {
        self.0.into_iter().rfold(body, |body, (column, value)| Expr {
            ty: body.ty,
            modifier: body.modifier,
            kind: ExprKind::Let { column, value: Box::new(value), body: Box::new(body) },
        })
    }
}

impl<'a> Analyzer<'a> {
    /// Makes `expr` safe and cheap to copy.
    pub(super) fn share(&mut self, expr: &mut Expr, shared: &mut Shared) -> Result<()> {
        if size(expr) <= COPIED_NODES_MAX && !expr.is_volatile() && !expr.has_subquery() {
            return Ok(());
        }
        if shared.0.len() == OPERANDS_MAX {
            return Err(too_complex());
        }
        let column = self.define_like(expr, Role::Internal)?;
        shared.0.push((column.id, std::mem::replace(expr, column.into())));
        Ok(())
    }

    /// Analyzes one side of a comparison: the fields of a row if `by_field`, or else one value.
    fn side(&mut self, node: &'a Node, by_field: bool) -> Result<Vec<Expr>> {
        match &*node.kind {
            Kind::Row { fields, .. } if by_field => self.expanded(fields),
            _ => Ok(vec![self.expr(node)?]),
        }
    }

    fn share_all(&mut self, side: &mut [Expr], shared: &mut Shared) -> Result<()> {
        side.iter_mut().try_for_each(|expr| self.share(expr, shared))
    }

    /// For `between` and `in`, PostgreSQL evaluates a volatile operand in each comparison.
    fn share_stable(&mut self, side: &mut [Expr], shared: &mut Shared) -> Result<()> {
        side.iter_mut().filter(|it| !it.is_volatile()).try_for_each(|it| self.share(it, shared))
    }

    fn copies(&self, side: &[Expr]) -> Result<Vec<Expr>> {
        side.iter().map(|expr| self.copy(expr)).collect()
    }

    pub(super) fn infix(&mut self, name: &str, left: &'a Node, right: &'a Node) -> Result<Expr> {
        if is_row(left)
            && let Kind::Subquery(Usage::Scalar, query) = &*right.kind
        {
            return self.row_with_subquery(name, left, query);
        }
        let by_field = is_row(left) && is_row(right);
        let left = self.side(left, by_field)?;
        let right = self.side(right, by_field)?;
        let result = self.compare(name, left, right)?;
        if by_field { require_boolean(result) } else { Ok(result) }
    }

    fn compare(&mut self, name: &str, mut left: Vec<Expr>, mut right: Vec<Expr>) -> Result<Expr> {
        check_lengths(&left, &right)?;
        let mut tests = Vec::new();
        if left.len() == 1 || matches!(name, "=" | "<>") {
            for (left, right) in left.into_iter().zip(right) {
                tests.push(self.apply(name, vec![left, right])?);
            }
            return Ok(combine(name == "=", tests));
        }
        if !matches!(name, "<" | "<=" | ">" | ">=") || left.len() > OPERANDS_MAX {
            return Err(Error::unsupported(format_args!(
                "{name} between rows of {} fields",
                left.len()
            )));
        }
        let mut shared = Shared::default();
        self.share_all(&mut left, &mut shared)?;
        self.share_all(&mut right, &mut shared)?;
        let mut ties = Vec::new();
        let last = left.len() - 1;
        for (index, pair) in left.into_iter().zip(right).map(<[Expr; 2]>::from).enumerate() {
            let name = if index == last { name } else { name.trim_end_matches('=') };
            let mut test = self.copies(&ties)?;
            test.push(self.apply(name, self.copies(&pair)?)?);
            tests.push(combine(true, test));
            ties.push(self.apply("=", self.copies(&pair)?)?);
        }
        Ok(shared.around(combine(false, tests)))
    }

    pub(super) fn between(
        &mut self,
        operand: &'a Node,
        bounds: &'a [Node; 2],
        is_symmetric: bool,
    ) -> Result<Expr> {
        let by_field = are_rows(operand, bounds)?;
        let mut shared = Shared::default();
        let mut operand = self.side(operand, by_field)?;
        self.share_stable(&mut operand, &mut shared)?;
        let mut forward = Vec::new();
        let mut backward = Vec::new();
        for (node, [name, opposite]) in bounds.iter().zip([[">=", "<="], ["<=", ">="]]) {
            let mut bound = self.side(node, by_field)?;
            if is_symmetric {
                self.share_stable(&mut bound, &mut shared)?;
                backward.push(self.compare(
                    opposite,
                    self.copies(&operand)?,
                    self.copies(&bound)?,
                )?);
            }
            forward.push(self.compare(name, self.copies(&operand)?, bound)?);
        }
        let mut tests = vec![combine(true, forward)];
        tests.extend(is_symmetric.then(|| combine(true, backward)));
        Ok(shared.around(combine(false, tests)))
    }

    pub(super) fn in_list(
        &mut self,
        left: &'a Node,
        nodes: &'a [Node],
        is_negated: bool,
    ) -> Result<Expr> {
        let by_field = are_rows(left, nodes)?;
        let left = self.side(left, by_field)?;
        let name = if is_negated { "<>" } else { "=" };
        if let [left] = left.as_slice()
            && let Some(array) = self.lift_list(left.ty, nodes)
        {
            return self.against_array(name, is_negated, self.copy(left)?, array);
        }
        let mut items = Vec::new();
        for node in nodes {
            items.push(self.side(node, by_field)?);
        }
        self.membership(name, left, items, is_negated)
    }

    /// The items that read no column form one array if they have a common type. Each other item
    /// gets its own operator.
    fn membership(
        &mut self,
        name: &str,
        mut left: Vec<Expr>,
        items: Vec<Vec<Expr>>,
        is_negated: bool,
    ) -> Result<Expr> {
        let is_fixed = |item: &Vec<Expr>| {
            let is_column = |part: &Expr| self.has_role(part, Role::Source);
            matches!((left.as_slice(), item.as_slice()), ([left], [only])
                if !only.contains(&is_column) && !self.is_list_parameter(left, only))
        };
        let fixed = items.iter().filter(|item| is_fixed(item)).flatten();
        let types: Vec<Type> = left.iter().chain(fixed).map(|expr| expr.ty).collect();
        let common = common_type(&types, "IN").ok().filter(|ty| {
            types.len() > left.len() + 1 && *ty != Type::RECORD && array_of(*ty).is_ok()
        });
        let (fixed, others): (Vec<_>, Vec<_>) =
            items.into_iter().partition(|item| common.is_some() && is_fixed(item));
        let mut shared = Shared::default();
        if others.len() + usize::from(common.is_some()) > 1 {
            self.share_stable(&mut left, &mut shared)?;
        }
        let mut tests = Vec::new();
        if let (Some(ty), [left]) = (common, left.as_slice()) {
            let mut elements: Vec<Expr> = fixed.into_iter().flatten().collect();
            elements.iter_mut().try_for_each(|element| self.coerce(element, ty))?;
            let array = self.build_array(elements, ty)?;
            tests.push(self.against_array(name, is_negated, self.copy(left)?, array)?);
        }
        for item in others {
            tests.push(match (left.as_slice(), item.as_slice()) {
                ([left], [list]) if self.is_list_parameter(left, list) => {
                    self.against_array(name, is_negated, self.copy(left)?, self.copy(list)?)
                }
                _ => self.compare(name, self.copies(&left)?, item),
            }?);
        }
        Ok(shared.around(combine(is_negated, tests)))
    }

    pub(super) fn quantified(
        &mut self,
        name: &str,
        is_all: bool,
        left: &'a Node,
        right: &'a Node,
    ) -> Result<Expr> {
        let Kind::Subquery(Usage::Scalar, query) = &*right.kind else {
            let left = self.expr(left)?;
            let array = self.expr(right)?;
            return self.against_array(name, is_all, left, array);
        };
        let query = self.query(query)?;
        let columns = self.define_outputs(&query.outputs, &[], Role::Internal)?;
        let test = self.against_columns(name, left, &columns)?;
        let kind = SubqueryKind::Quantified { is_all, columns, test };
        Ok(boolean(ExprKind::Subquery(Box::new(Subquery { kind, query: *query }))))
    }

    fn against_columns(&mut self, name: &str, left: &'a Node, columns: &[Column]) -> Result<Expr> {
        let left = self.side(left, true)?;
        // The test runs for each row of the subquery.
        if left.iter().any(Expr::is_volatile) {
            return Err(Error::unsupported(
                "comparing a volatile value with the rows of a subquery",
            ));
        }
        require_boolean(self.compare(
            name,
            left,
            columns.iter().copied().map(Expr::from).collect(),
        )?)
    }

    /// Turns `(a, b) = (select …)` into a scalar subquery that returns the comparison.
    fn row_with_subquery(
        &mut self,
        name: &str,
        left: &'a Node,
        query: &'a ast::Query,
    ) -> Result<Expr> {
        let mut query = self.query(query)?;
        let columns = self.enclose(&mut query)?;
        let test = self.against_columns(name, left, &columns)?;
        query.outputs = vec![self.output("?column?", &test)];
        if let Body::Select(select) = &mut query.body {
            select.targets = vec![test];
        }
        Ok(boolean(ExprKind::Subquery(Box::new(Subquery {
            kind: SubqueryKind::Scalar,
            query: *query,
        }))))
    }

    fn against_array(
        &mut self,
        name: &str,
        is_all: bool,
        mut left: Expr,
        mut array: Expr,
    ) -> Result<Expr> {
        let is_search = name == if is_all { "<>" } else { "=" };
        let purpose = if is_search { Purpose::Search } else { Purpose::Read };
        let is_array = array.ty.element().is_some() || array.ty == Type::UNKNOWN;
        let not_array = || {
            Error::new(SqlState::WRONG_OBJECT_TYPE, "ANY and ALL require an array or a subquery")
        };
        self.read_as_lists(vec![&mut array, &mut left], 1, purpose)?;
        let element = array.ty.element().or(is_array.then_some(array.ty)).ok_or_else(not_array)?;
        self.check_collation(name)?;
        let overload = Overload::choose(name, &[left.ty, element])
            .map_err(|error| if is_array { error } else { not_array() })?;
        let (Some(first), Some(second), Type::BOOL) =
            (overload.argument(0)?, overload.argument(1)?, overload.result()?)
        else {
            return fail(
                SqlState::WRONG_OBJECT_TYPE,
                "ANY and ALL require an operator that returns a boolean",
            );
        };
        self.coerce(&mut left, first)?;
        if (element, second) == (Type::VARCHAR, Type::TEXT) && self.is_constant(&array) {
            if let ExprKind::Parameter(index) = array.kind {
                array = self.convert_lifted(index, array.ty, second.array(), Folding::Relabel)?;
            }
            array.ty = second.array();
        } else if element != second {
            self.coerce(&mut array, array_of(second)?)?;
        }
        Ok(boolean(ExprKind::Quantified {
            operator: overload.routine,
            is_all,
            left: Box::new(left),
            array: Box::new(array),
        }))
    }

    pub(super) fn distinct_test(&mut self, left: &'a Node, right: &'a Node) -> Result<Expr> {
        for [literal, other] in [[right, left], [left, right]] {
            if *literal.kind == Kind::Null {
                return Ok(is_null(self.expr(other)?, true));
            }
        }
        let by_field = is_row(left) && is_row(right);
        let left = self.side(left, by_field)?;
        let right = self.side(right, by_field)?;
        check_lengths(&left, &right)?;
        let mut tests = Vec::new();
        for mut pair in left.into_iter().zip(right).map(<[Expr; 2]>::from) {
            let operator = self.resolve("=", &mut pair)?.routine;
            let [left, right] = pair.map(Box::new);
            tests.push(boolean(ExprKind::IsDistinct { operator, left, right }));
        }
        Ok(combine(false, tests))
    }

    /// A row is null if all its fields are, and not null if none is.
    pub(super) fn null_test(&mut self, operand: &'a Node, is_negated: bool) -> Result<Expr> {
        let operand = self.expr(operand)?;
        if operand.ty != Type::RECORD || operand.kind == ExprKind::Constant(Value::Null) {
            return Ok(is_null(operand, is_negated));
        }
        let mut shared = Shared::default();
        let fields = self.split_record(operand, Some(&mut shared))?;
        Ok(shared.around(combine(
            true,
            fields.into_iter().map(|field| is_null(field.expr, is_negated)).collect(),
        )))
    }
}

fn is_row(node: &Node) -> bool {
    matches!(*node.kind, Kind::Row { .. })
}

/// Rows that are written out compare by field, and treat nulls differently from records.
fn are_rows(left: &Node, others: &[Node]) -> Result<bool> {
    let by_field = is_row(left) && others.iter().any(is_row);
    if by_field && !others.iter().all(is_row) {
        return Err(Error::unsupported("a list of both rows and other values"));
    }
    Ok(by_field)
}

fn check_lengths(left: &[Expr], right: &[Expr]) -> Result<()> {
    if left.len() != right.len() {
        return Err(syntax_error(format!(
            "the sides of a comparison have {} and {} columns",
            left.len(),
            right.len()
        )));
    }
    if left.is_empty() { Err(Error::unsupported("comparing rows without fields")) } else { Ok(()) }
}

fn require_boolean(test: Expr) -> Result<Expr> {
    if test.ty == Type::BOOL {
        Ok(test)
    } else {
        fail(SqlState::DATATYPE_MISMATCH, "a comparison of rows must return a boolean")
    }
}

fn is_null(operand: Expr, is_negated: bool) -> Expr {
    let test = boolean(ExprKind::IsNull(Box::new(operand)));
    if is_negated { boolean(ExprKind::Not(Box::new(test))) } else { test }
}

/// Returns the `and` of the tests if `is_all`, and otherwise their `or`.
pub(super) fn combine(is_all: bool, mut tests: Vec<Expr>) -> Expr {
    if tests.len() < 2 {
        return tests.pop().unwrap_or(Expr::constant(is_all.into(), Type::BOOL));
    }
    boolean(if is_all { ExprKind::And(tests) } else { ExprKind::Or(tests) })
}

pub(super) fn boolean(kind: ExprKind) -> Expr {
    Expr::new(kind, Type::BOOL)
}
