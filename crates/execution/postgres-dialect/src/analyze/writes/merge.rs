//! `merge`, which becomes one query that joins the source, chooses a clause and computes its values.

use std::sync::Arc;

use breccia_postgres_values::{Error, Modifier, Result, Type, Value};

use super::{Clauses, Destination, Returning};
use crate::analyze::analyzer::{Analyzer, Clause, Role, check_width};
use crate::analyze::joins::cross;
use crate::analyze::namespace::{Named, Range};
use crate::syntax::ast::Item;
use crate::syntax::writes::{self as syntax, MergeAction, Pairing};
use crate::tree::{
    Body, Column, ColumnId, Expr, ExprKind, Join, JoinKind, Query, Select, Source, TableView, When,
};
use crate::write::{Formula, Layout, Merge, MergeClause, MergeEffect, Operation};
use crate::{Analyzed, UserTable};

/// The position in a match of the first value of a clause.
const FIRST_VALUE: usize = 3;

/// The clauses that have been analyzed so far.
#[derive(Default)]
struct Choices {
    /// The condition of each clause, and its position among `clauses` unless it does nothing.
    branches: Vec<When>,
    clauses: Vec<MergeClause>,
    values: Vec<Expr>,
}

impl<'a> Analyzer<'a> {
    pub(super) fn merge_into(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::Merge,
        returning: &'a [Item],
    ) -> Result<Clauses> {
        let layout = Layout::without_defaults(&to.table.name, Arc::clone(to.schema()?));
        let mut source = self.source(&syntax.source)?;
        self.level.ranges.insert(0, to.own_range());
        self.check_aliases(0)?;
        let condition = self.condition_in(Clause::Scalar("JOIN/ON"), Some(&syntax.condition))?;
        let key = to.named(UserTable::KEY)?;
        let has = |pairing| syntax.clauses.iter().any(|it| it.pairing == pairing);
        let witness = self.define(Type::BOOL, Modifier::NONE, Role::Internal)?;
        let mut choices = Choices::default();
        for clause in &syntax.clauses {
            let test = match clause.pairing {
                Pairing::OnlySource => vec![is_null(key)],
                Pairing::OnlyTarget => vec![is_null(witness)],
                Pairing::Matched if has(Pairing::OnlyTarget) => vec![exists(key), exists(witness)],
                Pairing::Matched => vec![exists(key)],
            };
            self.merge_clause(to, clause, test, &mut choices)?;
        }
        let mut returning = self.merge_returning(to, returning)?;
        self.add_witnesses(&mut source)?;
        if !self.level.asof_joins.is_empty() {
            return Err(Error::unsupported("ASOF JOIN in the source of MERGE"));
        }
        let read = Formula::columns_read(&mut returning.values.iter());
        let queried =
            Vec::from_iter(source.columns().into_iter().filter(|it| read.contains(&it.id)));
        if has(Pairing::OnlyTarget) {
            source = with_witness(source, witness);
        }
        let kind = match (has(Pairing::OnlySource), has(Pairing::OnlyTarget)) {
            (false, false) => JoinKind::Inner,
            (true, false) => JoinKind::Left,
            (false, true) => JoinKind::Right,
            (true, true) => JoinKind::Full,
        };
        let join = Join { kind, left: source, right: to.source.clone(), condition };
        let Choices { branches, clauses, values } = choices;
        let chosen = case(branches, Type::INT4);
        let filter =
            Some(not(Expr::new(ExprKind::IsNull(Box::new(self.copy(&chosen)?)), Type::BOOL)));
        let mut targets = vec![key.into(), to.named("_value")?.into(), chosen];
        targets.extend(values);
        let first_returned = targets.len();
        targets.extend(queried.iter().copied().map(Expr::from));
        returning.queried.extend(queried);
        let from = Some(Source::Join(Box::new(join)));
        let select = Select { from, filter, targets, ..Select::default() };
        let query = Query::unnamed(to.ctes.clone(), Body::Select(Box::new(select)));
        let query = Arc::new(Analyzed::inner(query, &self.tables));
        let operation =
            Operation::Merge(Arc::new(Merge { query, layout, clauses, first_returned }));
        Ok(Clauses { operation, returning, needs_transaction: Some("MERGE") })
    }

