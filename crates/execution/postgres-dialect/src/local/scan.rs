//! Reads one source: directly, through an index of the catalog, or from a stored copy.

use breccia_postgres_values::{Error, Result, Type, Value, order};

use super::counts::Place;
use super::index::{Equalities, Indexed, have_same_keys, key_of};
use super::machine::{Flow, Machine, Next, at, finish};
use super::memory::{Keys, Memo};
use super::path::Reach;
use super::plan::{FullJoin, Loops, ids};
use super::planner::{Demand, Planner, Supply};
use super::reads::Reads;
use super::table::{TableScan, choose};
use crate::catalog::{SystemRow, SystemTable};
use crate::tree::{Column, Expr, ExprKind, JoinKind, Source, TableView};

pub(super) struct Scan<'q> {
    pub(super) source: &'q Source,
    pub(super) via: Via<'q>,
    pub(super) supply: Supply,
    pub(super) columns: Vec<Column>,
    /// The conditions that read only this source. They apply before rows are stored.
    pub(super) filters: Vec<&'q Expr>,
    /// The index of the stored rows. It only preselects, so the caller still tests the conditions.
    pub(super) equalities: Equalities<'q>,
    /// The inputs of the source and the lookup.
    pub(super) reads: Reads,
    /// Whether rows are stored only once they are needed again, so that a limit can end the source.
    streams_first: bool,
    /// Whether the source reads only as many rows as are consumed, so that they are never stored.
    is_limited: bool,
}

/// The plan of a source. Inner queries have theirs in [`Plans`](super::planner::Plans).
pub(super) enum Via<'q> {
    Source,
    Lookup(Lookup<'q>),
    Table(TableScan<'q>),
    Loops(Loops<'q>),
    FullJoin(Box<FullJoin<'q>>),
}

/// A search in a system table by a column that identifies an object.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'q> {
    position: usize,
    pub(super) value: &'q Expr,
    pub(super) is_list: bool,
}

impl<'q> Planner<'_, 'q> {
    /// Removes the conditions that the scan itself tests.
    pub(super) fn scan(
        &mut self,
        source: &'q Source,
        conditions: &mut Vec<&'q Expr>,
        demand: Demand<'q>,
        is_outermost: bool,
    ) -> Result<Scan<'q>> {
        let columns = self.plans.survey.keep_used(source.columns());
        let own = ids(&columns);
        let (via, supply) = self.via(source, conditions, &demand)?;
        let mut reads = self.plans.survey.source(source);
        reads.add(&self.inputs(&demand.tests).reads);
        if let Via::Lookup(lookup) = &via {
            reads.add(&self.reads(lookup.value));
        }
        let filters = conditions
            .extract_if(.., |condition| self.reads(condition).is_function_of(&own))
            .collect();
        Ok(Scan {
            source,
            columns,
            filters,
            equalities: self.equalities(conditions, &own),
            streams_first: is_outermost || !reads.is_empty() || matches!(via, Via::Lookup(_)),
            is_limited: demand.top.is_some()
                && !matches!(supply.reach, Reach::Nothing | Reach::Whole),
            via,
            supply,
            reads,
        })
    }

    /// Tries a demand on a source, whose plans the final [`Planner::scan`] replaces.
    pub(super) fn supply(&mut self, source: &'q Source, demand: &Demand<'q>) -> Result<Supply> {
        Ok(self.via(source, &[], demand)?.1)
    }

    /// Whether the source reads fewer rows for one demand than for another.
    pub(super) fn is_narrower(
        &mut self,
        source: &'q Source,
        one: &Demand<'q>,
        other: &Demand<'q>,
    ) -> Result<bool> {
        if let Source::Table { table, columns, .. } = source {
            return Ok(choose(table, columns, one).merit > choose(table, columns, other).merit);
        }
        Ok(self.supply(source, one)?.reach < self.supply(source, other)?.reach)
    }

    fn via(
        &mut self,
        source: &'q Source,
        conditions: &[&'q Expr],
        demand: &Demand<'q>,
    ) -> Result<(Via<'q>, Supply)> {
        Ok(match source {
            Source::Table { table, view: TableView::Current, columns, .. } => {
                let scan = self.table(table, columns, demand);
                let supply = scan.supply;
                (Via::Table(scan), supply)
            }
            Source::Table { .. } => return Err(Error::unsupported("a table's history here")),
            Source::System { .. } | Source::Function { .. } => {
                let lookup = Lookup::find(self, source, conditions);
                (lookup.map_or(Via::Source, Via::Lookup), Supply::default())
            }
            Source::Subquery { query, columns, .. } => {
                (Via::Source, self.query(query, columns, demand)?)
            }
            Source::Cte { id, columns } => (Via::Source, self.cte(source, *id, columns, demand)?),
            Source::Join(join) if join.kind == JoinKind::Full => {
                let join = self.full_join(join)?;
                let reach = join.left.supply.reach.max(join.right.supply.reach);
                (Via::FullJoin(Box::new(join)), Supply { reach, ..Supply::default() })
            }
            Source::Join(_) => {
                let loops = self.loops(source, None, demand, true)?;
                let supply = loops.supply;
                (Via::Loops(loops), supply)
            }
        })
    }
}

impl<'q> Scan<'q> {
    /// Lists the reads of user tables, except those of inner queries.
    pub(super) fn tables<'a>(&'a self, found: &mut Vec<&'a TableScan<'q>>) {
        match &self.via {
            Via::Table(scan) => found.push(scan),
            Via::Loops(loops) => loops.tables(found),
            Via::FullJoin(join) => {
                join.left.tables(found);
                join.right.tables(found);
            }
            Via::Source | Via::Lookup(_) => {}
        }
    }

    /// Whether the rows are kept for further runs.
    pub(super) fn is_stored(&self) -> bool {
        // An answer that depends on other rows is already stored, and has few others to skip.
        let is_looked_up = matches!(&self.via, Via::Table(_))
            && (!self.reads.is_empty() || self.equalities.probe.is_empty());
        !self.is_limited && !is_looked_up
    }

    pub(super) fn run(&'q self, machine: &Machine<'q>, next: Next<'_>) -> Flow {
        if !self.is_stored() {
            return self.stream(machine, next);
        }
        let memo = machine.scans.get(self, &|| Ok(Memo::default()))?;
        if memo.update(machine.reusable_inputs(&self.reads)) && self.streams_first {
            return self.stream(machine, next);
        }
        let stored = memo.get(&|| self.store(machine))?;
        for &position in self.candidates(machine, &stored)? {
            machine.check()?;
            machine.load(&self.columns, at(&stored.rows, position)?);
            next()?;
        }
        Ok(())
    }

    pub(super) fn store(&'q self, machine: &Machine<'q>) -> Result<Indexed<'q>> {
        let mut stored = Indexed::new(machine.budget);
        finish(self.stream(machine, &mut || {
            let key = key_of(&self.equalities.stored, &machine.evaluator())?;
            Ok(stored.push(key, machine.save(&self.columns))?)
        }))?;
        Ok(stored)
    }

    pub(super) fn candidates<'a>(
        &self,
        machine: &Machine<'q>,
        stored: &'a Indexed<'q>,
    ) -> Result<&'a [usize]> {
        if stored.rows.is_empty() {
            return Ok(&[]);
        }
        let key = key_of(&self.equalities.probe, &machine.evaluator())?;
        Ok(if key.is_some() { stored.positions(key) } else { &[] })
    }

    fn stream(&'q self, machine: &Machine<'q>, next: Next<'_>) -> Flow {
        machine.count_run(self, Place::Scan);
        let next: Next<'_> = &mut || {
            machine.check()?;
            if !machine.all_hold(&self.filters)? {
                return Ok(());
            }
            machine.count_row(self, Place::Scan);
            next()
        };
        match &self.via {
            Via::Table(scan) => machine.table_rows(scan, next),
            Via::Loops(loops) => machine.join(loops, next),
            Via::FullJoin(join) => machine.full_join(join, next),
            Via::Source | Via::Lookup(_) => self.stream_source(machine, next),
        }
    }

    fn stream_source(&self, machine: &Machine<'q>, next: Next<'_>) -> Flow {
        match self.source {
            Source::System { table, columns } => self.system_rows(machine, table, &mut |row| {
                machine.load(columns, row);
                next()
            }),
            Source::Subquery { query, columns, .. } => machine.query(query, &mut |row| {
                machine.load(columns, &row);
                next()
            }),
            Source::Cte { id, columns } => machine.cte(self.source, *id, &mut |row| {
                machine.load(columns, &row);
                next()
            }),
            Source::Function { calls, ordinality, .. } => {
                machine.table_functions(calls, *ordinality, next)
            }
            Source::Table { .. } | Source::Join(_) => {
                Err(Error::internal("a source has no plan").into())
            }
        }
    }

    fn system_rows(
        &self,
        machine: &Machine<'q>,
        table: &SystemTable,
        visit: &mut dyn FnMut(&SystemRow) -> Flow,
    ) -> Flow {
        let Via::Lookup(lookup) = self.via else {
            return machine.scope.rows(table)?.iter().try_for_each(visit);
        };
        let mut search = |value: &Value| -> Flow {
            machine.check()?;
            machine
                .scope
                .rows_where(table, lookup.position, value)?
                .iter()
                .try_for_each(&mut *visit)
        };
        let value = machine.value(lookup.value)?;
        let Value::Array(values) = &value else { return search(&value) };
        let mut seen = Keys::new(machine.budget);
        for value in values.iter() {
            if seen.insert(order::key(value, lookup.value.ty.scalar.into()))? {
                search(value)?;
            }
        }
        Ok(())
    }
}

