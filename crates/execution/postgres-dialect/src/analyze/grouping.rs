//! `group by`, and the rule that later clauses read only keys and aggregates.

use std::collections::HashSet;

use breccia_postgres_values::{Error, Result, SqlState};

use super::analyzer::{Analyzer, Role};
use super::fail;
use super::joins::cross;
use super::select::Target;
use crate::syntax::ast::{self, Group, Kind, Node};
use crate::tree::{
    ColumnId, Expr, ExprKind, GroupKey, Grouping, GroupingCall, Select, SetCall, Source,
    TableFunction,
};

/// The grouping sets of one query, as in PostgreSQL.
const SETS_MAX: usize = 4096;

/// Grouping sets, each of which lists the positions of its keys.
type Sets = Vec<Vec<usize>>;

impl<'a> Analyzer<'a> {
    pub(super) fn grouping(
        &mut self,
        syntax: &'a ast::Select,
        targets: &mut Vec<Target<'a>>,
        having: Option<Expr>,
    ) -> Result<Option<Grouping>> {
        if syntax.group_by.is_empty()
            && having.is_none()
            && self.level.aggregates.is_empty()
            && self.level.grouping_calls.is_empty()
        {
            return Ok(None);
        }
        let width = targets.len();
        let mut keys = Vec::new();
        let mut sets = vec![Vec::new()];
        for group in &syntax.group_by {
            let factor = self.sets(group, targets, &mut keys)?;
            sets = self.product(&sets, &factor)?;
        }
        if sets.len() > 1 && targets.iter().filter(|target| target.is_grouped).count() > keys.len()
        {
            return Err(Error::unsupported("one expression under two names in grouping sets"));
        }
        targets.truncate(width);
        if syntax.has_distinct_sets {
            let mut seen = HashSet::new();
            sets.retain(|set| seen.insert(set.clone()));
        }
        let mut grouping_calls = Vec::new();
        for call in &self.level.grouping_calls {
            self.spend(call.arguments.len() * keys.len())?;
            let positions = call
                .arguments
                .iter()
                .map(|argument| keys.iter().position(|key| key.expr == *argument));
            let Some(keys) = positions.collect() else {
                return fail(
                    SqlState::GROUPING_ERROR,
                    "the arguments of GROUPING must appear in GROUP BY",
                );
            };
            grouping_calls.push(GroupingCall { column: call.column, keys });
        }
        let aggregates = std::mem::take(&mut self.level.aggregates);
        Ok(Some(Grouping { keys, sets, aggregates, grouping_calls, having }))
    }

    fn sets(
        &mut self,
        group: &'a Group,
        targets: &mut Vec<Target<'a>>,
        keys: &mut Vec<GroupKey>,
    ) -> Result<Sets> {
        let mut sets = vec![Vec::new()];
        match group {
            Group::Empty => {}
            Group::All => sets = vec![self.all_keys(targets, keys)?],
            Group::Keys(node) => sets = vec![self.group_keys(node, targets, keys)?],
            Group::Rollup(nodes) => {
                let mut longest = sets.clone();
                for node in nodes {
                    let next = self.group_keys(node, targets, keys)?;
                    longest = self.product(&longest, &[next])?;
                    sets.extend_from_slice(&longest);
                }
                sets.reverse();
            }
            Group::Cube(nodes) => {
                for node in nodes {
                    let next = self.group_keys(node, targets, keys)?;
                    sets = self.product(&sets, &[next, Vec::new()])?;
                }
            }
            Group::Sets(groups) => {
                sets.clear();
                for group in groups {
                    sets.extend(self.sets(group, targets, keys)?);
                }
            }
        }
        Ok(sets)
    }

    fn product(&self, left: &[Vec<usize>], right: &[Vec<usize>]) -> Result<Sets> {
        if left.len().saturating_mul(right.len()) > SETS_MAX {
            return fail(
                SqlState::STATEMENT_TOO_COMPLEX,
                format!("a query can have at most {SETS_MAX} grouping sets"),
            );
        }
        let mut sets = Vec::new();
        for left in left {
            for right in right {
                let mut set = [left.as_slice(), right].concat();
                self.spend(size_of::<Vec<usize>>() + size_of_val(set.as_slice()))?;
                set.sort_unstable();
                set.dedup();
                sets.push(set);
            }
        }
        Ok(sets)
    }

