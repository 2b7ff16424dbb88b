//! A `select`: its list, the names of its columns, `order by` and `distinct`.

use breccia_postgres_values::{Result, SqlState};

use super::analyzer::{Analyzer, Clause, check_width};
use super::containers::require_ordinary_bounds;
use super::fail;
use super::namespace::columns_of;
use super::queries::{add_order, plain};
use crate::syntax::ast::{self, Item, Kind, Node, Sort, Usage};
use crate::syntax::syntax_error;
use crate::tree::{Body, Distinct, Expr, OrderKey, Query, Select};

/// A value of the select list, or a further key for sorting or grouping, which has no name.
pub(super) struct Target<'a> {
    pub name: Option<String>,
    /// The syntax, by which subqueries are matched: two copies of one define different columns.
    node: Option<&'a Node>,
    pub expr: Expr,
    /// Whether `group by` names the target.
    pub is_grouped: bool,
}

impl<'a> Analyzer<'a> {
    /// Analyzes the clauses in PostgreSQL's order, on which the types of parameters depend.
    pub(super) fn select(
        &mut self,
        syntax: &'a ast::Select,
        sorts: &'a [Sort],
    ) -> Result<Box<Query>> {
        let mut select = Box::<Select>::default();
        select.from = self.sources(&syntax.from)?;
        self.define_windows(&syntax.windows)?;
        self.level.clause = Clause::Select;
        let mut targets = self.targets(&syntax.items)?;
        select.filter = self.condition_in(Clause::Scalar("WHERE"), syntax.filter.as_ref())?;
        let having = self.late_condition(Clause::Having, syntax.having.as_ref(), &mut targets)?;
        let qualify =
            self.late_condition(Clause::Qualify, syntax.qualify.as_ref(), &mut targets)?;
        let mut order_by = Vec::new();
        for sort in sorts {
            add_order(&mut order_by, self.key(&sort.node, &mut targets, "ORDER BY")?, sort);
        }
        select.distinct = match syntax.distinct.as_deref() {
            None => Distinct::No,
            Some([]) => self.distinct_rows(&mut targets)?,
            Some(keys) => self.distinct_on(keys, &mut targets, &mut order_by)?,
        };
        select.grouping = self.grouping(syntax, &mut targets, having)?;
        let outputs = targets
            .iter()
            .filter_map(|target| Some(self.output(target.name.as_ref()?, &target.expr)))
            .collect();
        select.targets = targets.into_iter().map(|target| target.expr).chain(qualify).collect();
        select.windows = std::mem::take(&mut self.level.windows);
        select.set_calls = std::mem::take(&mut self.level.set_calls);
        self.read_groups(&mut select)?;
        if let Some(from) = &mut select.from {
            self.add_witnesses(from)?;
        }
        self.replace_asof_joins(&mut select)?;
        self.split_at_windows(&mut select)?;
        if syntax.qualify.is_some() {
            self.qualify(&mut select)?;
        }
        let mut query = plain(Body::Select(select), outputs);
        query.order_by = order_by;
        Ok(query)
    }

