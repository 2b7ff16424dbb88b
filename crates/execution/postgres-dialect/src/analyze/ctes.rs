//! The queries of `with`, and the rules for recursion.

use breccia_postgres_values::{Error, Result, SqlState};

use super::analyzer::{Analyzer, Clause, Role};
use super::coercion::or_text;
use super::containers::Shape;
use super::draws::Hoisting;
use super::fail;
use super::sources::rename;
use crate::syntax::ast::{self, Alias};
use crate::tree::{Body, Cte, CteId, Output, Query, Source, Varying};

/// A query of `with` that is in scope.
pub(super) struct CteEntry<'a> {
    alias: &'a Alias,
    id: CteId,
    depth: usize,
    stage: Stage,
    outputs: Vec<Output>,
    shapes: Vec<Shape>,
}

/// The progress of a query's analysis, which decides what a reference to its name means.
#[derive(Clone, Copy, PartialEq)]
enum Stage {
    /// Without `recursive`, the name is not visible until the query is done.
    Hidden,
    Waiting,
    FirstTerm,
    RecursiveTerm,
    /// The recursive term has read the query.
    Recursed,
    Done,
    /// A write without `returning`.
    Unreadable,
}

impl<'a> Analyzer<'a> {
    pub(super) fn with(&mut self, syntax: &'a ast::Query) -> Result<Vec<Cte>> {
        let first = self.ctes.len();
        let stage = if syntax.is_recursive { Stage::Waiting } else { Stage::Hidden };
        for ast::Cte { alias, position, .. } in &syntax.ctes {
            position.locate(self.check_cte_name(first, alias))?;
            self.ctes.push(CteEntry {
                alias,
                id: CteId(self.cte_count),
                depth: self.depth(),
                stage,
                outputs: Vec::new(),
                shapes: Vec::new(),
            });
            self.cte_count += 1;
        }
        let mut ctes = Vec::new();
        for (index, cte) in (first..).zip(&syntax.ctes) {
            if syntax.is_recursive {
                self.entry(index)?.stage = Stage::FirstTerm;
            }
            let query = self.open_query(&cte.query, syntax.is_recursive.then_some(index))?;
            let mut cte = cte.position.locate(self.finish_cte(index, *query))?;
            if cte.is_recursive
                && cte.query.ctes.is_empty()
                && let Body::SetOperation(union) = &mut cte.query.body
                && union.right.is_volatile()
            {
                let mut hoisting = Hoisting::new(Varying::default(), &mut ctes, vec![cte.id]);
                union.right.visit(&mut |part| hoisting.visit(self, part))?;
            }
            ctes.push(cte);
        }
        Ok(ctes)
    }

    /// Fails if one of the queries from `first` on has the name.
    pub(super) fn check_cte_name(&self, first: usize, alias: &Alias) -> Result<()> {
        if self.ctes.iter().skip(first).any(|entry| entry.alias.name == alias.name) {
            let message = format!("WITH query name \"{}\" specified more than once", alias.name);
            return fail(SqlState::DUPLICATE_ALIAS, message);
        }
        Ok(())
    }

    /// Lets later queries read the result of a write, if it has one.
    pub(super) fn declare_write(
        &mut self,
        alias: &'a Alias,
        outputs: Option<&[Output]>,
    ) -> Result<CteId> {
        let id = CteId(self.cte_count);
        self.cte_count += 1;
        let stage = if outputs.is_some() { Stage::Done } else { Stage::Unreadable };
        let mut outputs = outputs.unwrap_or_default().to_vec();
        rename(outputs.iter_mut().map(|output| &mut output.name).collect(), alias)?;
        self.ctes.push(CteEntry { alias, id, depth: 0, stage, outputs, shapes: Vec::new() });
        Ok(id)
    }

