//! Renames objects, and moves them to other schemas.

use breccia_postgres_values::{Enum, Error, Result, SqlState};
use breccia_schema::{Alteration, Commented, Object};
use breccia_types::sql_name::SqlName;

use super::dependents::own_sequences;
use super::names::{
    Found, check_storable, duplicate_relation, is_temporary_name, object_name, sequence_of,
};
use super::{Action, IndexName, Planner, Table};
use crate::catalog::{IndexRelation, OnCommit, Relation};

impl Planner<'_> {
    pub(super) fn rename(&mut self, found: &Found<'_>, to: &str) -> Result<()> {
        let old = found.stored_name();
        let new = SqlName::of(&old).sibling(to);
        match found {
            Found::Namespace(stored) => self.rename_namespace(stored, to),
            _ if self.is_taken(&new) => Err(duplicate_relation(to)),
            Found::Index(index) => self.rename_index(index, to),
            Found::Sequence(sequence) if !sequence.is_standalone() => {
                let naming =
                    sequence_name(&sequence.table.bare_name(), &sequence.column, to.into());
                self.plan.alter(&sequence.table, naming);
                self.retarget(&old, &new)
            }
            Found::Sequence(sequence) => self.move_object(&sequence.table, &new),
            Found::Table(table) => self.move_object(table, &new),
        }
    }

    pub(super) fn set_schema(&mut self, found: &Found<'_>, schema: &str) -> Result<()> {
        let table = match found {
            Found::Table(table) => table,
            Found::Sequence(it) if it.table.object() == Some(&Object::Sequence(None)) => &it.table,
            _ => return Err(Error::unsupported("moving a part of a table to another schema")),
        };
        let namespace = self.namespace(schema)?;
        if is_temporary_name(&namespace) || is_temporary_name(&table.name) {
            return Err(Error::unsupported("moving an object into or out of a temporary schema"));
        }
        let owned = self.owned_sequences(&table.name);
        for table in owned.iter().map(|(sequence, _)| sequence).chain([table]) {
            let new = SqlName::of(&namespace).sibling(&table.bare_name());
            if new == table.name {
                continue;
            }
            if self.is_taken(&new) {
                let name = table.bare_name();
                let message = format!("relation \"{name}\" already exists in schema \"{schema}\"");
                return Err(Error::new(SqlState::DUPLICATE_TABLE, message));
            }
            self.move_object(table, &new)?;
        }
        Ok(())
    }

    fn move_object(&mut self, table: &Table, to: &str) -> Result<()> {
        check_storable(to)?;
        if is_temporary_name(to) {
            let session = self.scope.session;
            session.on_commit(to, session.on_commit(&table.name, OnCommit::PreserveRows));
        }
        self.relocate(table, to)
    }

    /// Gives an object another stored name. Its sequences keep theirs within the schema.
    pub(super) fn relocate(&mut self, table: &Table, to: &str) -> Result<()> {
        self.plan.edit(table).new_name = Some(to.to_owned());
        let new = SqlName::of(to);
        for (column, stored) in own_sequences(table) {
            let name = sequence_of(&table.bare_name(), column);
            let moved = new.sibling(&name);
            self.plan.alter(table, sequence_name(&new.name, &column.name, name));
            if moved != stored {
                self.retarget(&stored, &moved)?;
            }
        }
        if let Some(Object::Enum(ty)) = table.object()
            && let Some(old) = ty.enumeration()
        {
            let (schema, name) = (new.schema.to_string(), new.name.to_string());
            self.redefine_enum(table, Enum { schema, name, ..old.clone() }.into_type());
        }
        if new.name.is_empty() { Ok(()) } else { self.retarget(&table.name, to) }
    }

    fn rename_index(&mut self, index: &IndexRelation, to: &str) -> Result<()> {
        let table = &index.table;
        if let Some(from) = index.name_in_schema() {
            self.plan
                .alter(table, Alteration::RenameConstraint { from: from.into(), to: to.into() });
            return Ok(());
        }
        let name = index.stored_name().ok_or_else(|| Error::unsupported("renaming this index"))?;
        if table.indexes.iter().any(|it| it.name == name && it.columns.join(",") == to) {
            return Err(Error::unsupported("renaming an index to the name of its column"));
        }
        if let Some(text) = self.take_comment(index) {
            let on = Commented::Index(to.to_owned());
            self.plan.alter(table, Alteration::SetComment { on, text: Some(text) });
        }
        let index = IndexName { table: table.name.clone(), name: name.to_owned() };
        self.plan.then(Action::RenameIndex { index, to: to.to_owned() });
        Ok(())
    }

    /// Removes and returns the comment on an index of the shards.
    pub(super) fn take_comment(&mut self, index: &IndexRelation) -> Option<String> {
        let on = Commented::Index(Relation::Index(index).name().into_owned());
        let text = index.table.schema.as_ref()?.comment(&on)?.to_owned();
        self.plan.alter(&index.table, Alteration::SetComment { on, text: None });
        Some(text)
    }
}

/// Gives a name to the sequence of a column. The schema stores only a name that is not derived.
pub(super) fn sequence_name(table: &str, column: &str, name: String) -> Alteration {
    let name = Some(name).filter(|name| *name != object_name(table, column, "seq"));
    Alteration::NameSequence { column: column.to_owned(), name }
}
