//! The tables, subqueries and functions of `from`, and their aliases.

use std::rc::Rc;
use std::sync::Arc;

use breccia_postgres_values::{Body as Implementation, Error, Modifier, Result, SqlState, Type};
use breccia_schema::{Object, View};

use super::analyzer::{Analyzer, Clause, JOIN_LEVELS, NODE_STEPS, Role};
use super::joins::cross;
use super::namespace::{Named, Range};
use super::queries::plain;
use super::select::fallback_name;
use super::{fail, views};
use crate::catalog::Relation;
use crate::syntax::ast::{self, Alias, Call, Kind, Name, Node, SourceKind};
use crate::tree::{
    Body, Column, Expr, ExprKind, Origin, Output, RoutineRef, Select, Source, TableFunction,
    TableView,
};
use crate::{SystemTable, TableColumn, UserTable};

impl<'a> Analyzer<'a> {
    pub(super) fn sources(&mut self, items: &'a [ast::Source]) -> Result<Option<Source>> {
        let mut from = None;
        for item in items {
            from = Some(cross(from, self.source(item)?));
        }
        self.check_aliases(0)?;
        Ok(from)
    }

    /// Fails if two of the ranges from `first` on have the same name.
    pub(super) fn check_aliases(&self, first: usize) -> Result<()> {
        let mut names = std::collections::BTreeSet::new();
        for name in self.level.ranges.iter().skip(first).filter_map(|range| range.name.as_ref()) {
            if !names.insert(name) {
                return fail(
                    SqlState::DUPLICATE_ALIAS,
                    format!("table name \"{name}\" specified more than once"),
                );
            }
        }
        Ok(())
    }

    /// Analyzes a source, and adds its ranges to the current query.
    pub(super) fn source(&mut self, syntax: &'a ast::Source) -> Result<Source> {
        let alias = syntax.alias.as_ref();
        let mut source = syntax.position.locate(match &*syntax.kind {
            SourceKind::Table(name) => self.table(name),
            SourceKind::Subquery { query, is_lateral } => self.derived(query, *is_lateral),
            SourceKind::Function { call, has_ordinality } => {
                self.function(call, alias, *has_ordinality)
            }
            SourceKind::Join(join) => {
                self.nesting += JOIN_LEVELS;
                let joined = self.join(join, alias.is_some());
                self.nesting -= JOIN_LEVELS;
                joined
            }
        })?;
        self.mention_source(syntax, &source)?;
        if matches!(
            *syntax.kind,
            SourceKind::Function { .. } | SourceKind::Subquery { is_lateral: true, .. }
        ) {
            let reads_left = self.reads(&source, 0..self.columns.len());
            if let Source::Subquery { is_lateral, .. } | Source::Function { is_lateral, .. } =
                &mut source
            {
                *is_lateral = reads_left;
            }
        }
        if let Source::Table { alias: own, .. } = &mut source {
            *own = alias.map(|alias| alias.name.clone());
        }
        if let (Some(alias), Some(range)) = (alias, self.level.ranges.last_mut()) {
            range.name = Some(alias.name.clone());
            range.schema = None;
            if matches!(source, Source::Table { .. } | Source::System { .. }) {
                let visible = range.columns.iter().filter(|column| !column.is_hidden);
                range.own_names.extend(visible.take(alias.columns.len()).map(|it| it.name.clone()));
            }
            let visible = range.columns.iter_mut().filter(|column| !column.is_hidden);
            rename(visible.map(|column| &mut column.name).collect(), alias)?;
        }
        Ok(source)
    }

    /// Whether the source reads an input column of the current query that has one of these IDs.
    pub(super) fn reads(&self, source: &Source, ids: std::ops::Range<usize>) -> bool {
        let mut is_found = false;
        source.walk(&mut |expr| {
            is_found |= matches!(expr.kind, ExprKind::Column(id) if ids.contains(&id.index()))
                && self.has_role(expr, Role::Source);
        });
        is_found
    }

