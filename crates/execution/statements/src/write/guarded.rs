//! The general form of every write: this node computes the rows, and guards those that it has read.

use std::sync::Arc;

use breccia_postgres_dialect::Scope;
use breccia_postgres_dialect::write::{
    Identities, Merge, NewRow, Operation, TableWrite, row_width,
};
use breccia_postgres_values::{Result, Value, meter};
use breccia_schema::Schema;
use breccia_types::RequestError;
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent, Report};
use breccia_types::kv::{Expiry, Row};
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use bytes::Bytes;

use super::Execution;
use super::edits::EditList;
use super::results::RowDecoder;
use crate::errors::definite;
use crate::rows::{draw, note_drawn};
use crate::transaction::outgrown;

/// A row that the statement inserts, updates or deletes.
pub(super) struct Match {
    pub(super) old: Option<Row>,
    new: Option<NewRow>,
    /// The assigned values, followed by what `returning` reads from the query. Once the match is
    /// complete, this is the whole input of `returning`.
    values: Vec<Value>,
}

/// Turns matches into edits.
pub(super) struct Guarded<'a> {
    execution: &'a Execution<'a>,
    list: EditList,
    insert: Arc<Action>,
    update: Arc<Action>,
    delete: Arc<Action>,
    /// The two halves of moving a row to another key.
    depart: Arc<Action>,
    arrive: Arc<Action>,
    /// The inserts of a `merge`, which fail on a duplicate.
    additions: Arc<Action>,
    pub(super) has_moved: bool,
}

impl Match {
    pub(super) fn of(old: Row, values: Vec<Value>) -> Self {
        Self { old: Some(old), new: None, values }
    }

    pub(super) fn inserted(new: NewRow) -> Self {
        Self { old: None, new: Some(new), values: Vec::new() }
    }

    /// A row of the source of a `merge` that matches no row of the table.
    pub(super) const fn unpaired(values: Vec<Value>) -> Self {
        Self { old: None, new: None, values }
    }

    /// Like [`Match::complete`], for a `merge`, whose `values` are the whole row of its query.
    fn complete_merge(
        &mut self,
        (write, merge): (&TableWrite, &Merge),
        decoder: &mut RowDecoder,
        identities: &mut Identities,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<()> {
        let found = std::mem::take(&mut self.values);
        let old = self.old.as_ref().map(|old| decoder.row(&old.key, &old.value)).transpose()?;
        self.new = merge.apply(&found, old.clone(), identities, parameters, scope)?;
        meter::retain(self.new.as_ref().map_or(0, |new| new.value.len()))?;
        if !write.is_reported() {
            let new = self.new.as_ref().map(|new| decoder.row(&new.key, &new.value)).transpose()?;
            for row in [new.clone().or_else(|| old.clone()), old, new] {
                self.values
                    .extend(row.unwrap_or_else(|| vec![Value::Null; row_width(&write.table)]));
            }
            self.values.extend(merge.returned(&found)?);
        }
        Ok(())
    }

    fn complete(
        &mut self,
        write: &TableWrite,
        decoder: &mut RowDecoder,
        identities: &mut Identities,
    ) -> Result<()> {
        let mut values = std::mem::take(&mut self.values).into_iter();
        if let (Some(old), Some(change), Some(layout)) = (&self.old, write.change(), write.layout())
        {
            let mut row = decoder.row(&old.key, &old.value)?;
            let assigned = change.assign(layout, &mut row, &mut values, identities);
            assigned.map_err(|error| layout.in_row(error, &old.key))?;
            meter::retain(self.new.insert(layout.finish(&mut row)?).value.len())?;
        }
        if write.is_reported() {
            return Ok(());
        }
        if let Some(new) = &self.new {
            self.values = decoder.row(&new.key, &new.value)?;
        }
        if let Some(old) = &self.old {
            self.values.extend(decoder.row(&old.key, &old.value)?);
        }
        self.values.resize(2 * row_width(&write.table), Value::Null);
        self.values.extend(values);
        Ok(())
    }
}

impl<'a> Guarded<'a> {
    /// Fails if a constant of the change or of `returning` does, even though no row may match.
    pub(super) async fn start(execution: &'a Execution<'a>) -> Result<Self> {
        let write = Arc::clone(execution.write);
        let folding = execution.compute(move |parameters, scope| {
            if let Some(change) = write.change() {
                change.fold(write.layout(), parameters, scope)?;
            }
            write.returning.as_ref().map_or(Ok(()), |it| it.check_constants(parameters, scope))
        });
        folding.await?;
        let delete = execution.action(IfAbsent::Skip, IfPresent::Delete);
        Ok(Self {
            execution,
            list: execution.empty_list(),
            insert: Arc::new(execution.action(IfAbsent::Insert, IfPresent::Skip)),
            update: Arc::new(execution.action(IfAbsent::Skip, IfPresent::Replace)),
            depart: Arc::new(Action { report: Report::Nothing, ..delete.clone() }),
            arrive: Arc::new(execution.action(IfAbsent::Insert, IfPresent::Fail)),
            additions: Arc::new(execution.action(IfAbsent::Insert, IfPresent::Fail)),
            delete: Arc::new(delete),
            has_moved: false,
        })
    }

