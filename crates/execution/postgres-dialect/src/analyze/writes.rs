//! Writes: their table, `update` and `delete`, and `returning`.

mod arbiters;
mod assignments;
mod insert;
mod links;
mod merge;
mod statement;

use std::sync::{Arc, OnceLock};

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, quote_identifier};
use breccia_schema::Object;
use breccia_types::redis::Database;

pub(crate) use assignments::default_of;
pub use links::children_query;
pub use statement::analyze;

use super::analyzer::{Analyzer, Clause, Role};
use super::joins::cross;
use super::namespace::{Named, Range};
use super::{fail, hints};
use crate::UserTable;
use crate::catalog::Relation;
use crate::syntax::ast::{self, Item};
use crate::syntax::writes as syntax;
use crate::tree::{Column, Cte, Expr, Output, Source, TableView, Varying};
use crate::write::{
    Change, Formula, GivenKey, Modify, Operation, Selection, TableWrite, row_width,
};

/// The table that a statement writes.
struct Destination {
    table: Arc<UserTable>,
    alias: Option<String>,
    source: Source,
    /// The columns of the written row. They are defined first, so their IDs are their positions.
    columns: Vec<Column>,
    /// The columns of a second row: `excluded`, `old`, or the `new` of a deletion.
    others: Vec<Column>,
    ctes: Vec<Cte>,
}

/// The list of `returning`, which may be empty.
#[derive(Default)]
struct Returning {
    outputs: Vec<Output>,
    values: Vec<Expr>,
    /// The columns that the values read from the statement's query.
    queried: Vec<Column>,
}

/// The analyzed clauses that follow the table's name.
struct Clauses {
    operation: Operation,
    returning: Returning,
    needs_transaction: Option<&'static str>,
}

impl<'a> Analyzer<'a> {
    /// No column may be defined yet. `earlier` stands for the results of the earlier stages.
    fn table_write(&mut self, syntax: &'a syntax::Write, earlier: &[Cte]) -> Result<TableWrite> {
        // The name of the table never means a query of `with`.
        let outer = std::mem::take(&mut self.ctes);
        let mut to = syntax.position.locate(self.destination(syntax))?;
        self.ctes = outer;
        to.ctes = earlier.iter().cloned().chain(self.with(&syntax.with)?).collect();
        let clauses = match &syntax.operation {
            syntax::Operation::Insert(insert) => self.insert(&to, insert, &syntax.returning),
            syntax::Operation::Modify { change, from } => {
                self.modify(&to, change, from, &syntax.returning)
            }
            syntax::Operation::Merge(merge) => self.merge_into(&to, merge, &syntax.returning),
        }?;
        let Returning { outputs, values, queried } = clauses.returning;
        let returns = !syntax.returning.is_empty();
        let returning = returns.then(|| {
            let inputs = [to.row(&to.columns), to.row(&to.others), &queried].concat();
            self.formula(&to, None, values, &inputs)
        });
        let returning = returning.transpose()?;
        let upsert = match &clauses.operation {
            Operation::Insert(insert) => insert.upsert().map(|upsert| &*upsert.formula),
            Operation::Modify(_) | Operation::Merge(_) => None,
        };
        let formulas = Vec::from_iter(upsert.into_iter().chain(returning.as_deref()));
        let schema = to.table.schema.as_deref();
        let is_linked = schema.is_some_and(breccia_schema::Schema::has_links);
        let mut write = TableWrite {
            affects_links: schema.is_some_and(|schema| clauses.operation.affects_links(schema)),
            draws: self.draws(&formulas)?,
            returning,
            outputs: returns.then(|| outputs.into()),
            table: to.table,
            operation: clauses.operation,
            fixed_key: None,
            needs_transaction: (clauses.needs_transaction.or(returns.then_some("RETURNING")))
                .or((self.lock_count > 0).then_some("a locking clause"))
                .or(is_linked.then_some("a foreign key")),
            locks_rows: self.lock_count > 0,
            is_light: false,
            cache: OnceLock::new(),
            verb: syntax.verb(),
        };
        write.is_light = write.weighs_little();
        write.fixed_key = GivenKey::fixed(&write.table, &write.operation);
        Ok(write)
    }