    pub(super) fn table(&mut self, name: &Name) -> Result<Source> {
        if name.qualifiers.is_empty()
            && let Some(source) = self.cte_source(&name.last)?
        {
            return Ok(source);
        }
        match self.scope.find_relation(self.schema(&name.qualifiers)?, &name.last) {
            Some(Relation::Table(table)) => match table.object() {
                Some(Object::View(_)) => self.stored_view(table),
                Some(Object::MaterializedView(View { is_populated: false, .. }))
                    if !self.is_defining =>
                {
                    let message =
                        format!("materialized view \"{}\" has not been populated", name.last);
                    Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                        .with_hint("Use the REFRESH MATERIALIZED VIEW command."))
                }
                _ => self.user_table(table, TableView::Current),
            },
            Some(Relation::System(table)) => {
                let key = table.position("oid").filter(|_| !table.is_view);
                let columns = self.table_range(
                    table.name,
                    table.schema.name(),
                    Some(table.oid),
                    &table.columns,
                    key.as_slice(),
                )?;
                self.measure_rows(table, &columns)?;
                Ok(Source::System { table, columns })
            }
            Some(Relation::Sequence(sequence)) => self.sequence_row(sequence),
            Some(Relation::Index(_)) => {
                fail(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is an index"))
            }
            None => self.previous_copy(name),
        }
    }

    /// Replaces the number of a table's rows with a call, so that only a query that reads the number
    /// has to wait for it.
    fn measure_rows(&mut self, table: &SystemTable, columns: &[Column]) -> Result<()> {
        let (oid, rows, function) = match table.name {
            "pg_class" => ("oid", "reltuples", "pg_estimated_rows"),
            "pg_stat_all_tables" | "pg_stat_user_tables" => {
                ("relid", "n_live_tup", "pg_stat_get_live_tuples")
            }
            _ => return Ok(()),
        };
        let oid = table.position(oid).and_then(|at| columns.get(at));
        let call = self.apply(function, Vec::from_iter(oid.copied().map(Expr::from)))?;
        let range = self.level.ranges.last_mut();
        if let Some(named) = range.and_then(|range| range.columns.get_mut(table.position(rows)?)) {
            named.expr = call;
        }
        Ok(())
    }

    pub(super) fn user_table(&mut self, table: &Arc<UserTable>, view: TableView) -> Result<Source> {
        if self.tables.iter().all(|other| other.id != table.id) {
            self.tables.push(Arc::clone(table));
        }
        let definitions = &*view.columns(table);
        let own = table.sql_name();
        let name = view.function().unwrap_or(&own.name);
        let oid = (view == TableView::Current).then(|| table.oid());
        let columns = self.table_range(
            name,
            &own.schema,
            oid,
            definitions,
            &oid.map(|_| table.primary_key()).unwrap_or_default(),
        )?;
        let names = definitions.iter().map(|column| column.name.clone()).collect();
        Ok(Source::Table { table: Arc::clone(table), view, columns, names, alias: None })
    }

    fn table_range(
        &mut self,
        name: &str,
        schema: &str,
        oid: Option<u32>,
        definitions: &[TableColumn],
        key: &[usize],
    ) -> Result<Vec<Column>> {
        self.spend(NODE_STEPS * definitions.len())?;
        let mut range = Range {
            name: Some(name.to_owned()),
            schema: Some(schema.to_owned()),
            ..Range::default()
        };
        let first = self.columns.len();
        let mut columns = Vec::new();
        for definition in definitions {
            let column = self.define(definition.ty, definition.modifier, Role::Source)?;
            range.columns.push(Named {
                is_hidden: definition.is_hidden,
                ..Named::new(&definition.name, column.into())
            });
            if !definition.is_nullable {
                range.witness.get_or_insert(column);
            }
            columns.push(column);
        }
        let key: Rc<[_]> = key.iter().filter_map(|&at| columns.get(at)).map(|it| it.id).collect();
        for ((facts, definition), attribute) in
            self.columns.iter_mut().skip(first).zip(definitions).zip(1..i16::MAX)
        {
            facts.key = (!key.is_empty()).then(|| Rc::clone(&key));
            facts.origin =
                oid.filter(|_| !definition.is_hidden).map(|table| Origin { table, attribute });
        }
        self.level.ranges.push(range);
        Ok(columns)
    }

    fn derived(&mut self, syntax: &'a ast::Query, is_lateral: bool) -> Result<Source> {
        self.level.first_visible = if is_lateral { 0 } else { self.level.ranges.len() };
        let query = self.query(syntax)?;
        self.level.first_visible = 0;
        let columns = self.define_outputs(&query.outputs, &self.shapes(&query), Role::Source)?;
        if self.view_depth > 0 {
            self.inherit_key(&query, &columns);
        }
        self.add_range(None, &query.outputs, &columns);
        Ok(Source::Subquery { query, columns, is_lateral })
    }

    pub(super) fn add_range(&mut self, name: Option<&str>, outputs: &[Output], columns: &[Column]) {
        let subquery = columns.first().map(|column| column.id);
        let columns = outputs
            .iter()
            .zip(columns)
            .map(|(output, column)| Named::new(&output.name, (*column).into()))
            .collect();
        self.level.ranges.push(Range {
            name: name.map(str::to_owned),
            columns,
            subquery,
            ..Range::default()
        });
    }

