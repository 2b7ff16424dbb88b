//! A query in the form from which every node builds the same plan.

use std::sync::Arc;

use breccia_functions::{FunctionVersion, Modules};
use breccia_types::table::PREVIOUS_SUFFIX;
use breccia_types::{Level, Table, TableId, Timestamp};
use datafusion::common::Result;
use serde::{Deserialize, Serialize};

use crate::cut::cut;
use crate::function::aggregate;
use crate::parameter::Parameter;
use crate::plans::QueryPlan;
use crate::postgres;
use crate::relation::Relation;
use crate::session;
use crate::typed::{Schemas, TypedRelations};
use crate::view::{self, Used};

/// A query, and what its plan depends on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) sql: String,
    /// The value of `now()`.
    at_micros: i64,
    /// The tables that it names.
    tables: Vec<Table>,
    /// The functions that it names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) functions: Vec<FunctionVersion>,
    /// The feature level whose rules the plan follows. A node of version 0.4.0 plans by it.
    level: Level,
    /// The values of its placeholders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parameters: Vec<Parameter>,
    /// The encoded programs of a translated query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) programs: Option<Arc<str>>,
    /// The schemas of its typed tables.
    #[serde(default, skip_serializing_if = "Schemas::is_empty")]
    schemas: Schemas,
}

impl Query {
    pub(crate) fn new(
        (sql, parameters): (String, Vec<Parameter>),
        at: Timestamp,
        tables: Vec<Table>,
        functions: Vec<FunctionVersion>,
    ) -> Self {
        Self {
            sql,
            at_micros: at.as_micros(),
            tables,
            functions,
            level: Level::KNOWN,
            parameters,
            programs: None,
            schemas: Schemas::new(),
        }
    }

    /// Keeps the schemas of the tables that the query names.
    pub(crate) fn set_schemas(&mut self, all: &Schemas) {
        let named = self.tables.iter().filter_map(|it| Some((it.id, all.get(&it.id)?.clone())));
        self.schemas = named.collect();
    }

    /// Whether the query names the table with this id as a previous copy.
    pub(super) fn names_previous_copy(&self, id: TableId) -> bool {
        self.tables.iter().any(|table| table.id == id && table.name.ends_with(PREVIOUS_SUFFIX))
    }
}

impl QueryPlan {
    pub(super) fn new(query: &Query, modules: &Arc<Modules>) -> Result<Self> {
        let Query { sql, at_micros, tables, functions, parameters, programs, schemas, .. } = query;
        let typed = Arc::new(TypedRelations::new(schemas.clone(), sql));
        let relation =
            |table: &Table| Arc::new(typed.apply(Relation::new(Arc::new(table.clone()))));
        let relations = tables.iter().map(relation);
        let at = Timestamp::from_micros(*at_micros);
        let functions = functions.iter().map(|function| aggregate(function, modules)).collect();
        let by_name = tables.iter().map(|table| (table.name.clone(), Arc::new(table.clone())));
        let views = view::functions(&Arc::new(by_name.collect()), &typed, &Used::default());
        let mut state = session::open(relations, (functions, views), at)?;
        if let Some(programs) = programs {
            postgres::register(&mut state, programs)?;
        }
        let statement = session::parse(&state, sql, parameters)?;
        let plan = session::plan(&mut state, statement)?;
        let mut stages = Vec::new();
        cut(&plan, &mut |stage| {
            let plan = Arc::clone(&stage.plan);
            stages.push(stage);
            plan
        })?;
        Ok(Self { stages, config: state.config().clone() })
    }
}