impl<'q> Lookup<'q> {
    pub(super) fn find(
        planner: &mut Planner<'_, 'q>,
        source: &Source,
        conditions: &[&'q Expr],
    ) -> Option<Self> {
        let Source::System { table, columns } = source else { return None };
        let own = ids(columns);
        let position = |expr: &Expr| {
            let id = match &expr.kind {
                ExprKind::Cast(operand) if operand.ty == Type::NAME && expr.ty == Type::TEXT => {
                    &operand.kind
                }
                kind => kind,
            };
            let position = columns.iter().position(|column| *id == ExprKind::Column(column.id))?;
            is_identifying(&table.columns.get(position)?.name).then_some(position)
        };
        let equalities = planner.equalities(conditions, &own);
        for (column, value) in equalities.stored.into_iter().zip(equalities.probe) {
            if let Some(position) = position(column) {
                return Some(Self { position, value, is_list: false });
            }
        }
        conditions.iter().find_map(|condition| {
            let ExprKind::Quantified { operator, is_all: false, left, array } = &condition.kind
            else {
                return None;
            };
            let is_usable = operator.name == "="
                && have_same_keys(left.ty, array.ty.element()?)
                && planner.is_independent(array, &own);
            is_usable.then_some(Self { position: position(left)?, value: array, is_list: true })
        })
    }
}

/// Whether few rows of a system table share a value of this column.
fn is_identifying(column: &str) -> bool {
    matches!(
        column,
        "oid"
            | "objoid"
            | "relid"
            | "attrelid"
            | "adrelid"
            | "conrelid"
            | "indrelid"
            | "indexrelid"
            | "relname"
            | "typname"
            | "tablename"
            | "table_name"
    )
}
