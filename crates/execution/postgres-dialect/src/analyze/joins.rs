//! Joins, and the columns that `using` and `natural` merge.

use std::collections::HashSet;

use breccia_postgres_values::{Error, Result, SqlState, Type};

use super::analyzer::{Analyzer, Clause, Role};
use super::comparisons::combine;
use super::fail;
use super::namespace::{Named, Range, columns_of};
use super::queries::plain;
use crate::syntax::ast::{self, Matching};
use crate::syntax::{DEPTH_MAX, too_complex};
use crate::tree::{Body, Expr, ExprKind, Join, JoinKind, Select, Source};

/// The positions of the first range of each side. The right side includes all later ranges.
#[derive(Clone, Copy)]
struct Sides {
    left: usize,
    right: usize,
}

impl<'a> Analyzer<'a> {
    pub(super) fn join(&mut self, syntax: &'a ast::Join, has_alias: bool) -> Result<Source> {
        let kind = syntax.kind;
        let is_left_optional = matches!(kind, JoinKind::Right | JoinKind::Full);
        let first_range = self.level.ranges.len();
        let first_id = self.columns.len();
        let left = self.join_side(&syntax.left, is_left_optional)?;
        let left_ids = first_id..self.columns.len();
        let sides = Sides { left: first_range, right: self.level.ranges.len() };
        let right =
            self.join_side(&syntax.right, matches!(kind, JoinKind::Left | JoinKind::Full))?;
        if is_left_optional && self.reads(&right, left_ids.clone()) {
            return fail(
                SqlState::INVALID_COLUMN_REFERENCE,
                "the right side of a RIGHT or FULL join cannot read its left side",
            );
        }
        let nearest = self.join_condition(syntax.nearest.as_ref(), sides)?;
        let mut condition = self.matching(syntax, sides)?;
        if let Some(nearest) = &nearest {
            if self.reads(&left, 0..first_id) || self.reads(&right, 0..left_ids.end) {
                return Err(Error::unsupported("a lateral reference in a side of an ASOF JOIN"));
            }
            condition = Some(self.mark_asof(nearest, condition.as_ref(), left_ids.end)?);
        }
        if has_alias {
            let columns = self.take_columns(sides.left)?;
            self.level.ranges.truncate(sides.left);
            self.level.ranges.push(Range { columns, ..Range::default() });
        }
        Ok(Source::Join(Box::new(Join { kind, left, right, condition })))
    }

    fn join_side(&mut self, syntax: &'a ast::Source, is_optional: bool) -> Result<Source> {
        let reads = self.recursive_reads();
        let first = self.level.ranges.len();
        let source = self.source(syntax)?;
        if is_optional {
            self.forbid_recursion(reads, "the optional side of an outer join")?;
            self.level.ranges.iter_mut().skip(first).for_each(|range| range.is_optional = true);
        }
        Ok(source)
    }

    fn matching(&mut self, syntax: &'a ast::Join, sides: Sides) -> Result<Option<Expr>> {
        // Parentheses can arrange many tables in a shallow tree.
        if self.level.ranges.len() > DEPTH_MAX {
            return Err(too_complex());
        }
        self.check_aliases(sides.left)?;
        match &syntax.matching {
            Matching::Cross => Ok(None),
            Matching::On(node) => self.join_condition(Some(node), sides),
            Matching::Using(names, None) => self.merge(names, syntax.kind, sides),
            Matching::Using(names, Some(alias)) => {
                let condition = self.merge(names, syntax.kind, sides)?;
                // The range of the join stays the last, where an alias of the whole join finds it.
                let last = self.level.ranges.len() - 1;
                let merged = self.level.ranges.iter().skip(last).flat_map(|range| &range.columns);
                let columns = merged.take(names.len()).map(|column| self.copy_named(column));
                let columns = columns.collect::<Result<_>>()?;
                let name = Some(alias.clone());
                let range = Range { name, columns, is_merged: true, ..Range::default() };
                self.level.ranges.insert(last, range);
                self.check_aliases(sides.left).map(|()| condition)
            }
            Matching::Natural => {
                let [left, right] = self.ranges_of(sides).map(|ranges| {
                    columns_of(ranges).filter(|column| !column.is_hidden).map(|column| &column.name)
                });
                let right: HashSet<&String> = right.collect();
                let names: Vec<String> =
                    left.filter(|name| right.contains(name)).cloned().collect();
                self.merge(&names, syntax.kind, sides)
            }
        }
    }

