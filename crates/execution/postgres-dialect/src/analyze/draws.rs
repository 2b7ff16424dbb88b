//! Keeps volatile queries from running again where the query around them does: in each iteration
//! of a recursion, and for each batch of a write's `on conflict` and `returning`.

use std::mem::replace;
use std::sync::Arc;

use breccia_postgres_values::Result;

use super::analyzer::{Analyzer, Role};
use super::queries::plain;
use crate::Analyzed;
use crate::tree::{Body, Cte, CteId, Expr, Part, Query, Select, Source, Varying};
use crate::write::{Draw, Formula};

/// Turns the volatile subqueries that read no varying column into queries of `with`.
pub(super) struct Hoisting<'c> {
    varying: Varying,
    /// The queries of `with` that would be out of scope.
    inner: Vec<CteId>,
    ctes: &'c mut Vec<Cte>,
}

impl<'c> Hoisting<'c> {
    /// The new queries are appended to `ctes`.
    pub(super) fn new(varying: Varying, ctes: &'c mut Vec<Cte>, inner: Vec<CteId>) -> Self {
        Self { varying, inner, ctes }
    }

    pub(super) fn visit(&mut self, analyzer: &mut Analyzer<'_>, part: Part<'_>) -> Result<bool> {
        let query = match part {
            Part::Select(select) => {
                self.varying.add(&select.columns());
                return Ok(true);
            }
            Part::With(cte) => {
                self.inner.push(cte.id);
                if cte.is_recursive {
                    return Ok(false);
                }
                &mut cte.query
            }
            Part::Subquery(query) => query,
            Part::Source(_) | Part::Expr(_) => return Ok(true),
        };
        let mut reads_inner = false;
        query.visit(&mut |part| Ok(note_read(&part, &self.inner, &mut reads_inner)))?;
        if reads_inner || !query.is_volatile() || self.varying.affects(query) {
            return Ok(true);
        }
        let id = CteId(analyzer.cte_count);
        analyzer.cte_count += 1;
        let reader = analyzer.reader_of(id, query)?;
        let query = replace(query, reader);
        self.ctes.push(Cte { id, name: "subquery".to_owned(), is_recursive: false, query });
        Ok(false)
    }
}

impl Analyzer<'_> {
    /// Returns the queries of `with` that the expressions of a formula need.
    pub(super) fn formula_ctes(
        &mut self,
        exprs: Vec<&mut Expr>,
        inputs: Varying,
        listed: &[Cte],
    ) -> Result<Vec<Cte>> {
        let ids = Vec::from_iter(listed.iter().map(|cte| cte.id));
        let mut reads_listed = false;
        let mut hoisted = Vec::new();
        let mut hoisting = Hoisting::new(inputs, &mut hoisted, Vec::new());
        for expr in exprs.into_iter().filter(|expr| expr.has_subquery()) {
            expr.visit(&mut |part| Ok(note_read(&part, &ids, &mut reads_listed)))?;
            expr.visit(&mut |part| hoisting.visit(self, part))?;
        }
        Ok(listed.iter().filter(|_| reads_listed).cloned().chain(hoisted).collect())
    }

    /// Lists the volatile queries of `with` in formulas. Each may read the earlier ones.
    pub(super) fn draws(&mut self, formulas: &[&Formula]) -> Result<Vec<Draw>> {
        let mut draws: Vec<Draw> = Vec::new();
        for ctes in formulas.iter().map(|formula| formula.ctes()) {
            for (count, cte) in (1..).zip(ctes) {
                if cte.query.is_volatile() && draws.iter().all(|draw| draw.id != cte.id) {
                    let mut query = self.reader_of(cte.id, &cte.query)?;
                    query.ctes.extend(ctes.iter().take(count).cloned());
                    let mut nodes = 0;
                    query.walk(&mut |_| nodes += 1);
                    self.spend(nodes * size_of::<Expr>())?;
                    let query = Arc::new(Analyzed::inner(query, &self.tables));
                    draws.push(Draw { id: cte.id, query });
                }
            }
        }
        Ok(draws)
    }

    /// Returns `select * from` a query of `with`.
    pub(super) fn reader_of(&mut self, id: CteId, query: &Query) -> Result<Query> {
        let columns = self.define_outputs(&query.outputs, &[], Role::Internal)?;
        let targets = columns.iter().copied().map(Expr::from).collect();
        let select =
            Select { from: Some(Source::Cte { id, columns }), targets, ..Select::default() };
        Ok(*plain(Body::Select(Box::new(select)), query.outputs.clone()))
    }
}

/// Notes whether a part reads one of these queries, and returns whether the search must go on.
fn note_read(part: &Part<'_>, ids: &[CteId], is_read: &mut bool) -> bool {
    *is_read |= matches!(part, Part::Source(Source::Cte { id, .. }) if ids.contains(id));
    !*is_read
}