    pub(super) async fn add(&mut self, matches: Vec<Match>) -> Result<()> {
        let execution = self.execution;
        let mut edits = Vec::with_capacity(matches.len());
        let mut inputs = Vec::with_capacity(matches.len());
        for Match { old, new, values } in execution.complete(matches).await? {
            self.push_edits(old, new, &mut edits);
            inputs.push(values);
        }
        self.list.add(execution.write, edits).await?;
        match &execution.write.returning {
            Some(formula) if !execution.write.is_reported() => {
                let rows = execution.apply(formula, inputs).await?;
                let rows = rows.into_iter().flatten().collect();
                self.list.add_returned(rows).await
            }
            _ => Ok(()),
        }
    }

    fn push_edits(&mut self, old: Option<Row>, new: Option<NewRow>, edits: &mut Vec<Edit>) {
        let table = self.execution.table.to_ref();
        let edit = |key, action: &Arc<Action>| Edit::new(table, key, Arc::clone(action));
        let guard = Guard::Value(old.as_ref().map(|old| old.value.clone()));
        match (old, new) {
            (Some(old), Some(new)) if old.key != new.key => {
                self.has_moved = true;
                let mut arrival = Edit { row: new.value, ..edit(new.key, &self.arrive) };
                if let (Some(time), Expiry::Never) = (old.expires_at, self.arrive.expiry) {
                    Arc::make_mut(&mut arrival.action).expiry = Expiry::At(time);
                }
                edits.extend([Edit { guard, ..edit(old.key, &self.depart) }, arrival]);
            }
            (None, Some(new)) if matches!(self.execution.write.operation, Operation::Merge(_)) => {
                edits.push(Edit { row: new.value, ..edit(new.key, &self.additions) });
            }
            (old, Some(new)) => {
                let action = if old.is_some() { &self.update } else { &self.insert };
                edits.push(Edit { guard, row: new.value, ..edit(new.key, action) });
            }
            (old, None) => {
                edits.extend(old.map(|old| Edit { guard, ..edit(old.key, &self.delete) }));
            }
        }
    }

    /// Moved rows arrive after the other changes, and the new rows of a `merge` last, so that each
    /// can take a key that another row has left.
    pub(super) fn finish(mut self) -> EditList {
        if self.has_moved || matches!(self.execution.write.operation, Operation::Merge(_)) {
            self.list.edits.sort_by_key(|Edit { action, .. }| {
                (action.if_present == IfPresent::Fail, Arc::ptr_eq(action, &self.additions))
            });
        }
        self.list
    }
}

impl Execution<'_> {
    /// Computes the new rows of updates, and the inputs of `returning`.
    async fn complete(&self, mut matches: Vec<Match>) -> Result<Vec<Match>> {
        let mut identities = Identities::default();
        if let Some(schema) = &self.write.table.schema {
            let needed = |column| match (&self.write.operation, self.write.change()) {
                (Operation::Merge(merge), _) => {
                    matches.iter().map(|it| merge.identities_needed(&it.values, column)).sum()
                }
                (_, Some(change)) if change.identities.contains(&column) => {
                    matches.iter().filter(|found| found.old.is_some()).count()
                }
                _ => 0,
            };
            identities = self.draw(schema, &needed).await?;
        }
        let write = Arc::clone(self.write);
        let mut decoder = self.decoder();
        self.compute(move |parameters, scope| {
            for found in &mut matches {
                if let Operation::Merge(merge) = &write.operation {
                    let plan = (&*write, &**merge);
                    found.complete_merge(plan, &mut decoder, &mut identities, parameters, scope)?;
                } else {
                    found.complete(&write, &mut decoder, &mut identities)?;
                }
            }
            Ok(matches)
        })
        .await
    }

    /// Draws as many numbers as `needed` returns for the position of each identity column.
    pub(super) async fn draw(
        &self,
        schema: &Schema,
        needed: &(dyn Fn(usize) -> usize + Sync),
    ) -> Result<Identities> {
        let identities = draw(&self.statements.node, &self.table, schema, needed).await?;
        note_drawn(self.request, &self.write.table.name, schema, &identities);
        Ok(identities)
    }

    pub(super) async fn stored_rows(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>> {
        let node = &self.statements.node;
        let found = match self.request.transaction {
            Some(transaction) => transaction.committed(node, &self.table, keys).await,
            None => node.scans().get_latest(&self.table, keys, TRANSACTION_BYTES_MAX).await,
        };
        let mut rows = found.map_err(|error| match error {
            RequestError::InvalidArgument { argument: "keys", .. } => outgrown(),
            error => definite(error),
        })?;
        if let Some(transaction) = self.request.transaction {
            transaction.check_present(&self.table, &rows).await.map_err(definite)?;
            transaction.substitute(&self.table, keys, &mut rows);
        }
        Ok(rows)
    }
}
