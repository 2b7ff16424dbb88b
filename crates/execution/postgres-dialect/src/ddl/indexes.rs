//! `create index`, `alter index` and `drop index`.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::Alteration;

use super::names::{duplicate_relation, unused_name, user_table};
use super::tables::alter;
use super::{Action, IndexName, Planner};
use crate::catalog::{IndexKind, Relation};
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::CreateIndex;

impl Planner<'_> {
    pub(super) fn create_index(&mut self, create: &CreateIndex) -> Result<Action> {
        let table = user_table(self.target(&create.target)?)?;
        let columns = create.target.columns.clone();
        let name = match &create.name {
            Some(name) if self.has_relation(name) => {
                self.skip(duplicate_relation(name), create.if_not_exists)?;
                return Ok(Action::Nothing);
            }
            // The catalog would take this for Breccia's default name, and show another one.
            Some(name) if !create.is_unique && *name == columns.join(",") => {
                return Err(Error::unsupported("an index with the name of its column"));
            }
            Some(name) => name.clone(),
            None => {
                unused_name(&table.name, &columns.join("_"), "idx", &|it| self.has_relation(it))
            }
        };
        if create.is_unique {
            let ids = columns.iter().filter_map(|it| Some(table.schema.as_ref()?.column(it)?.id));
            let form = breccia_schema::IndexForm::plain(&Vec::from_iter(ids));
            return alter(table, Alteration::AddUnique { name, form, is_constraint: false });
        }
        if table.declared_indexes().any(|index| index.columns == columns) {
            return Err(Error::unsupported("a second index on the same columns"));
        }
        for column in table.columns.iter().filter(|column| columns.contains(&column.name)) {
            if column.ty.is_array || matches!(column.ty, Type::JSON | Type::JSONB) {
                return Err(Error::unsupported(format_args!("an index on type {}", column.ty)));
            }
        }
        Ok(Action::CreateIndex { index: IndexName { table: table.name.clone(), name }, columns })
    }

    pub(super) fn drop_indexes(&mut self, names: &[Name], if_exists: bool) -> Result<Action> {
        let mut indexes = BTreeSet::new();
        for name in names {
            let found = self.relation(name, "index", SqlState::UNDEFINED_OBJECT);
            if found.is_ok() {
                self.scope.catalog.check_unambiguous(&name.last)?;
            }
            match found {
                Ok(Relation::Index(index)) if matches!(&index.kind, IndexKind::Unique(it) if !it.is_constraint) =>
                {
                    if names.len() > 1 {
                        return Err(Error::unsupported("dropping a unique index among others"));
                    }
                    let name = index.name_in_schema().unwrap_or_default().to_owned();
                    return alter(&index.table, Alteration::DropConstraint { name });
                }
                Ok(relation) => {
                    indexes.insert(secondary_index(relation)?);
                }
                Err(error) => self.skip(error, if_exists)?,
            }
        }
        Ok(Action::DropIndexes(indexes.into_iter().collect()))
    }
}

pub(super) fn secondary_index(relation: Relation<'_>) -> Result<IndexName> {
    let shown = relation.name();
    let Relation::Index(index) = relation else {
        return Err(Error::new(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{shown}\" is not an index"),
        ));
    };
    let name = index.stored_name().ok_or_else(|| {
        let message = format!("cannot drop index \"{shown}\", because a constraint needs it");
        Error::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message)
    })?;
    Ok(IndexName { table: index.table.name.clone(), name: name.to_owned() })
}