    fn destination(&mut self, syntax: &syntax::Write) -> Result<Destination> {
        let name = &syntax.table;
        match self.scope.find_relation(self.schema(&name.qualifiers)?, &name.last) {
            Some(Relation::Table(table)) => check_is_table(table, "change")?,
            Some(Relation::Sequence(_)) => {
                let message = format!("cannot change sequence \"{}\"", name.last);
                return fail(SqlState::WRONG_OBJECT_TYPE, message);
            }
            _ => {}
        }
        let mut source = self.table(&syntax.table)?;
        let Source::Table { table, view, columns, alias, .. } = &mut source else {
            return Err(Error::unsupported("writing to a system table"));
        };
        if *view == TableView::Previous {
            let message = format!("\"{}\" is a previous copy, which is read-only", table.name);
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        if Database::named(&table.name).is_some() {
            return Err(Error::unsupported("writing to a Redis database with SQL"));
        }
        alias.clone_from(&syntax.alias);
        let table = Arc::clone(table);
        let columns = columns.clone();
        let others = self.table(&syntax.table)?.columns();
        // Neither `with` nor the sources of rows can see the table, and an insert does not read it.
        self.level.ranges.clear();
        if matches!(syntax.operation, syntax::Operation::Insert(_)) {
            self.tables.clear();
        }
        let alias = syntax.alias.clone();
        Ok(Destination { table, alias, source, columns, others, ctes: Vec::new() })
    }

    /// Analyzes the clauses in PostgreSQL's order, on which the types of parameters depend.
    fn modify(
        &mut self,
        to: &Destination,
        syntax: &'a syntax::Change,
        sources: &'a [ast::Source],
        returning: &'a [Item],
    ) -> Result<Clauses> {
        let is_deletion = syntax.assignments.is_empty();
        if !is_deletion {
            to.schema()?;
        }
        let mut source = to.source.clone();
        let mut joined = self.sources(sources)?;
        self.level.ranges.insert(0, to.own_range());
        self.check_aliases(0)?;
        let filter = self.condition_in(Clause::Scalar("WHERE"), syntax.filter.as_ref())?;
        let mut returning = self.returning(to, returning, is_deletion)?;
        let change = Change { filter, ..self.assignments(to, &syntax.assignments, false)? };
        if is_deletion {
            returning.queried.extend(to.columns.iter().skip(row_width(&to.table)));
        }
        if let Some(joined) = &mut joined {
            self.add_witnesses(joined)?;
            if !self.level.asof_joins.is_empty() {
                let mut read = joined.columns().iter().map(|column| column.id).collect();
                self.replace_asof_joins_in(joined, &mut read)?;
            }
            returning.queried.extend(joined.columns());
        }
        let read = Formula::columns_read(&mut returning.values.iter());
        returning.queried.retain(|column| read.contains(&column.id));
        let mut needs_transaction = needs_transaction(&change, to);
        if let Some(joined) = joined {
            source = cross(Some(source), joined);
            needs_transaction = Some("a join");
        }
        let Destination { table, columns, ctes, .. } = to;
        let from = Selection { table, columns, source, ctes, tables: &self.tables };
        let modify = Modify::new(change, &from, &returning.queried)?;
        Ok(Clauses { operation: Operation::Modify(Arc::new(modify)), returning, needs_transaction })
    }

    fn returning(
        &mut self,
        to: &Destination,
        items: &'a [Item],
        is_deletion: bool,
    ) -> Result<Returning> {
        let mut returning = Returning::default();
        if items.is_empty() {
            return Ok(returning);
        }
        let visible = self.level.ranges.len();
        let names = if is_deletion { ["old", "new"] } else { ["new", "old"] };
        for (name, is_optional) in names.into_iter().zip([false, true]) {
            if self.level.ranges.iter().all(|range| range.name.as_deref() != Some(name)) {
                let columns = if is_optional { &to.others } else { &to.columns };
                let witness = to.row(columns).last().copied();
                let range = to.range(name, columns);
                self.level.ranges.push(Range { is_merged: true, is_optional, witness, ..range });
            }
        }
        self.level.clause = Clause::Scalar("RETURNING");
        for mut target in self.targets(items)? {
            self.settle(&mut target.expr)?;
            let mut name = target.name.unwrap_or_default();
            name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
            returning.outputs.push(self.output(&name, &target.expr));
            returning.values.push(target.expr);
        }
        self.level.ranges.truncate(visible);
        Ok(returning)
    }

    /// Builds a formula, which must read no column of the table beyond its `inputs`.
    fn formula(
        &mut self,
        to: &Destination,
        mut filter: Option<Expr>,
        mut values: Vec<Expr>,
        inputs: &[Column],
    ) -> Result<Arc<Formula>> {
        let mut missing = Formula::columns_read(&mut filter.iter().chain(&values));
        for input in inputs {
            missing.remove(&input.id);
        }
        let mut columns = to.columns.iter().chain(&to.others).zip(to.table.columns.iter().cycle());
        if let Some((_, named)) = columns.find(|(column, _)| missing.contains(&column.id)) {
            let name = &named.name;
            return Err(Error::unsupported(format_args!("reading {name} of a written row")));
        }
        let ordinal = self.define(Type::INT8, Modifier::NONE, Role::Internal)?;
        let exprs = filter.iter_mut().chain(&mut values).collect();
        let ctes = self.formula_ctes(exprs, Varying::new(inputs), &to.ctes)?;
        Ok(Formula::new(filter, values, inputs).within(ctes, &self.tables, ordinal))
    }
}

/// Fails for an object whose rows no write may change. `action` is a verb for the message.
pub(crate) fn check_is_table(table: &UserTable, action: &str) -> Result<()> {
    let name = table.sql_name().name;
    let kind = match table.schema.as_ref().and_then(|schema| schema.object.as_ref()) {
        None => return Ok(()),
        Some(Object::View(_)) if action == "change" => {
            return Err(Error::unsupported(format_args!("writing to the view \"{name}\""))
                .with_hint("Write to the tables of the view instead."));
        }
        Some(Object::View(_)) => "view",
        Some(Object::MaterializedView(_)) => "materialized view",
        Some(Object::Sequence(_)) => "sequence",
        Some(_) => "non-table relation",
    };
    fail(SqlState::WRONG_OBJECT_TYPE, format!("cannot {action} {kind} \"{name}\""))
}

/// Names what keeps the leaders from evaluating a change for each row by itself.
fn needs_transaction(change: &Change, to: &Destination) -> Option<&'static str> {
    let exprs = || change.filter.iter().chain(change.assignments.iter().map(|it| &it.value));
    let assigned = || change.assignments.iter().flat_map(|it| &it.columns);
    let schema = to.table.schema.as_ref();
    let key = to.table.primary_key();
    let version = to.table.position("_version");
    if exprs().any(Expr::has_subquery) {
        Some("a subquery")
    } else if assigned().any(|it| key.contains(it)) {
        Some("assigning to the primary key")
    } else if schema.is_some_and(|schema| assigned().any(|it| schema.is_in_unique(*it))) {
        Some("assigning to a unique column")
    } else if !change.identities.is_empty() {
        Some("assigning new identities")
    } else if change.has_subscripts() {
        Some("assigning to a subscript")
    } else if schema.is_some_and(|schema| change.regenerates(schema)) {
        Some("a generated column")
    } else {
        let read = Formula::columns_read(&mut exprs());
        read.iter().any(|id| Some(id.index()) == version).then_some("reading _version")
    }
}

