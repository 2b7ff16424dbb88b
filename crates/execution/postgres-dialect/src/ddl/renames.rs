//! Renames tables, indexes and sequences.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::Alteration;
use breccia_types::table::check_name;

use super::indexes::secondary_index;
use super::names::{duplicate_relation, object_name, user_table};
use super::tables::{alter, schema_to_alter};
use super::{Action, Planner};
use crate::UserTable;
use crate::catalog::{IndexRelation, Relation};
use crate::syntax::ast::Name;

impl Planner<'_> {
    /// As in PostgreSQL, `alter table` and `alter index` rename a relation of any kind.
    pub(super) fn rename(
        &mut self,
        tag: &str,
        name: &Name,
        if_exists: bool,
        to: &str,
    ) -> Result<Action> {
        let relation = match self.relation(name, "relation", SqlState::UNDEFINED_TABLE) {
            Ok(relation) => relation,
            Err(error) => return self.skip(error, if_exists).map(|()| Action::Nothing),
        };
        self.scope.catalog.check_unambiguous(&name.last)?;
        if tag == "ALTER SEQUENCE" && !matches!(relation, Relation::Sequence(_)) {
            let message = format!("\"{name}\" is not a sequence");
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        if self.has_relation(to) {
            return Err(duplicate_relation(to));
        }
        match relation {
            Relation::Index(index) => rename_index(index, to),
            Relation::Sequence(sequence) => {
                let naming = sequence_name(&sequence.table.name, &sequence.column, to.to_owned());
                alter(&sequence.table, naming)
            }
            Relation::Table(_) | Relation::System(_) => rename_table(user_table(relation)?, to),
        }
    }
}

fn rename_table(table: &Arc<UserTable>, to: &str) -> Result<Action> {
    check_name(to)
        .map_err(|error| Error::new(SqlState::FEATURE_NOT_SUPPORTED, error.to_string()))?;
    let identities = table.typed_columns().iter().filter(|column| column.identity.is_some());
    let namings = Vec::from_iter(identities.map(|column| {
        let derived = || object_name(&table.name, &column.name, "seq");
        sequence_name(to, &column.name, column.sequence.clone().unwrap_or_else(derived))
    }));
    let schema = table.schema.as_ref().map(|_| schema_to_alter(table)?.alter(&namings));
    let schema = schema.transpose()?.map(Box::new);
    Ok(Action::RenameTable { table: Arc::clone(table), to: to.to_owned(), schema })
}

/// Gives a name to the sequence of a column. The schema stores only a name that is not derived.
pub(super) fn sequence_name(table: &str, column: &str, name: String) -> Alteration {
    let name = Some(name).filter(|name| *name != object_name(table, column, "seq"));
    Alteration::NameSequence { column: column.to_owned(), name }
}

fn rename_index(index: &IndexRelation, to: &str) -> Result<Action> {
    if let Some(from) = index.name_in_schema() {
        let renaming = Alteration::RenameConstraint { from: from.into(), to: to.into() };
        return alter(&index.table, renaming);
    }
    if index.stored_name().is_none() {
        return Err(Error::unsupported("renaming this index"));
    }
    let renamed = secondary_index(Relation::Index(index))?;
    let mut own = index.table.indexes.iter().filter(|it| it.name == renamed.name);
    if own.any(|it| it.columns.join(",") == to) {
        return Err(Error::unsupported("an index with the name of its column"));
    }
    Ok(Action::RenameIndex { index: renamed, to: to.to_owned() })
}
