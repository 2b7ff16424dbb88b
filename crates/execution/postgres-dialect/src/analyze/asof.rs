//! `asof join`, which gives each left row the nearest right row with equal keys, or nulls.
//!
//! The join becomes a union of both sides, sorted by keys and time. Each right row starts a *run*,
//! and lends its values to the left rows that follow it. The cost is therefore that of sorting.
//!
//! Until the enclosing `select` is complete, the tree has a left join whose condition is a marker.
//! Only then is it known which columns must pass through the union.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, Value};

use super::analyzer::{Analyzer, Role};
use super::comparisons::{boolean, combine};
use super::qualify::{columns_read, rename_columns};
use super::queries::plain;
use crate::syntax::ASOF_HINT;
use crate::tree::{
    Body, Column, ColumnId, Expr, ExprKind, Frame, FrameBound, FrameUnit, Query, RoutineRef,
    Select, SetOperation, SetOperator, SortKey, Source, WindowCall, conjuncts,
};
use crate::write::Formula;

/// The conditions of a join that has not been replaced yet.
pub(super) struct Asof {
    /// For each side, its time and then its keys.
    operands: [Vec<Expr>; 2],
    /// Whether the match has a later time than the left row.
    looks_ahead: bool,
    /// Whether equal times do not match.
    is_strict: bool,
}

/// A comparison whose first operand reads only the left side, and the second only the right.
struct Comparison {
    operator: &'static str,
    operands: [Expr; 2],
    /// Whether the text has the operands in the other order.
    is_swapped: bool,
}