impl Destination {
    fn schema(&self) -> Result<&Arc<breccia_schema::Schema>> {
        self.table.schema.as_ref().ok_or_else(|| {
            let name = quote_identifier(&self.table.name);
            Error::unsupported(format_args!("INSERT or UPDATE on the untyped table {name}"))
                .with_hint(format!(
                    "Convert the table with: alter table {name} set (typed = true). The rows of a \
                     monoid table can only be deleted."
                ))
        })
    }

    /// Returns those of a table's columns that a row has.
    fn row<'c>(&self, columns: &'c [Column]) -> &'c [Column] {
        columns.get(..row_width(&self.table)).unwrap_or(columns)
    }

    fn named(&self, name: &str) -> Result<Column> {
        let column = self.table.position(name).and_then(|position| self.columns.get(position));
        column.copied().ok_or_else(|| Error::internal(format_args!("a table has no column {name}")))
    }

    fn own_range(&self) -> Range {
        let own = self.table.sql_name();
        let range = self.range(self.alias.as_deref().unwrap_or(&own.name), &self.columns);
        Range { schema: self.alias.is_none().then(|| own.schema.into_owned()), ..range }
    }

    fn range(&self, name: &str, columns: &[Column]) -> Range {
        let columns = self.table.columns.iter().zip(columns).map(|(named, column)| Named {
            is_hidden: named.is_hidden,
            ..Named::new(&named.name, (*column).into())
        });
        Range { name: Some(name.to_owned()), columns: columns.collect(), ..Range::default() }
    }

    /// The number of columns that can be assigned. They include `_key` if it is the primary key.
    fn assignable(&self) -> Result<usize> {
        let schema = self.schema()?;
        Ok(schema.columns.len() + usize::from(schema.key == breccia_schema::Key::Opaque))
    }

    fn position(&self, column: &syntax::ColumnName) -> Result<usize> {
        let syntax::ColumnName { name, position, .. } = column;
        let table = self.table.sql_name().name;
        position.locate(match self.table.position(name) {
            Some(found) if found < self.assignable()? => Ok(found),
            Some(_) => Err(Error::unsupported(format_args!("assigning to {name}"))),
            None => {
                let message = format!("column \"{name}\" of relation \"{table}\" does not exist");
                let mut names = self.table.columns.iter().map(|column| column.name.as_str());
                Err(hints::suggest(
                    Error::new(SqlState::UNDEFINED_COLUMN, message),
                    name,
                    &mut names,
                ))
            }
        })
    }
}
