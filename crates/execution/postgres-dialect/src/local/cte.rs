//! The queries of `with`, including recursive ones.

use std::rc::Rc;

use breccia_postgres_values::Error;

use super::machine::{Emit, Flow, Machine, finish, row_key};
use super::memory::{Keys, Memo, Rows, address};
use super::query::body_types;
use crate::tree::{Body, Cte, CteId, Source};

/// The rows that a recursive query produced last.
pub(super) struct Iteration<'q> {
    /// A number that is unique in the statement, by which stored results notice new rows.
    pub(super) number: i64,
    rows: Rc<Rows<'q>>,
}

impl<'q> Machine<'q> {
    pub(super) fn cte(&self, reader: &Source, id: CteId, emit: Emit<'_>) -> Flow {
        let missing = || Error::internal("a query of WITH is not defined");
        let survey = &self.plans.survey;
        let is_recursive_reference = survey.recursive_references.contains(&address(reader));
        let usage = survey.ctes.get(&id).ok_or_else(missing)?;
        let cte = usage.cte;
        let inputs = self.inputs(&usage.reads);
        let rows = if is_recursive_reference {
            Rc::clone(&self.iterations.borrow().get(&id.0).ok_or_else(missing)?.rows)
        } else if usage.may_stream() {
            return self.produce(cte, emit);
        } else {
            let memo = self.ctes.get(cte, &|| Ok(Memo::default()))?;
            memo.update(Some(inputs));
            memo.get(&|| {
                let mut rows = Rows::new(self.budget);
                finish(self.produce(cte, &mut |row| Ok(rows.push(row)?)))?;
                Ok(rows)
            })?
        };
        rows.rows.iter().cloned().try_for_each(emit)
    }

    fn produce(&self, cte: &'q Cte, emit: Emit<'_>) -> Flow {
        let union = match &cte.query.body {
            Body::SetOperation(union) if cte.is_recursive => union,
            _ => return self.query(&cte.query, emit),
        };
        let types = body_types(&cte.query);
        let mut seen = Keys::new(self.budget);
        let mut term = &union.left;
        loop {
            let mut rows = Rows::new(self.budget);
            self.query(term, &mut |row| {
                if union.is_all || seen.insert(row_key(&row, &types)?)? {
                    rows.push(row.clone())?;
                    emit(row)?;
                }
                Ok(())
            })?;
            // The recursive term runs at least once, because it can have rows of its own.
            if rows.rows.is_empty() && std::ptr::eq(term, &union.right) {
                return Ok(());
            }
            let number = self.iteration_count.replace(self.iteration_count.get() + 1);
            self.iterations
                .borrow_mut()
                .insert(cte.id.0, Iteration { number, rows: Rc::new(rows) });
            term = &union.right;
        }
    }
}