impl Analyzer<'_> {
    /// Records the conditions of a join, and returns its marker. The right side's columns have IDs
    /// from `first_right` on.
    pub(super) fn mark_asof(
        &mut self,
        nearest: &Expr,
        equalities: Option<&Expr>,
        first_right: usize,
    ) -> Result<Expr> {
        let time = self.comparison(nearest, first_right);
        let time = time.filter(|time| matches!(time.operator, "<" | "<=" | ">" | ">="));
        let time = time.ok_or_else(|| invalid("MATCH_CONDITION must be one inequality"))?;
        let mut asof = Asof {
            operands: Default::default(),
            looks_ahead: time.operator.starts_with('<') != time.is_swapped,
            is_strict: !time.operator.ends_with('='),
        };
        let mut comparisons = vec![time];
        for test in conjuncts(equalities) {
            let key = self.comparison(test, first_right).filter(|key| key.operator == "=");
            comparisons.push(key.ok_or_else(|| invalid("ON must consist of equalities"))?);
        }
        for Comparison { mut operands, .. } in comparisons {
            self.unify(operands.iter_mut().collect(), "ASOF JOIN")?;
            for (side, operand) in asof.operands.iter_mut().zip(operands) {
                side.push(operand);
            }
        }
        let marker = self.define(Type::BOOL, Modifier::NONE, Role::Internal)?;
        self.level.asof_joins.insert(marker.id, asof);
        Ok(marker.into())
    }

    fn comparison(&self, test: &Expr, first_right: usize) -> Option<Comparison> {
        let ExprKind::Call { routine, arguments } = &test.kind else { return None };
        let mut operands = <[Expr; 2]>::try_from(arguments.clone()).ok()?;
        let reads = |operand: &Expr, is_right: bool| {
            operand.contains(&|part| {
                let ExprKind::Column(id) = part.kind else { return false };
                self.has_role(part, Role::Source) && (id.index() >= first_right) == is_right
            })
        };
        let is_swapped = match operands.each_ref().map(|it| [reads(it, false), reads(it, true)]) {
            [[true, false], [false, true]] => false,
            [[false, true], [true, false]] => true,
            _ => return None,
        };
        if is_swapped {
            operands.reverse();
        }
        Some(Comparison { operator: routine.name, operands, is_swapped })
    }

    /// Replaces the marked joins of a complete `select`.
    pub(super) fn replace_asof_joins(&mut self, select: &mut Select) -> Result<()> {
        if self.level.asof_joins.is_empty() {
            return Ok(());
        }
        let mut read = columns_read(select);
        select.from.iter_mut().try_for_each(|from| self.replace_asof_joins_in(from, &mut read))
    }

    /// Replaces the marked joins in a source, whose columns are only needed if they are in `read`.
    pub(super) fn replace_asof_joins_in(
        &mut self,
        source: &mut Source,
        read: &mut BTreeSet<ColumnId>,
    ) -> Result<()> {
        let Source::Join(join) = source else { return Ok(()) };
        let asof = match join.condition.as_ref().map(|condition| &condition.kind) {
            Some(ExprKind::Column(marker)) => self.level.asof_joins.remove(marker),
            _ => None,
        };
        let mut sides = [&mut join.left, &mut join.right];
        let Some(asof) = asof else {
            return sides.into_iter().try_for_each(|side| self.replace_asof_joins_in(side, read));
        };
        let kept = sides.each_ref().map(|side| {
            Vec::from_iter(side.columns().into_iter().filter(|column| read.contains(&column.id)))
        });
        read.extend(Formula::columns_read(&mut asof.operands.iter().flatten()));
        sides.iter_mut().try_for_each(|side| self.replace_asof_joins_in(side, read))?;
        let empty = || Source::Function { calls: Vec::new(), ordinality: None, is_lateral: false };
        let sides = sides.map(|side| replace(side, empty()));
        let rows = self.both_sides(sides, &asof, &kept)?;
        let runs = self.runs(rows, &asof)?;
        *source = self.left_rows(runs, &kept)?;
        Ok(())
    }

    /// Returns the union of both sides: a tag that is null for left rows, the time, the keys, and
    /// the kept columns.
    fn both_sides(
        &mut self,
        sides: [Source; 2],
        asof: &Asof,
        kept: &[Vec<Column>; 2],
    ) -> Result<Source> {
        let [left, right] = sides;
        let left = self.one_side(left, Value::Null, &asof.operands[0], kept)?;
        let right = self.one_side(right, Value::Int(1), &asof.operands[1], kept)?;
        let outputs = left.outputs.clone();
        let union = SetOperation { operator: SetOperator::Union, is_all: true, left, right };
        self.enclosed_source(*plain(Body::SetOperation(Box::new(union)), outputs))
    }

    /// The side's kept columns get new IDs, because the result of the join takes over the old ones.
    fn one_side(
        &mut self,
        mut source: Source,
        tag: Value,
        operands: &[Expr],
        kept: &[Vec<Column>; 2],
    ) -> Result<Query> {
        let own = BTreeSet::from_iter(source.columns().into_iter().map(|column| column.id));
        let mut targets = vec![Expr::constant(tag, Type::INT4)];
        targets.extend_from_slice(operands);
        let mut ids = BTreeMap::new();
        for &column in kept.iter().flatten() {
            let mut target = Expr::from(column);
            if own.contains(&column.id) {
                ids.insert(column.id, self.define_like(&target, Role::Internal)?.id);
            } else {
                target.kind = ExprKind::Constant(Value::Null);
            }
            targets.push(target);
        }
        redefine(&mut source, &ids);
        let mut select = Select { from: Some(source), targets, ..Select::default() };
        rename_columns(&mut select, &ids);
        Ok(query_of(select))
    }

    /// Replaces the time of each row with the number of its run.
    fn runs(&mut self, rows: Source, asof: &Asof) -> Result<Source> {
        let mut targets = exprs_of(&rows);
        let Some([tag, operands @ ..]) = targets.get_mut(..=asof.operands[0].len()) else {
            return Err(incomplete());
        };
        // A right row with a null matches nothing, so a left row with a null finds no run.
        let has_null = combine(false, operands.iter().map(is_null).collect());
        let filter = combine(false, vec![is_null(tag), boolean(ExprKind::Not(has_null.into()))]);
        let (time, keys) = operands.split_first_mut().ok_or_else(incomplete)?;
        let order = [
            SortKey { expr: time.clone(), is_descending: asof.looks_ahead, nulls_first: true },
            SortKey { expr: tag.clone(), is_descending: false, nulls_first: asof.is_strict },
        ];
        let run = self.running("count", tag, Type::INT8, keys, &order)?;
        *time = run.column.into();
        let select = Select {
            from: Some(rows),
            filter: Some(filter),
            windows: vec![run],
            targets,
            ..Select::default()
        };
        self.enclosed_source(query_of(select))
    }

    /// Returns the left rows, each with the values of the right row of its run.
    fn left_rows(&mut self, runs: Source, kept: &[Vec<Column>; 2]) -> Result<Source> {
        let mut run = exprs_of(&runs);
        let right = run.split_off(run.len() - kept[1].len());
        let mut targets = run.split_off(run.len() - kept[0].len());
        let (tag, run) = run.split_first().ok_or_else(incomplete)?;
        let order = [SortKey { expr: tag.clone(), is_descending: false, nulls_first: false }];
        let mut windows = Vec::new();
        for value in &right {
            windows.push(self.running("first_value", value, value.ty, run, &order)?);
        }
        targets.extend(windows.iter().map(|call| Expr::from(call.column)));
        targets.push(tag.clone());
        let filled = Select { from: Some(runs), windows, targets, ..Select::default() };
        let filled = self.enclosed_source(query_of(filled))?;
        let mut targets = exprs_of(&filled);
        let filter = targets.pop().as_ref().map(is_null);
        let query = query_of(Select { from: Some(filled), filter, targets, ..Select::default() });
        Ok(Source::Subquery { query: Box::new(query), columns: kept.concat(), is_lateral: false })
    }

    /// Calls a function over the rows up to the current one.
    fn running(
        &mut self,
        name: &str,
        argument: &Expr,
        result: Type,
        partition_by: &[Expr],
        order_by: &[SortKey],
    ) -> Result<WindowCall> {
        let routine = RoutineRef::named(name).into_iter().find(|it| it.arguments.len() == 1);
        Ok(WindowCall {
            column: self.define(result, Modifier::NONE, Role::Internal)?,
            routine: routine.ok_or_else(incomplete)?,
            arguments: vec![argument.clone()],
            filter: None,
            partition_by: partition_by.to_vec(),
            order_by: order_by.to_vec(),
            frame: Frame {
                unit: FrameUnit::Rows,
                start: FrameBound::UnboundedPreceding,
                end: FrameBound::CurrentRow,
            },
        })
    }
}