    fn entry(&mut self, index: usize) -> Result<&mut CteEntry<'a>> {
        self.ctes.get_mut(index).ok_or_else(|| Error::internal("a WITH query is out of scope"))
    }

    /// Lets the recursive term read the query, whose columns the first term has decided.
    pub(super) fn start_recursion(&mut self, index: usize, first_term: &Query) -> Result<()> {
        let entry = self.entry(index)?;
        entry.stage = Stage::RecursiveTerm;
        entry.describe(first_term)
    }

    fn finish_cte(&mut self, index: usize, mut query: Query) -> Result<Cte> {
        self.settle_outputs(&mut query)?;
        let shapes = self.shapes(&query);
        let entry = self.entry(index)?;
        let is_recursive = entry.stage == Stage::Recursed;
        if is_recursive
            && (!query.order_by.is_empty() || query.limit.is_some() || query.offset.is_some())
        {
            return Err(Error::unsupported("ORDER BY, LIMIT or OFFSET in a recursive query"));
        }
        for (first, overall) in entry.outputs.iter().zip(&query.outputs).filter(|_| is_recursive) {
            if first.ty != overall.ty || first.modifier != overall.modifier {
                let message = format!(
                    "column \"{}\" of a recursive query starts as {}, but becomes {}",
                    first.name,
                    first.ty.format(first.modifier),
                    overall.ty
                );
                return Err(Error::new(SqlState::DATATYPE_MISMATCH, message)
                    .with_hint("Cast the column in the first term."));
            }
        }
        entry.describe(&query)?;
        entry.shapes = shapes;
        entry.stage = Stage::Done;
        Ok(Cte { id: entry.id, name: entry.alias.name.clone(), is_recursive, query })
    }

    pub(super) fn cte_source(&mut self, name: &str) -> Result<Option<Source>> {
        let Some(entry) = self
            .ctes
            .iter_mut()
            .rfind(|entry| entry.stage != Stage::Hidden && entry.alias.name == name)
        else {
            return Ok(None);
        };
        let is_in_expression =
            self.outer.iter().skip(entry.depth).any(|level| level.clause != Clause::From);
        match entry.stage {
            Stage::Done => {}
            Stage::RecursiveTerm if !is_in_expression => entry.stage = Stage::Recursed,
            Stage::Unreadable => {
                let message = format!("WITH query \"{name}\" does not have a RETURNING clause");
                return fail(SqlState::FEATURE_NOT_SUPPORTED, message);
            }
            Stage::Waiting => return Err(Error::unsupported("reading a later query of WITH")),
            _ => {
                return fail(
                    SqlState::INVALID_RECURSION,
                    format!(
                        "query \"{name}\" may read itself only once, in FROM after its last UNION"
                    ),
                );
            }
        }
        let id = entry.id;
        let outputs = entry.outputs.clone();
        let shapes = entry.shapes.clone();
        let columns = self.define_outputs(&outputs, &shapes, Role::Source)?;
        self.add_range(Some(name), &outputs, &columns);
        Ok(Some(Source::Cte { id, columns }))
    }

    /// The number of unfinished queries that have read themselves.
    pub(super) fn recursive_reads(&self) -> usize {
        self.ctes.iter().filter(|entry| entry.stage == Stage::Recursed).count()
    }

    /// Fails if a query has read itself since `recursive_reads` returned `reads`.
    pub(super) fn forbid_recursion(&self, reads: usize, place: &str) -> Result<()> {
        if self.recursive_reads() > reads {
            return fail(
                SqlState::INVALID_RECURSION,
                format!("a recursive query cannot read itself in {place}"),
            );
        }
        Ok(())
    }

    /// Whether the source directly reads the previous iteration of a recursive query.
    pub(super) fn is_recursive(&self, source: &Source) -> bool {
        match source {
            Source::Cte { id, .. } => {
                self.ctes.iter().any(|entry| entry.id == *id && entry.stage == Stage::Recursed)
            }
            Source::Join(join) => self.is_recursive(&join.left) || self.is_recursive(&join.right),
            _ => false,
        }
    }
}

impl CteEntry<'_> {
    fn describe(&mut self, query: &Query) -> Result<()> {
        self.outputs = query
            .outputs
            .iter()
            .map(|output| Output { ty: or_text(output.ty), ..output.clone() })
            .collect();
        rename(self.outputs.iter_mut().map(|output| &mut output.name).collect(), self.alias)
    }
}
