//! The `set` and `where` clauses of an update, an upsert or a deletion.

use breccia_postgres_values::{Result, Value};
use breccia_schema::Schema;

use super::{Identities, Layout, Place};
use crate::Scope;
use crate::translate::folded;
use crate::tree::{Expr, ExprKind};

/// What happens to a row that exists. A column of that row has its position as its `ColumnId`.
#[derive(Clone, Debug, Default)]
pub struct Change {
    pub(crate) filter: Option<Expr>,
    pub(crate) assignments: Vec<Assignment>,
    /// The positions of the identity columns that get new numbers.
    pub identities: Vec<usize>,
    /// Whether a row may get another key.
    pub moves_rows: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub columns: Vec<usize>,
    /// The value of the only column, or else a record that may be null. No modifier is applied.
    pub value: Expr,
    pub place: Place,
    pub subscripts: Vec<Expr>,
}

impl Assignment {
    pub(crate) const fn whole(columns: Vec<usize>, value: Expr) -> Self {
        Self { columns, value, place: Place::Whole, subscripts: Vec::new() }
    }
}

impl Change {
    pub(crate) fn values(&self) -> Vec<Expr> {
        let all =
            self.assignments.iter().flat_map(|it| [&it.value].into_iter().chain(&it.subscripts));
        all.cloned().collect()
    }

    /// The positions of the columns that are assigned.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> + '_ {
        self.assignments.iter().flat_map(|it| &it.columns).chain(&self.identities).copied()
    }

    /// The positions of the generated columns that must be computed again.
    pub(crate) fn regenerated<'a>(
        &'a self,
        schema: &'a Schema,
    ) -> impl Iterator<Item = usize> + 'a {
        schema.columns.iter().enumerate().filter_map(|(position, column)| {
            let read = column.generation.as_ref()?.formula.columns.iter();
            let mut inputs = read.filter_map(|id| schema.position_of(*id)).chain([position]);
            inputs.any(|input| self.columns().any(|it| it == input)).then_some(position)
        })
    }

    pub(crate) fn regenerates(&self, schema: &Schema) -> bool {
        self.regenerated(schema).next().is_some()
    }

    pub(crate) fn has_subscripts(&self) -> bool {
        self.assignments.iter().any(|it| it.place != Place::Whole)
    }

    /// Changes `row`, and consumes one of `values` for each assignment and each subscript.
    pub fn assign(
        &self,
        layout: &Layout,
        row: &mut [Value],
        values: &mut dyn Iterator<Item = Value>,
        identities: &mut Identities,
    ) -> Result<()> {
        self.assign_values(layout, row, values)?;
        self.identities.iter().try_for_each(|it| layout.set(row, *it, identities.take(*it)?))
    }

    /// Like [`Change::assign`], but the columns that get new identities become null.
    pub fn assign_values(
        &self,
        layout: &Layout,
        row: &mut [Value],
        values: &mut dyn Iterator<Item = Value>,
    ) -> Result<()> {
        for Assignment { columns, place, subscripts, .. } in &self.assignments {
            let value = values.next().unwrap_or_default();
            if let [column] = columns.as_slice() {
                let subscripts = Vec::from_iter((&mut *values).take(subscripts.len()));
                let old = row.get_mut(*column).map(std::mem::take).unwrap_or_default();
                layout.set(row, *column, place.assign(old, &subscripts, value)?)?;
                continue;
            }
            let fields = value.record().unwrap_or_default();
            for (index, column) in columns.iter().enumerate() {
                layout.set(row, *column, fields.get(index).map(|it| it.value.clone()).into())?;
            }
        }
        self.identities.iter().try_for_each(|it| layout.set(row, *it, Value::Null))
    }

    /// Evaluates all that is the same for every row. As in PostgreSQL, a constant that fails or does
    /// not fit its column is an error even if no row matches.
    pub fn fold(
        &self,
        layout: Option<&Layout>,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Self> {
        let mut assignments = Vec::new();
        for Assignment { columns, value, place, subscripts } in &self.assignments {
            let value = folded(value, parameters, scope)?;
            if let (ExprKind::Constant(value), [column], Some(layout), Place::Whole) =
                (&value.kind, columns.as_slice(), layout, place)
            {
                layout.fit(*column, value.clone())?;
            }
            let subscripts = subscripts.clone();
            assignments.push(Assignment {
                columns: columns.clone(),
                value,
                place: *place,
                subscripts,
            });
        }
        let filter = self.filter.as_ref().map(|it| folded(it, parameters, scope)).transpose()?;
        let identities = self.identities.clone();
        Ok(Self { filter, assignments, identities, moves_rows: self.moves_rows })
    }

    /// The conditions that must all be true for the filter to hold.
    pub(super) fn conditions(&self) -> Vec<&Expr> {
        let mut conditions = Vec::new();
        let mut pending = Vec::from_iter(&self.filter);
        while let Some(next) = pending.pop() {
            match &next.kind {
                ExprKind::And(parts) => pending.extend(parts.iter().rev()),
                ExprKind::Constant(Value::Bool(true)) => {}
                _ => conditions.push(next),
            }
        }
        conditions
    }
}