    pub(super) fn targets(&mut self, items: &'a [Item]) -> Result<Vec<Target<'a>>> {
        let mut targets = Vec::new();
        for Item { node, alias } in items {
            if let Some(columns) = self.expansion(node)? {
                targets.extend(columns.into_iter().map(|column| Target {
                    name: Some(column.name),
                    node: None,
                    expr: column.expr,
                    is_grouped: false,
                }));
            } else {
                let expr = self.expr(node)?;
                node.position.locate(require_ordinary_bounds(&expr))?;
                let name = alias
                    .as_deref()
                    .or_else(|| self.own_name(node))
                    .unwrap_or_else(|| fallback_name(node));
                targets.push(Target {
                    name: Some(name.to_owned()),
                    node: Some(node),
                    expr,
                    is_grouped: false,
                });
            }
            check_width(targets.len())?;
        }
        Ok(targets)
    }

    /// The name of the column or function in an expression, which survives casts.
    pub(super) fn own_name(&self, node: &'a Node) -> Option<&str> {
        match &*node.kind {
            Kind::Name(name) => Some(&name.last),
            Kind::Star(table) => table.last().map(String::as_str),
            Kind::Call(call) => Some(&call.name.last),
            Kind::Field(_, name) | Kind::Special(name, _) => Some(name),
            Kind::Subscript(inner, _)
            | Kind::Slice { array: inner, .. }
            | Kind::Cast(inner, _)
            | Kind::TryCast(inner, _)
            | Kind::Collate(inner, _)
            | Kind::Case { otherwise: Some(inner), .. } => self.own_name(inner),
            Kind::Array(_) | Kind::Subquery(Usage::Array, _) => Some("array"),
            Kind::Row { .. } => Some("row"),
            Kind::Subquery(Usage::Exists, _) => Some("exists"),
            Kind::Subquery(Usage::Scalar, _) => {
                self.subquery_names.get(&node.position.0).map(String::as_str)
            }
            _ => None,
        }
    }

    /// Finds the target that a key for sorting or grouping denotes, or adds one.
    pub(super) fn key(
        &mut self,
        node: &'a Node,
        targets: &mut Vec<Target<'a>>,
        place: &str,
    ) -> Result<usize> {
        self.spend(4 * targets.len())?;
        let index = match node.position.locate(self.listed_target(node, targets, place))? {
            Some(index) => index,
            None => {
                let expr = self.expr(node)?;
                targets.iter().position(|target| target.expr == expr).unwrap_or_else(|| {
                    targets.push(Target { name: None, node: Some(node), expr, is_grouped: false });
                    targets.len() - 1
                })
            }
        };
        check_width(targets.len())?;
        if let Some(target) = targets.get_mut(index) {
            // Whether two subqueries are the same can depend on their literals.
            let is_compared =
                place == "GROUP BY" || !matches!(*node.kind, Kind::Name(_) | Kind::Number(_));
            if is_compared && target.expr.has_subquery() {
                self.give_up_lifting();
            }
            node.position.locate(self.settle_key(&mut target.expr))?;
        }
        Ok(index)
    }

    fn listed_target(
        &self,
        node: &Node,
        targets: &[Target<'_>],
        place: &str,
    ) -> Result<Option<usize>> {
        // Only `group by` prefers a column of the input to one of the output.
        if let Kind::Name(name) = &*node.kind
            && name.qualifiers.is_empty()
            && (place != "GROUP BY"
                || self.only_column(&mut columns_of(&self.level.ranges), &name.last)?.is_none())
        {
            let mut found = targets
                .iter()
                .enumerate()
                .filter(|(_, target)| target.name.as_ref() == Some(&name.last));
            if let Some((index, first)) = found.next() {
                if found.any(|(_, other)| other.expr != first.expr) {
                    return fail(
                        SqlState::AMBIGUOUS_COLUMN,
                        format!("{place} \"{name}\" is ambiguous"),
                    );
                }
                return Ok(Some(index));
            }
        }
        let width = targets.partition_point(|target| target.name.is_some());
        Ok(ordinal(node, width, place)?
            .or_else(|| targets.iter().position(|target| target.node == Some(node))))
    }

    fn distinct_rows(&mut self, targets: &mut [Target<'_>]) -> Result<Distinct> {
        for target in targets {
            if let (None, Some(node)) = (&target.name, target.node) {
                return node.position.locate(fail(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    "SELECT DISTINCT can only be ordered by values of its list",
                ));
            }
            self.settle_key(&mut target.expr)?;
        }
        Ok(Distinct::Rows)
    }

    fn distinct_on(
        &mut self,
        nodes: &'a [Node],
        targets: &mut Vec<Target<'a>>,
        order_by: &mut Vec<OrderKey>,
    ) -> Result<Distinct> {
        let mut keys = Vec::new();
        for node in nodes {
            let target = self.key(node, targets, "DISTINCT ON")?;
            if !keys.contains(&target) {
                keys.push(target);
            }
            if order_by.iter().all(|key| key.target != target) {
                order_by.push(OrderKey { target, is_descending: false, nulls_first: false });
            }
        }
        let leading: Vec<usize> = order_by
            .iter()
            .map(|key| key.target)
            .take_while(|target| keys.contains(target))
            .collect();
        if leading.len() < keys.len() {
            return fail(
                SqlState::INVALID_COLUMN_REFERENCE,
                "ORDER BY must start with the expressions of DISTINCT ON",
            );
        }
        Ok(Distinct::On(leading))
    }
}

pub(super) fn fallback_name(node: &Node) -> &str {
    match &*node.kind {
        Kind::Cast(_, ty) | Kind::TryCast(_, ty) => &ty.name.last,
        Kind::Case { .. } => "case",
        Kind::Subscript(inner, _) | Kind::Slice { array: inner, .. } | Kind::Collate(inner, _) => {
            fallback_name(inner)
        }
        _ => "?column?",
    }
}

/// Returns the position, from 0, that a literal such as `order by 1` denotes.
pub(super) fn ordinal(node: &Node, width: usize, place: &str) -> Result<Option<usize>> {
    let number = match &*node.kind {
        Kind::Number(digits) => digits.parse::<i32>().ok(),
        Kind::String(_) | Kind::Null | Kind::Bool(_) => None,
        _ => return Ok(None),
    };
    let number = number.ok_or_else(|| syntax_error(format!("non-integer constant in {place}")))?;
    match usize::try_from(number) {
        Ok(position) if (1..=width).contains(&position) => Ok(Some(position - 1)),
        _ => fail(
            SqlState::INVALID_COLUMN_REFERENCE,
            format!("{place} position {number} is not in select list"),
        ),
    }
}
