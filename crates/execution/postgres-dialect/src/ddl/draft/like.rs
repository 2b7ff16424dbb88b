//! `create table (like …)`.

use breccia_postgres_values::{Error, Result};
use breccia_schema::{
    Column, ColumnId, Comment, Commented, IdentityKind, IndexForm, KeySource, Schema, SqlIndex,
};

use super::Draft;
use crate::ddl::Table;
use crate::ddl::indexes::key_name;
use crate::ddl::names::{sequence_of, unused_name};
use crate::ddl::sequences::next_value;
use crate::syntax::ast::Name;
use crate::syntax::ddl::expression;

impl<'a> Draft<'_, 'a> {
    fn original(&self, name: &Name) -> Result<(&'a Table, &'a Schema)> {
        let table = self.planner.table(name)?;
        let untyped = || Error::unsupported("LIKE with a table that has no schema");
        Ok((table, table.schema.as_deref().ok_or_else(untyped)?))
    }

    pub(super) fn copy_columns(&mut self, name: &Name, parts: &[&str]) -> Result<()> {
        let (table, schema) = self.original(name)?;
        for old in &schema.columns {
            self.check_column_name(&old.name)?;
            let id = ColumnId(self.schema.last_column_id.0.saturating_add(1));
            let mut column = Column::new(id, &old.name, old.ty, old.modifier);
            column.is_not_null = old.is_not_null;
            column.domain.clone_from(&old.domain);
            let is_serial = old.identity.is_some_and(|it| it.kind == IdentityKind::Serial);
            if parts.contains(&"defaults") {
                let sequence = || table.sql_name().sibling(&sequence_of(&table.bare_name(), old));
                column.default = is_serial.then(|| next_value(&sequence())).or(old.default.clone());
            }
            if parts.contains(&"identity") && old.identity.is_some() && !is_serial {
                column.identity = old.identity;
                column.sequence = self.new_sequence_name(&column.name, None)?;
            }
            let text =
                schema.comment(&Commented::Column(old.id)).filter(|_| parts.contains(&"comments"));
            let comment =
                text.map(|text| Comment { on: Commented::Column(id), text: text.to_owned() });
            self.schema.comments.extend(comment);
            self.schema.last_column_id = id;
            self.schema.columns.push(column);
        }
        Ok(())
    }

    /// Copies the generation expressions, the checks and the indexes.
    pub(super) fn copy_rules(&mut self, name: &Name, parts: &[&str]) -> Result<()> {
        let (table, schema) = self.original(name)?;
        for column in schema.columns.iter().filter(|_| parts.contains(&"generated")) {
            if let Some(it) = &column.generation {
                self.generate(&column.name, &expression(&it.formula.sql)?, it.is_virtual)?;
            }
        }
        for check in schema.checks.iter().filter(|_| parts.contains(&"constraints")) {
            self.add_check(Some(&check.name), &expression(&check.sql)?, false)?;
        }
        if !parts.contains(&"indexes") {
            return Ok(());
        }
        let key = names(schema, &schema.key.columns());
        if !key.is_empty() {
            self.add_primary_key(None, &key)?;
        }
        for unique in &schema.uniques {
            let label = if unique.is_constraint { "key" } else { "idx" };
            let (name, form) = self.copy_form(schema, unique.to_form(), Some(label))?;
            self.put_unique(name, form, unique.is_constraint);
        }
        let plain = table.declared_indexes().map(|index| {
            let ids = index.columns.iter().filter_map(|name| Some(schema.column(name)?.id));
            IndexForm::plain(&Vec::from_iter(ids))
        });
        for form in plain.chain(schema.indexes.iter().map(|index| index.form.clone())) {
            let (name, form) = self.copy_form(schema, form, None)?;
            self.schema.indexes.push(SqlIndex { name, form });
        }
        Ok(())
    }

    /// Returns a name and a form for the copy of an index. Only a unique one has a `label`.
    fn copy_form(
        &self,
        from: &Schema,
        mut form: IndexForm,
        label: Option<&str>,
    ) -> Result<(String, IndexForm)> {
        let mut parts = Vec::new();
        for key in &mut form.keys {
            parts.push(match &mut key.source {
                KeySource::Column(id) => {
                    let name = names(from, &[*id]).concat();
                    *id = self.column(&name)?.id;
                    name
                }
                KeySource::Expression(formula) => key_name(&expression(&formula.sql)?),
            });
        }
        let included = names(from, &form.included);
        form.included = self.ids(&included)?;
        parts.extend(included);
        let is_taken = |name: &str| self.check_key_name(name).is_err();
        let name = unused_name(&self.table, &parts.join("_"), label.unwrap_or("idx"), &is_taken);
        Ok((name, self.reanalyzed(form, label.is_some())?))
    }
}

fn names(schema: &Schema, ids: &[ColumnId]) -> Vec<String> {
    ids.iter().filter_map(|id| Some(schema.column_with_id(*id)?.name.clone())).collect()
}
