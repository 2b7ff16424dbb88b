//! Plans a query in Breccia's own dialect.

use std::sync::Arc;

use breccia_types::Table;
use datafusion::error::DataFusionError;
use datafusion::sql::parser::Statement;

use super::{Planned, Request, Sql, copies};
use crate::admission::Turn;
use crate::explain::Explain;
use crate::relation::Relation;
use crate::typed::TypedRelations;
use crate::{session, view};

impl Sql {
    pub(super) fn plan_text(
        &self,
        request: &Request,
        tables: &[Arc<Table>],
        turn: Turn,
    ) -> Result<(Planned, Option<Explain>), DataFusionError> {
        let at = self.node.clock().now();
        let parameters = &request.parameters;
        let typed = Arc::new(TypedRelations::new(request.schemas.clone(), &request.sql));
        let relations =
            tables.iter().map(|it| Arc::new(typed.apply(Relation::new(Arc::clone(it)))));
        let by_name = tables.iter().map(|table| (table.name.clone(), Arc::clone(table)));
        let views = view::functions(&Arc::new(by_name.collect()), &typed);
        let mut state = session::open(relations, (self.aggregates(), views), at)?;
        state.config_mut().set_extension(Arc::new(self.sampler(request)));
        let (statement, explain) = match session::parse(&state, &request.sql, parameters)? {
            Statement::Explain(explain) => {
                let how = if explain.options.analyze { Explain::Analyze } else { Explain::Plan };
                (session::parse(&state, &explain.statement.to_string(), parameters)?, Some(how))
            }
            statement => (statement, None),
        };
        let named = state.resolve_table_references(&statement)?;
        copies::check_named(&named, tables)?;
        let plan = session::plan(&mut state, statement)?;
        let planned = self.divide(request, (&plan, &state), turn)?;
        let route =
            || self.short_path.explain(&self.node, &request.sql, parameters, &request.asked);
        let short_route = explain.filter(|_| !self.is_consistent).and_then(|_| route());
        Ok((Planned { short_route, ..planned }, explain))
    }
}
