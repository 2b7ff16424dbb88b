//! Reads one source: directly, through an index of the catalog, or from a stored copy.

use breccia_postgres_values::{Error, Result, Type, Value, order};

use super::index::{Equalities, Indexed, have_same_keys, key_of};
use super::machine::{Flow, Machine, Next, at, finish};
use super::memory::{Keys, Memo};
use super::plan::ids;
use super::reads::Reads;
use crate::catalog::{SystemRow, SystemTable};
use crate::tree::{Column, Expr, ExprKind, JoinKind, Source};

pub(super) struct Scan<'q> {
    source: &'q Source,
    pub(super) columns: Vec<Column>,
    pub(super) lookup: Option<Lookup<'q>>,
    /// The conditions that read only this source. They apply before rows are stored.
    filters: Vec<&'q Expr>,
    /// The index of the stored rows. It only preselects, so the caller still tests the conditions.
    pub(super) equalities: Equalities<'q>,
    /// The inputs of the source and the lookup.
    pub(super) reads: Reads,
    /// Whether rows are stored only once they are needed again, so that a limit can end the source.
    streams_first: bool,
    stored: Memo<Indexed<'q>>,
}

/// A search in a system table by a column that identifies an object.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'q> {
    position: usize,
    value: &'q Expr,
    pub(super) is_list: bool,
}

impl<'q> Scan<'q> {
    /// Removes the conditions that the scan itself tests.
    pub(super) fn new(
        machine: &Machine<'q>,
        source: &'q Source,
        conditions: &mut Vec<&'q Expr>,
        is_outermost: bool,
    ) -> Self {
        let columns = machine.used(source.columns());
        let own = ids(&columns);
        let lookup = Lookup::find(machine, source, conditions);
        let mut reads = machine.survey.borrow_mut().source(source);
        if let Some(lookup) = lookup {
            reads.add(&machine.reads(lookup.value));
        }
        let filters = conditions
            .extract_if(.., |condition| machine.reads(condition).is_function_of(&own))
            .collect();
        Self {
            source,
            columns,
            lookup,
            filters,
            equalities: machine.equalities(conditions, &own),
            streams_first: is_outermost || !reads.is_empty() || lookup.is_some(),
            reads,
            stored: Memo::default(),
        }
    }

    pub(super) fn run(&self, machine: &Machine<'q>, next: Next<'_>) -> Flow {
        if self.stored.update(machine.reusable_inputs(&self.reads)) && self.streams_first {
            return self.stream(machine, next);
        }
        let stored = self.stored.get(&|| self.store(machine))?;
        for &position in self.candidates(machine, &stored)? {
            machine.check()?;
            machine.load(&self.columns, at(&stored.rows, position)?);
            next()?;
        }
        Ok(())
    }

    pub(super) fn store(&self, machine: &Machine<'q>) -> Result<Indexed<'q>> {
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

    fn stream(&self, machine: &Machine<'q>, next: Next<'_>) -> Flow {
        let next: Next<'_> = &mut || {
            machine.check()?;
            if machine.all_hold(&self.filters)? { next() } else { Ok(()) }
        };
        match self.source {
            Source::Table { .. } => Err(Error::internal("a user table cannot be read here").into()),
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
            Source::Join(join) if join.kind == JoinKind::Full => machine.full_join(join, next),
            Source::Join(_) => {
                let plan = machine
                    .nested_joins
                    .get(self.source, &|| machine.plan(self.source, None, true))?;
                machine.join(&plan, next)
            }
        }
    }

    fn system_rows(
        &self,
        machine: &Machine<'q>,
        table: &SystemTable,
        visit: &mut dyn FnMut(&SystemRow) -> Flow,
    ) -> Flow {
        let Some(lookup) = self.lookup else {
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
    fn find(machine: &Machine<'q>, source: &Source, conditions: &[&'q Expr]) -> Option<Self> {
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
        let equalities = machine.equalities(conditions, &own);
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
                && machine.is_independent(array, &own);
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