    fn join_condition(
        &mut self,
        node: Option<&'a ast::Node>,
        sides: Sides,
    ) -> Result<Option<Expr>> {
        self.level.first_visible = sides.left;
        let condition = self.condition_in(Clause::Scalar("JOIN/ON"), node);
        self.level.first_visible = 0;
        condition
    }

    fn ranges_of(&self, sides: Sides) -> [&[Range]; 2] {
        let ranges = &self.level.ranges;
        [ranges.get(sides.left..sides.right), ranges.get(sides.right..)]
            .map(Option::unwrap_or_default)
    }

    /// Adds a range that starts with the merged columns, and returns the condition of the join.
    fn merge(&mut self, names: &[String], kind: JoinKind, sides: Sides) -> Result<Option<Expr>> {
        let mut merged = HashSet::new();
        let mut columns = Vec::new();
        let mut tests = Vec::new();
        for name in names {
            if !merged.insert(name) {
                return fail(
                    SqlState::DUPLICATE_COLUMN,
                    format!("column \"{name}\" appears more than once in USING"),
                );
            }
            let [left, right] =
                self.ranges_of(sides).map(|ranges| self.only_column(&mut columns_of(ranges), name));
            let (Some(mut left), Some(mut right)) = (left?, right?) else {
                return fail(
                    SqlState::UNDEFINED_COLUMN,
                    format!("column \"{name}\" of USING does not exist on both sides"),
                );
            };
            tests.push(self.apply("=", vec![left.clone(), right.clone()])?);
            let common = self.unify(vec![&mut left, &mut right], "JOIN/USING")?;
            let is_converted = |side: &Expr| {
                matches!(side.kind, ExprKind::Cast(_)) || side.modifier != common.modifier
            };
            let value = match kind {
                JoinKind::Inner if is_converted(&left) && !is_converted(&right) => right,
                JoinKind::Inner | JoinKind::Left => left,
                JoinKind::Right => right,
                JoinKind::Full => Expr { kind: ExprKind::Coalesce(vec![left, right]), ..common },
            };
            let kind = if value.modifier == common.modifier {
                value.kind
            } else {
                ExprKind::Cast(Box::new(value))
            };
            columns.push(Named::new(name, Expr { kind, ..common }));
        }
        columns.extend(
            self.take_columns(sides.left)?
                .into_iter()
                .filter(|column| !merged.contains(&column.name)),
        );
        self.level.ranges.push(Range { columns, ..Range::default() });
        Ok((!tests.is_empty()).then(|| combine(true, tests)))
    }

    /// Hands the columns of the ranges from `first` on over to a join.
    fn take_columns(&mut self, first: usize) -> Result<Vec<Named>> {
        let ranges = self.level.ranges.get(first..).unwrap_or_default();
        let columns = columns_of(ranges).map(|column| self.copy_named(column)).collect();
        self.level.ranges.iter_mut().skip(first).for_each(|range| range.is_merged = true);
        columns
    }

    /// Adds the column `true` to each subquery whose whole row is read above an outer join.
    pub(super) fn add_witnesses(&mut self, source: &mut Source) -> Result<()> {
        let is_lateral = matches!(source, Source::Subquery { is_lateral: true, .. });
        let inner = match source {
            Source::Join(join) => {
                return self
                    .add_witnesses(&mut join.left)
                    .and_then(|()| self.add_witnesses(&mut join.right));
            }
            Source::Subquery { columns, .. } | Source::Cte { columns, .. } => columns,
            _ => return Ok(()),
        };
        let Some(witness) = inner.first().and_then(|first| self.level.witnesses.remove(&first.id))
        else {
            return Ok(());
        };
        let columns = inner.iter().copied().chain([witness]).collect();
        let mut targets = Vec::new();
        for column in inner {
            *column = self.define(column.ty, column.modifier, Role::Internal)?;
            targets.push(Expr::from(*column));
        }
        targets.push(Expr::constant(true.into(), Type::BOOL));
        if let Source::Subquery { is_lateral, .. } = source {
            *is_lateral = false;
        }
        let outputs = targets.iter().map(|target| self.output("?column?", target)).collect();
        let select = Select { from: Some(source.clone()), targets, ..Select::default() };
        *source = Source::Subquery {
            query: plain(Body::Select(Box::new(select)), outputs),
            columns,
            is_lateral,
        };
        Ok(())
    }
}

pub(super) fn cross(left: Option<Source>, right: Source) -> Source {
    match left {
        Some(left) => {
            Source::Join(Box::new(Join { kind: JoinKind::Inner, left, right, condition: None }))
        }
        None => right,
    }
}
