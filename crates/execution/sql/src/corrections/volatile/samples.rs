//! Random samples in `WITH` and `TABLESAMPLE` clauses.
//!
//! DataFusion 56 evaluates a `WITH` query again for each reference to it, so each reference would
//! see another sample. It ignores `TABLESAMPLE`, and returns all rows.

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::common::{Result, plan_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::Volatility;
use datafusion::sql::sqlparser::ast::{
    CteAsMaterialized, Expr, ObjectName, Query, Statement, TableFactor, Visit, VisitorMut,
};

use crate::walk::{visit_expressions, walk};

/// Materializes the volatile `WITH` queries that are read more than once or in a recursion, and
/// rejects `TABLESAMPLE`.
pub(crate) fn prepare(statement: &mut Statement, state: &SessionState) -> Result<()> {
    if walk(statement, &mut Samples { state, volatile: HashSet::new() }).is_break() {
        return plan_err!(
            "TABLESAMPLE is not supported; write WHERE random() < 0.1 for a share of the rows, or \
             ORDER BY random() LIMIT 100 for a number of rows"
        );
    }
    Ok(())
}

struct Samples<'a> {
    state: &'a SessionState,
    /// The names of the volatile `WITH` queries that have been visited, in lowercase.
    volatile: HashSet<String>,
}

impl VisitorMut for Samples<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if query.with.is_none() {
            return ControlFlow::Continue(());
        }
        let all = tables_of(query);
        let mut repeated = Repeated(Vec::new());
        let _: ControlFlow<()> = walk(query, &mut repeated);
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let own = tables_of(&mut cte.query);
            if calls_volatile(&*cte.query, self.state)
                || own.iter().any(|it| self.volatile.contains(it))
            {
                let name = cte.alias.name.value.to_lowercase();
                let uses = |tables: &[String]| tables.iter().filter(|it| **it == name).count();
                if uses(&all) > uses(&own) + 1 || uses(&repeated.0) > 0 {
                    cte.materialized = Some(CteAsMaterialized::Materialized);
                }
                self.volatile.insert(name);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        match table {
            TableFactor::Table { sample: Some(_), .. }
            | TableFactor::Derived { sample: Some(_), .. } => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Whether a part of a statement calls a function such as `random()`.
pub(crate) fn calls_volatile(node: &impl Visit, state: &SessionState) -> bool {
    let functions = state.scalar_functions();
    let search = visit_expressions(node, |expr| {
        if let Expr::Function(call) = expr
            && let Some(function) = functions.get(&last_part(&call.name))
            && function.signature().volatility == Volatility::Volatile
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    search.is_break()
}

/// Returns the lowercase name in each of a query's references to a table.
fn tables_of(query: &mut Query) -> Vec<String> {
    let mut tables = Tables(Vec::new());
    let _: ControlFlow<()> = walk(query, &mut tables);
    tables.0
}

struct Tables(Vec<String>);

impl VisitorMut for Tables {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        self.0.push(last_part(name));
        ControlFlow::Continue(())
    }
}

/// Collects the other tables that recursive queries read, possibly in each iteration.
struct Repeated(Vec<String>);

impl VisitorMut for Repeated {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let recursive = query.with.iter_mut().filter(|with| with.recursive);
        for cte in recursive.flat_map(|with| &mut with.cte_tables) {
            let name = cte.alias.name.value.to_lowercase();
            let tables = tables_of(&mut cte.query);
            if tables.contains(&name) {
                self.0.extend(tables.into_iter().filter(|table| *table != name));
            }
        }
        ControlFlow::Continue(())
    }
}

fn last_part(name: &ObjectName) -> String {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.map(|it| it.value.to_lowercase()).unwrap_or_default()
}
