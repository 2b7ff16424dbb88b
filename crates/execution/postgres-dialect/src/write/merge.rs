//! The plan of a `merge`.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, Value};

use super::{Change, Identities, Insert, Layout, NewRow};
use crate::tree::Expr;
use crate::{Analyzed, Scope};

/// A `merge`.
#[derive(Debug)]
pub struct Merge {
    /// Returns a *match* for each row of the join that a clause changes: the `_key` and `_value` of
    /// the target or nulls, the position of the clause, the values of all clauses, and whatever
    /// else `returning` reads.
    pub query: Arc<Analyzed>,
    pub(crate) layout: Layout,
    pub(crate) clauses: Vec<MergeClause>,
    /// The position in a match after the values of the clauses.
    pub(crate) first_returned: usize,
}

#[derive(Debug)]
pub(crate) struct MergeClause {
    pub effect: MergeEffect,
    /// The position of the clause's first value in a match.
    pub first: usize,
}

#[derive(Debug)]
pub(crate) enum MergeEffect {
    Update(Change),
    Delete,
    /// One row, whose input is the match.
    Insert(Box<Insert>),
}

impl Merge {
    /// Whether a row may get another key.
    pub fn moves_rows(&self) -> bool {
        let moves =
            |it: &MergeClause| matches!(&it.effect, MergeEffect::Update(it) if it.moves_rows);
        self.clauses.iter().any(moves)
    }

    /// The number of identities that a column needs for a match.
    pub fn identities_needed(&self, found: &[Value], column: usize) -> usize {
        match self.clause(found).map(|clause| &clause.effect) {
            Ok(MergeEffect::Update(change)) => usize::from(change.identities.contains(&column)),
            Ok(MergeEffect::Insert(insert)) => insert.identities_needed(column),
            Ok(MergeEffect::Delete) | Err(_) => 0,
        }
    }

    /// Computes the row that a match leaves, given the target's row if there is one.
    pub fn apply(
        &self,
        found: &[Value],
        old: Option<Vec<Value>>,
        identities: &mut Identities,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Option<NewRow>> {
        let clause = self.clause(found)?;
        let mut row = match &clause.effect {
            MergeEffect::Delete => None,
            MergeEffect::Insert(insert) => {
                insert.propose(&[found.to_vec()], identities, parameters, scope)?.pop()
            }
            MergeEffect::Update(change) => {
                let mut row = old.ok_or_else(|| Error::internal("an update has no row"))?;
                let mut values = found.iter().skip(clause.first).cloned();
                change.assign(&self.layout, &mut row, &mut values, identities)?;
                Some(row)
            }
        };
        row.as_mut().map(|row| self.layout.finish(row)).transpose()
    }

    /// Returns the inputs of `returning` that follow the rows: the action, and values of the source.
    pub fn returned(&self, found: &[Value]) -> Result<Vec<Value>> {
        let action = match self.clause(found)?.effect {
            MergeEffect::Update(_) => "UPDATE",
            MergeEffect::Delete => "DELETE",
            MergeEffect::Insert(_) => "INSERT",
        };
        let queried = found.iter().skip(self.first_returned).cloned();
        Ok([Value::from(action)].into_iter().chain(queried).collect())
    }

    pub(super) fn roots<'a>(&'a self, roots: &mut Vec<&'a Expr>) {
        self.query.query.roots(roots);
        for clause in &self.clauses {
            if let MergeEffect::Insert(insert) = &clause.effect {
                roots.extend(insert.rows.iter().flatten().flatten());
            }
        }
    }

    fn clause(&self, found: &[Value]) -> Result<&MergeClause> {
        let position = found.get(2).and_then(|it| usize::try_from(it.int().ok()?).ok());
        let clause = position.and_then(|position| self.clauses.get(position));
        clause.ok_or_else(|| Error::internal("a match has no clause"))
    }
}
