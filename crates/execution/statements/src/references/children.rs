//! Searches the latest children of suspects.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use breccia_postgres_dialect::write::children_query;
use breccia_postgres_values::{Result, Value};
use breccia_schema::error_of;
use breccia_sql::postgres::user_table;
use breccia_types::lock::RowMode;
use bytes::Bytes;
use futures::TryStreamExt;

use super::{Checker, Link};
use crate::Statements;
use crate::load::Batches;
use crate::reader::Locked;
use crate::transaction::{Suspect, conflict};
use crate::write::bytes_of;

/// A running search for the children of some suspects.
pub(super) struct Search<'a, 's> {
    link: &'a Link,
    /// The first suspect with each value and its position, by the spelling in the child's types.
    wanted: HashMap<Vec<u8>, (usize, &'s Suspect)>,
    /// Also has rows that only share some columns with a value. `None` if no row can match.
    rows: Option<Batches<'a>>,
}

/// A row that had the value of a suspect when the search saw it.
pub(super) struct Child<'s> {
    pub(super) key: Bytes,
    pub(super) spelled: Vec<u8>,
    /// The position of the suspect in the search.
    rank: usize,
    pub(super) suspect: &'s Suspect,
}

impl<'a> Checker<'a> {
    /// Returns an executor that sees the latest commits, and the transaction's present changes.
    pub(super) fn reader(&self) -> Statements {
        let mut overlay = self.transaction.overlay();
        overlay.set_snapshot(None);
        let Statements { node, sql, .. } = self.statements.clone();
        Statements { node, sql: sql.with_overlay(overlay.clone()), overlay: Some(overlay) }
    }

    pub(super) async fn search<'l, 's>(
        &self,
        reader: &Statements,
        link: &'l Link,
        suspects: &[&'s Suspect],
    ) -> Result<Search<'l, 's>>
    where
        'a: 'l,
    {
        let child = &link.child;
        let context = self.request.host.scope().context;
        let mut wanted = HashMap::new();
        let mut lists = vec![Vec::new(); child.positions.len()];
        for (rank, &suspect) in suspects.iter().enumerate() {
            let Some(values) = child.adopt(&suspect.values, link.origin(suspect), context) else {
                continue;
            };
            wanted.entry(child.spell(&values)).or_insert_with(|| {
                lists.iter_mut().zip(values).for_each(|(list, value)| list.push(value));
                (rank, suspect)
            });
        }
        if wanted.is_empty() {
            return Ok(Search { link, wanted, rows: None });
        }
        let mut tested = Vec::new();
        let mut parameters = Vec::new();
        for ((position, ty), list) in child.positions.iter().zip(&child.types).zip(lists) {
            if !ty.is_array && !list.iter().any(Value::is_null) {
                tested.push(*position);
                parameters.push(Value::Array(list.into()));
            }
        }
        let table = Arc::new(user_table(&reader.node, &child.table));
        if table.schema.as_ref() != Some(&child.schema) {
            return Err(conflict("a concurrent change to a table"));
        }
        let read = child.positions.clone();
        let analyzing =
            self.request.compute(move |scope, _| children_query(&table, &read, &tested, scope));
        let query = Arc::new(analyzing.await?);
        let rows =
            reader.read(&query, &parameters.into(), self.request, &Locked::default()).await?;
        Ok(Search { link, wanted, rows: Some(rows) })
    }

    /// Returns whether each suspect may have a child. No row is locked.
    pub(super) async fn have_children(
        &self,
        link: &Link,
        suspects: &[Suspect],
    ) -> Result<Vec<bool>> {
        let all = Vec::from_iter(suspects);
        let mut search = self.search(&self.reader(), link, &all).await?;
        let mut found = HashSet::new();
        while found.len() < search.wanted.len()
            && let Some(children) = self.request.interruptible(search.next()).await?
        {
            found.extend(children.into_iter().map(|child| child.spelled));
        }
        let context = self.request.host.scope().context;
        let has_child = |suspect: &Suspect| {
            let values = link.child.adopt(&suspect.values, link.origin(suspect), context);
            values.is_some_and(|values| found.contains(&link.child.spell(&values)))
        };
        Ok(suspects.iter().map(has_child).collect())
    }

    /// Returns a suspect that has a child, after waiting for any transaction that deletes that row.
    pub(super) async fn find_referenced<'s>(
        &self,
        link: &Link,
        suspects: &[&'s Suspect],
    ) -> Result<Option<&'s Suspect>> {
        if suspects.is_empty() {
            return Ok(None);
        }
        let mut search = self.search(&self.reader(), link, suspects).await?;
        let mut codec = link.child.codec();
        while let Some(mut children) = self.request.interruptible(search.next()).await? {
            // PostgreSQL reports the first row of the statement.
            children.sort_by_key(|child| child.rank);
            for Child { key, spelled, suspect, .. } in children {
                for row in self.lock(&link.child, &[key], RowMode::KeyShare).await? {
                    let row = codec.decode(&row.key, &row.value).map_err(|it| error_of(&it))?;
                    if link.child.spell(&link.child.values_of(&row)) == spelled {
                        return Ok(Some(suspect));
                    }
                }
            }
        }
        Ok(None)
    }
}

impl<'s> Search<'_, 's> {
    /// Returns `None` after the last batch.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Child<'s>>>> {
        let Some(rows) = &mut self.rows else { return Ok(None) };
        let Some(batch) = rows.try_next().await? else { return Ok(None) };
        let mut children = Vec::new();
        for row in batch {
            let spelled = self.link.child.spell(row.get(1..).unwrap_or_default());
            if let Some(&(rank, suspect)) = self.wanted.get(&spelled) {
                children.push(Child { key: bytes_of(row.first())?, spelled, rank, suspect });
            }
        }
        Ok(Some(children))
    }
}
