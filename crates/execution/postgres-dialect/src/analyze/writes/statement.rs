//! A whole statement that writes, and the stages of one that does so in its `with` clause.

use std::sync::Arc;

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Result, Type};

use crate::analyze::analyzer::{Analyzer, Level};
use crate::analyze::check;
use crate::syntax::writes::{Compound, Last, Part, Statement};
use crate::tree::{Cte, CteId, Query};
use crate::write::{Stage, StageWork, Write, WritePlan, WriteSyntax, constant_rows};
use crate::{Analyzed, Scope};

/// Analyzes and compiles a write. The type of a parameter that is `None` or beyond the list is
/// inferred.
pub fn analyze(
    syntax: &WriteSyntax,
    parameters: &[Option<Type>],
    scope: &Scope<'_>,
) -> Result<Write> {
    Analyzer::declaring(*scope, parameters).write(syntax)
}

impl<'a> Analyzer<'a> {
    pub(crate) fn write(&mut self, syntax: &'a WriteSyntax) -> Result<Write> {
        self.may_lock = true;
        let (outputs, plan) = match &*syntax.statement {
            Statement::Single(syntax) => {
                let write = self.table_write(syntax, &[])?;
                (write.outputs.clone(), WritePlan::Single(Arc::new(write)))
            }
            Statement::Compound(syntax) => {
                let stages = self.stages(syntax)?;
                (stages.last().and_then(Stage::outputs), WritePlan::Compound(stages))
            }
            Statement::Constraints(syntax) => {
                (None, WritePlan::Constraints(self.set_constraints(syntax)?))
            }
        };
        let write = Write { parameters: self.parameters.clone(), outputs, plan };
        check(&write.roots(), self.bound_parameters())?;
        Ok(write)
    }

    /// Every item of `with` runs once, in order. Later stages have only a placeholder for its rows,
    /// so each can number its columns from zero, as a write requires.
    fn stages(&mut self, syntax: &'a Compound) -> Result<Vec<Stage>> {
        let mut stages = Vec::new();
        let mut earlier = Vec::new();
        for part in &syntax.parts {
            let (name, id, work) = self.stage(part, &earlier)?;
            let stage = Stage { id: Some(id), work };
            if let Some(outputs) = stage.outputs() {
                let query = Query { outputs: outputs.to_vec(), ..constant_rows(&[], &outputs) };
                earlier.push(Cte { id, name: name.to_owned(), is_recursive: false, query });
            }
            stages.push(stage);
            self.columns.clear();
            self.tables.clear();
            self.level = Level::default();
            self.lock_count = 0;
        }
        let work = match &syntax.last {
            Last::Write(write) => StageWork::Write(Arc::new(self.table_write(write, &earlier)?)),
            Last::Query(query) => {
                let mut query = *self.query(query)?;
                for output in &mut query.outputs {
                    output.name.truncate(output.name.floor_char_boundary(NAME_BYTES_MAX));
                }
                self.query_stage(query, &earlier)
            }
        };
        stages.push(Stage { id: None, work });
        Ok(stages)
    }

    fn stage(&mut self, part: &'a Part, earlier: &[Cte]) -> Result<(&'a str, CteId, StageWork)> {
        match part {
            Part::Write(alias, write) => {
                self.check_cte_name(0, alias)?;
                let visible = self.ctes.len();
                let write = self.table_write(write, earlier)?;
                self.ctes.truncate(visible);
                let id = self.declare_write(alias, write.outputs.as_deref())?;
                Ok((&alias.name, id, StageWork::Write(Arc::new(write))))
            }
            Part::Query(holder) => {
                let missing = || Error::internal("an item of WITH is missing");
                let alias = &holder.ctes.first().ok_or_else(missing)?.alias;
                self.check_cte_name(0, alias)?;
                let ctes = self.with(holder)?;
                let own = ctes.last().ok_or_else(missing)?;
                let id = own.id;
                let query = self.reader_of(id, &own.query)?;
                Ok((&alias.name, id, self.query_stage(Query { ctes, ..query }, earlier)))
            }
        }
    }

    fn query_stage(&self, mut query: Query, earlier: &[Cte]) -> StageWork {
        query.ctes.splice(0..0, earlier.iter().cloned());
        StageWork::Query(Arc::new(Analyzed::inner(query, &self.tables)))
    }
}
