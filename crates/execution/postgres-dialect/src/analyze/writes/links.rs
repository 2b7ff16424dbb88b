//! The statements that concern foreign keys: `set constraints`, and the search for children.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};
use breccia_schema::{Schema, Timing};

use crate::analyze::analyzer::{Analyzer, Clause};
use crate::analyze::fail;
use crate::syntax::ast::Name;
use crate::syntax::{ddl, writes as syntax};
use crate::tree::{Body, Expr, Query, Select, TableView};
use crate::write::SetConstraints;
use crate::{Analyzed, Scope, UserTable};

/// Returns a query for `_key` and the columns at the positions `read`. It has a parameter for each
/// position of `tested`, which is an array that must contain the column's value.
pub fn children_query(
    table: &Arc<UserTable>,
    read: &[usize],
    tested: &[usize],
    scope: &Scope<'_>,
) -> Result<Analyzed> {
    let tested = Vec::from_iter(tested.iter().filter_map(|at| table.columns.get(*at)));
    let tests = tested
        .iter()
        .zip(1..)
        .map(|(column, number)| format!("{} = any(${number})", quote_identifier(&column.name)));
    let tests = Vec::from_iter(tests).join(" and ");
    let condition = (!tests.is_empty()).then(|| ddl::expression(&tests)).transpose()?;
    let mut analyzer = Analyzer::new(*scope, tested.iter().map(|it| it.ty.array()).collect());
    let source = analyzer.user_table(table, TableView::Current)?;
    let filter = analyzer.condition_in(Clause::Scalar("WHERE"), condition.as_ref())?;
    let columns = source.columns();
    let positions = table.position(UserTable::KEY).into_iter().chain(read.iter().copied());
    let targets = positions.map(|at| columns.get(at).copied().map(Expr::from));
    let targets: Option<_> = targets.collect();
    let targets = targets.ok_or_else(|| Error::internal("a foreign key lacks a column"))?;
    let select = Select { from: Some(source), filter, targets, ..Select::default() };
    let query = Query::unnamed(Vec::new(), Body::Select(Box::new(select)));
    Ok(Analyzed::inner(query, &analyzer.tables))
}

impl Analyzer<'_> {
    pub(super) fn set_constraints(
        &self,
        syntax: &syntax::SetConstraints,
    ) -> Result<SetConstraints> {
        let mut keys = Vec::new();
        for name in &syntax.names {
            for key in self.constraints_named(name)? {
                if key.is_none() && syntax.is_deferred {
                    let message = format!("constraint \"{}\" is not deferrable", name.last);
                    return fail(SqlState::WRONG_OBJECT_TYPE, message);
                }
                keys.extend(key);
            }
        }
        let keys = (!syntax.names.is_empty()).then_some(keys);
        Ok(SetConstraints { keys, is_deferred: syntax.is_deferred })
    }

    /// Returns the constraints of the first schema that has any with a name, each with its id if it
    /// is deferrable.
    fn constraints_named(&self, name: &Name) -> Result<Vec<Option<u64>>> {
        let path = match self.schema(&name.qualifiers)? {
            Some(schema) => vec![schema.into()],
            None => self.scope.search_path(),
        };
        for schema in path {
            let is_member = |it: &&Arc<UserTable>| {
                self.scope.stored_name(&schema, &it.sql_name().name) == it.name
            };
            let tables = self.scope.catalog.tables().iter().filter(is_member);
            let schemas = tables.filter_map(|table| table.schema.as_deref());
            let found = Vec::from_iter(schemas.filter_map(|it| constraint_named(it, &name.last)));
            if !found.is_empty() {
                return Ok(found);
            }
        }
        fail(SqlState::UNDEFINED_OBJECT, format!("constraint \"{}\" does not exist", name.last))
    }
}

#[expect(clippy::option_option, reason = "a constraint that exists need not be deferrable")]
fn constraint_named(schema: &Schema, name: &str) -> Option<Option<u64>> {
    if let Some(key) = schema.foreign_keys.iter().find(|key| key.name == name) {
        return Some((key.timing != Timing::NotDeferrable).then_some(key.id));
    }
    let exists = schema.key.name() == Some(name)
        || schema.checks.iter().any(|check| check.name == name)
        || schema.uniques.iter().any(|unique| unique.is_constraint && unique.name == name);
    exists.then_some(None)
}