    fn function(
        &mut self,
        node: &'a Node,
        alias: Option<&Alias>,
        has_ordinality: bool,
    ) -> Result<Source> {
        let own_name = self.own_name(node).unwrap_or_else(|| fallback_name(node));
        let name = alias.map_or(own_name, |alias| &alias.name).to_owned();
        let returns_set = |call: &Call| {
            RoutineRef::named(&call.name.last)
                .iter()
                .any(|routine| matches!(routine.body, Implementation::Set(_)))
        };
        self.level.clause = Clause::Scalar("the arguments of a function in FROM");
        let source = match &*node.kind {
            Kind::Call(call) if returns_set(call) => self.set_function(call, name, has_ordinality),
            Kind::Call(call) if views::is_view(call) && !has_ordinality => self.view(call),
            _ => self.scalar_function(node, &name, has_ordinality),
        };
        self.level.clause = Clause::From;
        source
    }

    fn set_function(
        &mut self,
        call: &'a Call,
        name: String,
        has_ordinality: bool,
    ) -> Result<Source> {
        let arguments = self.exprs(&call.arguments)?;
        let is_zip = call.name.last == "unnest" && arguments.len() > 1;
        let lists = if is_zip {
            arguments.into_iter().map(|argument| vec![argument]).collect()
        } else {
            vec![arguments]
        };
        let mut range = Range { is_scalar: true, ..Range::default() };
        let mut calls = Vec::new();
        for mut arguments in lists {
            let overload = self.resolve_call(call, &mut arguments)?;
            let ty = overload.result()?;
            let mut outputs = overload.fields()?;
            if outputs.is_empty() && ty == Type::RECORD {
                return Err(Error::unsupported(
                    "a function in FROM that returns arbitrary records",
                ));
            }
            if outputs.is_empty() {
                let name = if is_zip { &call.name.last } else { &name };
                outputs.push(Output {
                    name: name.clone(),
                    ty,
                    modifier: Modifier::NONE,
                    origin: None,
                });
            }
            let columns = self.define_outputs(&outputs, &[], Role::Source)?;
            range.columns.extend(
                outputs
                    .iter()
                    .zip(&columns)
                    .map(|(output, column)| Named::new(&output.name, (*column).into())),
            );
            calls.push(TableFunction { routine: overload.routine, arguments, ty, columns });
        }
        let ordinality = has_ordinality
            .then(|| self.define(Type::INT8, Modifier::NONE, Role::Source))
            .transpose()?;
        range.columns.extend(ordinality.map(|column| Named::new("ordinality", column.into())));
        self.level.ranges.push(Range { name: Some(name), witness: ordinality, ..range });
        Ok(Source::Function { calls, ordinality, is_lateral: false })
    }

    fn scalar_function(
        &mut self,
        node: &'a Node,
        name: &str,
        has_ordinality: bool,
    ) -> Result<Source> {
        let mut value = self.expr(node)?;
        self.settle(&mut value)?;
        let mut values = if value.ty == Type::RECORD {
            self.split_record(value, None)?
        } else {
            vec![Named::new(name, value)]
        };
        values.extend(
            has_ordinality.then(|| Named::new("ordinality", Expr::constant(1.into(), Type::INT8))),
        );
        let outputs: Vec<Output> =
            values.iter().map(|value| self.output(&value.name, &value.expr)).collect();
        let columns = self.define_outputs(&outputs, &[], Role::Source)?;
        self.add_range(Some(name), &outputs, &columns);
        if let Some(range) = self.level.ranges.last_mut() {
            range.is_scalar = true;
        }
        let targets = values.into_iter().map(|value| value.expr).collect();
        let query = plain(Body::Select(Box::new(Select { targets, ..Select::default() })), outputs);
        Ok(Source::Subquery { query, columns, is_lateral: false })
    }
}

/// Replaces the first names with the alias's.
pub(super) fn rename(names: Vec<&mut String>, alias: &Alias) -> Result<()> {
    if alias.columns.len() > names.len() {
        let message = format!(
            "\"{}\" has {} columns, but {} are named",
            alias.name,
            names.len(),
            alias.columns.len()
        );
        return fail(SqlState::INVALID_COLUMN_REFERENCE, message);
    }
    for (name, new) in names.into_iter().zip(&alias.columns) {
        name.clone_from(new);
    }
    Ok(())
}
