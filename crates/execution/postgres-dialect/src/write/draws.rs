//! The volatile queries of `with` that a write runs in advance, so that its search, its
//! `on conflict` and its `returning` all see the same rows.

use std::sync::Arc;

use breccia_postgres_values::{Type, Value};

use crate::Analyzed;
use crate::tree::{Body, CteId, Expr, Output, Query};

/// A volatile query of `with`.
#[derive(Debug)]
pub struct Draw {
    /// The ID by which queries read the rows.
    pub id: CteId,
    /// Returns the rows. It must be filled with those of the earlier draws.
    pub query: Arc<Analyzed>,
}

/// The rows of the draws that have run.
#[derive(Clone, Debug, Default)]
pub struct Drawn(Vec<(CteId, Arc<[Vec<Value>]>)>);

impl Drawn {
    /// Records the result of a draw or a stage.
    pub fn add(&mut self, id: CteId, rows: Vec<Vec<Value>>) {
        self.0.push((id, rows.into()));
    }

    /// Whether no draw has run.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Copies a query of the write, with constant rows in the place of each draw.
    pub fn fill(&self, analyzed: &Analyzed) -> Analyzed {
        let mut query = analyzed.query.clone();
        for cte in &mut query.ctes {
            if let Some((_, rows)) = self.0.iter().find(|(id, _)| *id == cte.id) {
                cte.query = constant_rows(rows, &cte.query.outputs);
                cte.is_recursive = false;
            }
        }
        Analyzed::inner(query, &analyzed.tables)
    }
}

pub(crate) fn constant_rows(rows: &[Vec<Value>], outputs: &[Output]) -> Query {
    let constants = |row: &Vec<Value>| {
        let cells = row.iter().zip(outputs);
        Vec::from_iter(cells.map(|(value, output)| Expr::constant(value.clone(), output.ty)))
    };
    let mut list = Vec::from_iter(rows.iter().map(constants));
    // `values` needs a row, which the limit removes.
    list.extend(rows.is_empty().then(|| constants(&vec![Value::Null; outputs.len()])));
    let mut query = Query::unnamed(Vec::new(), Body::Values(list));
    query.limit = rows.is_empty().then(|| Expr::constant(Value::Int(0), Type::INT8));
    query
}