    /// `tests` tell whether a row of the join has the clause's pairing.
    fn merge_clause(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::MergeClause,
        mut tests: Vec<Expr>,
        choices: &mut Choices,
    ) -> Result<()> {
        let hidden = match syntax.pairing {
            Pairing::Matched => 0..0,
            Pairing::OnlySource => 0..1,
            Pairing::OnlyTarget => 1..self.level.ranges.len(),
        };
        let place = hidden.start..hidden.start;
        let hidden = Vec::from_iter(self.level.ranges.drain(hidden));
        tests.extend(self.condition_in(Clause::Scalar("WHEN"), syntax.condition.as_ref())?);
        let mut effect = match &syntax.action {
            MergeAction::Nothing => None,
            MergeAction::Delete => Some(MergeEffect::Delete),
            MergeAction::Update(list) => {
                Some(MergeEffect::Update(self.assignments(to, list, false)?))
            }
            MergeAction::Insert(insert) => {
                Some(MergeEffect::Insert(Box::new(self.merged_insert(to, insert)?)))
            }
        };
        self.level.ranges.splice(place, hidden);
        // The query repeats the conditions for each value.
        if tests.iter().any(Expr::is_volatile) {
            return Err(Error::unsupported("a volatile condition in WHEN")
                .with_hint("Compute the value in the source of MERGE."));
        }
        let first = FIRST_VALUE + choices.values.len();
        let condition = match <[Expr; 1]>::try_from(tests) {
            Ok([only]) => only,
            Err(tests) => Expr::new(ExprKind::And(tests), Type::BOOL),
        };
        for value in queried_values(effect.as_mut(), first)? {
            let mut branches = Vec::new();
            for earlier in &choices.branches {
                let result = Expr::constant(Value::Null, value.ty);
                branches.push(When { condition: self.copy(&earlier.condition)?, result });
            }
            let ty = value.ty;
            branches.push(When { condition: self.copy(&condition)?, result: value });
            choices.values.push(case(branches, ty));
            check_width(choices.values.len())?;
        }
        let position = i64::try_from(choices.clauses.len()).ok().filter(|_| effect.is_some());
        let result = Expr::constant(position.map_or(Value::Null, Value::Int), Type::INT4);
        choices.branches.push(When { condition, result });
        choices.clauses.extend(effect.map(|effect| MergeClause { effect, first }));
        Ok(())
    }

    /// The table's own columns show a deleted row, so `new` needs a third row.
    fn merge_returning(&mut self, to: &Destination, items: &'a [Item]) -> Result<Returning> {
        // `*` lists the source first.
        self.level.ranges.rotate_left(1);
        let visible = self.level.ranges.len();
        let new = self.user_table(&to.table, TableView::Current)?.columns();
        let new = to.row(&new);
        self.level.ranges.truncate(visible);
        if self.level.ranges.iter().all(|range| range.name.as_deref() != Some("new")) {
            let witness = new.last().copied();
            let range = to.range("new", new);
            self.level.ranges.push(Range { is_merged: true, is_optional: true, witness, ..range });
        }
        let action = self.define(Type::TEXT, Modifier::NONE, Role::Internal)?;
        let columns = vec![Named { is_hidden: true, ..Named::new("merge_action", action.into()) }];
        self.level.ranges.push(Range { columns, ..Range::default() });
        let queried = new.iter().copied().chain([action]).collect();
        Ok(Returning { queried, ..self.returning(to, items, false)? })
    }
}

/// Returns the values that the query computes for a clause, from the position `first` of a match on.
fn queried_values(effect: Option<&mut MergeEffect>, first: usize) -> Result<Vec<Expr>> {
    match effect {
        Some(MergeEffect::Update(change)) => Ok(change.values()),
        Some(MergeEffect::Insert(insert)) => {
            let cells = insert.rows.iter_mut().flatten().flatten();
            let reading = cells.filter(|cell| cell.reads_columns() || cell.has_subquery());
            let replace = |(cell, position): (&mut Expr, usize)| {
                let id = ColumnId(position.try_into().map_err(Error::internal)?);
                Ok(std::mem::replace(cell, Expr::new(ExprKind::Column(id), cell.ty)))
            };
            reading.zip(first..).map(replace).collect()
        }
        Some(MergeEffect::Delete) | None => Ok(Vec::new()),
    }
}

/// Adds a column that is null only if an outer join omits the source.
fn with_witness(source: Source, witness: Column) -> Source {
    let row = vec![Expr::constant(true.into(), Type::BOOL)];
    let query = Box::new(Query::unnamed(Vec::new(), Body::Values(vec![row])));
    cross(Some(source), Source::Subquery { query, columns: vec![witness], is_lateral: false })
}

fn case(branches: Vec<When>, ty: Type) -> Expr {
    let otherwise = Box::new(Expr::constant(Value::Null, ty));
    Expr::new(ExprKind::Case { branches, otherwise }, ty)
}

pub(super) fn is_null(column: Column) -> Expr {
    Expr::new(ExprKind::IsNull(Box::new(column.into())), Type::BOOL)
}

fn exists(column: Column) -> Expr {
    not(is_null(column))
}

fn not(condition: Expr) -> Expr {
    Expr::new(ExprKind::Not(Box::new(condition)), Type::BOOL)
}