/// Makes a source define other columns.
fn redefine(source: &mut Source, ids: &BTreeMap<ColumnId, ColumnId>) {
    let columns: Vec<&mut Column> = match source {
        Source::Table { columns, .. }
        | Source::System { columns, .. }
        | Source::Subquery { columns, .. }
        | Source::Cte { columns, .. } => columns.iter_mut().collect(),
        Source::Function { calls, ordinality, .. } => {
            calls.iter_mut().flat_map(|call| &mut call.columns).chain(ordinality).collect()
        }
        Source::Join(join) => {
            redefine(&mut join.left, ids);
            return redefine(&mut join.right, ids);
        }
    };
    for column in columns {
        column.id = ids.get(&column.id).copied().unwrap_or(column.id);
    }
}

fn query_of(select: Select) -> Query {
    Query::unnamed(Vec::new(), Body::Select(Box::new(select)))
}

fn exprs_of(source: &Source) -> Vec<Expr> {
    source.columns().into_iter().map(Expr::from).collect()
}

fn is_null(operand: &Expr) -> Expr {
    boolean(ExprKind::IsNull(Box::new(operand.clone())))
}

fn invalid(rule: &str) -> Error {
    let message = format!("in an ASOF JOIN, {rule} between the left and the right side");
    Error::new(SqlState::INVALID_COLUMN_REFERENCE, message).with_hint(ASOF_HINT)
}

fn incomplete() -> Error {
    Error::internal("an ASOF JOIN is incomplete")
}
