//! Views and materialized views.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, Column, Object, Schema};
use breccia_types::TableOptions;

use super::names::{duplicate_relation, is_temporary_name};
use super::plan::schema_to_alter;
use super::tables::columns_of_query;
use super::{Action, NewTable, Planner, Table};
use crate::analyze::{view_of, view_query};
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{CreateView, Kind};

impl Planner<'_> {
    pub(super) fn create_view(&mut self, create: &CreateView) -> Result<()> {
        let (mut view, query) = view_of(&create.sql, &self.scope)?;
        if query.placeholders > 0 {
            return Err(Error::new(SqlState::UNDEFINED_PARAMETER, "a view cannot have parameters"));
        }
        let reads_temporary = view.references.iter().any(|it| is_temporary_name(&it.target));
        let is_temporary = create.name.is_temporary || (reads_temporary && !create.is_materialized);
        let name = self.placement(&create.name.name, is_temporary)?;
        let replaced = self.scope.catalog.table(&name).filter(|_| create.replaces);
        if replaced.is_none() && self.is_taken(&name) {
            return self
                .skip(duplicate_relation(&create.name.name.last), create.name.if_not_exists);
        }
        view.references.iter().try_for_each(|it| self.use_object(&name, &it.target))?;
        let columns = columns_of_query(&query, &create.names)?;
        if let Some(old) = replaced {
            self.replace_columns(old, columns)?;
            self.plan.alter(old, Alteration::SetObject(Object::View(view)));
            return Ok(());
        }
        view.is_populated = create.has_data;
        let object = if create.is_materialized {
            Object::MaterializedView(view)
        } else {
            Object::View(view)
        };
        let schema = Schema::of_object(object, columns)?;
        self.use_types(&name, &schema)?;
        let options = TableOptions { partition: schema.default_partition(), ..Default::default() };
        let query = create.has_data.then(|| Arc::new(query));
        self.plan.created.push(NewTable { name, schema, options, feed: None, query });
        Ok(())
    }

    /// Other views may read the old columns, so a replacement can only add some.
    fn replace_columns(&mut self, view: &Table, columns: Vec<Column>) -> Result<()> {
        if !matches!(view.object(), Some(Object::View(_))) {
            let message = format!("\"{}\" is not a view", view.bare_name());
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        let mut columns = columns.into_iter();
        for old in view.typed_columns() {
            let name = &old.name;
            let message = match columns.next() {
                None => "cannot drop columns from view".to_owned(),
                Some(new) if new.name != *name => {
                    format!("cannot change name of view column \"{name}\" to \"{}\"", new.name)
                }
                Some(new) if (new.ty, new.modifier) != (old.ty, old.modifier) => {
                    let [from, to] = [old, &new].map(|it| it.ty.format(it.modifier));
                    format!("cannot change data type of view column \"{name}\" from {from} to {to}")
                }
                Some(_) => continue,
            };
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        columns
            .for_each(|column| self.plan.alter(view, Alteration::AddColumn { column, fill: None }));
        Ok(())
    }

    pub(super) fn refresh(&mut self, name: &Name, has_data: bool) -> Result<()> {
        let table = self.find(Kind::MaterializedView, name)?.table()?;
        let mut schema = Box::new(schema_to_alter(table)?.clone());
        for view in schema.object.iter_mut().filter_map(Object::view_mut) {
            view.is_populated = has_data;
        }
        let query = has_data.then(|| view_query(table, &self.scope)).transpose()?.map(Arc::new);
        self.plan.then(Action::Refresh { table: Arc::clone(table), schema, query });
        Ok(())
    }
}