    fn group_keys(
        &mut self,
        node: &'a Node,
        targets: &mut Vec<Target<'a>>,
        keys: &mut Vec<GroupKey>,
    ) -> Result<Vec<usize>> {
        if let Kind::Row { fields, has_keyword: false } = &*node.kind {
            let mut positions = Vec::new();
            for field in fields {
                positions.extend(self.group_keys(field, targets, keys)?);
            }
            return Ok(positions);
        }
        let index = self.key(node, targets, "GROUP BY")?;
        let target =
            targets.get_mut(index).ok_or_else(|| Error::internal("a key has no target"))?;
        Ok(vec![node.position.locate(self.group_key(target, keys))?])
    }

    /// Adds the keys of `group by all`, and returns their positions.
    fn all_keys(
        &mut self,
        targets: &mut [Target<'a>],
        keys: &mut Vec<GroupKey>,
    ) -> Result<Vec<usize>> {
        for target in targets.iter_mut().filter(|target| target.name.is_some()) {
            let is_computed_later = |part: &Expr| {
                self.has_role(part, Role::Aggregate) || self.has_role(part, Role::Window)
            };
            if !target.expr.contains(&is_computed_later) {
                self.spend(keys.len())?;
                self.settle_key(&mut target.expr)?;
                if target.expr.has_subquery() {
                    self.give_up_lifting();
                }
                self.group_key(target, keys)?;
            }
        }
        Ok((0..keys.len()).collect())
    }

    /// Makes a target a key, and returns that key's position.
    fn group_key(&mut self, target: &mut Target<'a>, keys: &mut Vec<GroupKey>) -> Result<usize> {
        target.is_grouped = true;
        let expr = self.copy(&target.expr)?;
        // A constant is a key only in the target that is named. Equal constants are never null.
        // Equal volatile targets are different keys.
        let is_own = matches!(expr.kind, ExprKind::Constant(_)) || expr.is_volatile();
        let is_same = |key: &GroupKey| expr == key.column.into() || (!is_own && key.expr == expr);
        if let Some(position) = keys.iter().position(is_same) {
            return Ok(position);
        }
        for role in [Role::Aggregate, Role::Window] {
            self.forbid(&expr, role, "GROUP BY")?;
        }
        let column = self.define_like(&expr, Role::Internal)?;
        if is_own {
            target.expr = column.into();
        }
        keys.push(GroupKey { column, expr });
        Ok(keys.len() - 1)
    }

    /// Makes the steps that follow the grouping read its keys instead of the input's columns.
    pub(super) fn read_groups(&mut self, select: &mut Select) -> Result<()> {
        let Some(grouping) = &mut select.grouping else { return Ok(()) };
        if !grouping.aggregates.is_empty()
            && select.from.as_ref().is_some_and(|from| self.is_recursive(from))
        {
            return fail(
                SqlState::INVALID_RECURSION,
                "the recursive term of a query cannot contain aggregates",
            );
        }
        self.expand_before_grouping(grouping, &mut select.set_calls, &mut select.from)?;
        // The direct arguments of an aggregate are only checked, because it reads the input.
        let ordered = grouping.aggregates.iter().filter(|call| call.routine.is_ordered_set());
        let mut direct: Vec<Expr> =
            ordered.flat_map(|call| call.arguments.iter().rev().skip(1)).cloned().collect();
        let mut having = grouping.having.take();
        let mut roots: Vec<&mut Expr> =
            select.targets.iter_mut().chain(&mut having).chain(&mut direct).collect();
        roots.extend(select.set_calls.iter_mut().flat_map(|call| &mut call.arguments));
        for call in &mut select.windows {
            call.roots_mut(&mut roots);
        }
        for root in roots {
            self.read_keys(root, grouping, false)?;
        }
        grouping.having = having;
        if grouping.sets.len() == 1 {
            grouping.grouping_calls.clear();
        }
        Ok(())
    }

    /// Moves the set-returning calls that keys read, as in `group by unnest(tags)`, into `from`.
    fn expand_before_grouping(
        &mut self,
        grouping: &Grouping,
        set_calls: &mut Vec<SetCall>,
        from: &mut Option<Source>,
    ) -> Result<()> {
        let mut read = HashSet::new();
        for key in &grouping.keys {
            key.expr.walk(&mut |part| {
                if let ExprKind::Column(id) = part.kind {
                    read.insert(id);
                }
            });
        }
        let mut calls = Vec::new();
        for SetCall { column, routine, arguments } in
            set_calls.extract_if(.., |call| read.contains(&call.column.id))
        {
            if routine.fields.len() > 1 {
                return Err(Error::unsupported(format_args!("grouping by {}", routine.name)));
            }
            for argument in &arguments {
                self.forbid(argument, Role::Aggregate, "GROUP BY")?;
                self.forbid(argument, Role::Window, "GROUP BY")?;
            }
            if let Some(facts) = self.columns.get_mut(column.id.index()) {
                facts.role = Role::Source;
            }
            calls.push(TableFunction { routine, arguments, ty: column.ty, columns: vec![column] });
        }
        if !calls.is_empty() {
            let function = Source::Function { calls, ordinality: None, is_lateral: from.is_some() };
            *from = Some(cross(from.take(), function));
        }
        Ok(())
    }

    fn read_keys(
        &mut self,
        expr: &mut Expr,
        grouping: &mut Grouping,
        is_in_subquery: bool,
    ) -> Result<()> {
        self.spend(grouping.keys.len() + grouping.grouping_calls.len())?;
        let can_match = match expr.kind {
            ExprKind::Constant(_) => false,
            ExprKind::Column(_) => true,
            _ => !is_in_subquery,
        };
        if can_match && let Some(key) = grouping.keys.iter().find(|key| key.expr == *expr) {
            *expr = key.column.into();
            return Ok(());
        }
        if let ExprKind::Column(id) = expr.kind {
            if self.has_role(expr, Role::Source) {
                self.add_dependent_key(expr, grouping)?;
            } else if grouping.sets.len() == 1
                && grouping.grouping_calls.iter().any(|call| call.column.id == id)
            {
                expr.kind = ExprKind::Constant(0.into());
            }
        }
        for child in expr.children_mut() {
            self.read_keys(child, grouping, is_in_subquery)?;
        }
        if let ExprKind::Subquery(subquery) = &mut expr.kind {
            let mut roots = Vec::new();
            subquery.query.roots_mut(&mut roots);
            for root in roots {
                self.read_keys(root, grouping, true)?;
            }
        }
        Ok(())
    }

    /// Accepts a column whose table's primary key is in every grouping set.
    fn add_dependent_key(&mut self, expr: &mut Expr, grouping: &mut Grouping) -> Result<()> {
        self.spend(grouping.sets.iter().map(Vec::len).sum())?;
        let position = |id: ColumnId| {
            grouping.keys.iter().position(|key| key.expr.kind == ExprKind::Column(id))
        };
        let is_grouped = |id: &ColumnId| {
            position(*id).is_some_and(|key| grouping.sets.iter().all(|set| set.contains(&key)))
        };
        let primary = self.facts(expr).and_then(|facts| facts.key.as_deref());
        if !primary.is_some_and(|primary| primary.iter().all(is_grouped)) {
            return Err(self.ungrouped(expr));
        }
        for set in &mut grouping.sets {
            set.push(grouping.keys.len());
        }
        let column = self.define_like(expr, Role::Internal)?;
        grouping.keys.push(GroupKey { column, expr: std::mem::replace(expr, column.into()) });
        Ok(())
    }

    fn ungrouped(&self, expr: &Expr) -> Error {
        let name = self.level.ranges.iter().find_map(|range| {
            let column = &range.columns.iter().find(|column| column.expr == *expr)?.name;
            Some(
                range
                    .name
                    .as_ref()
                    .map_or_else(|| column.clone(), |table| format!("{table}.{column}")),
            )
        });
        let name = name.as_deref().unwrap_or("*");
        let error = Error::new(
            SqlState::GROUPING_ERROR,
            format!("column \"{name}\" must appear in GROUP BY or inside an aggregate"),
        );
        match self.facts(expr).and_then(|facts| facts.position) {
            Some(position) => error.at(position.0),
            None => error,
        }
    }
}
