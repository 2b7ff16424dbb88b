//! The sequences as which the catalog shows serial and identity columns.

use std::sync::Arc;

use breccia_postgres_values::Type;
use breccia_schema::{Column, Identity, IdentityKind};

use super::{Catalog, Relation, UserTable, oids};
use crate::ddl;

/// A sequence, or the counter of a serial or identity column, with a name that is unique in its
/// schema.
#[derive(Debug)]
pub struct Sequence {
    pub(super) oid: u32,
    pub(super) name: String,
    /// The table of the column, or the object as which a standalone sequence is stored.
    pub table: Arc<UserTable>,
    /// The name of the column that has the counter.
    pub column: String,
    /// The type of the values.
    pub ty: Type,
    /// Whether the column was declared as a serial one.
    pub is_serial: bool,
    /// The options.
    pub identity: Identity,
}

impl Sequence {
    /// Returns a table's sequences with their preferred names, which may be taken.
    pub(super) fn all_of(table: &Arc<UserTable>) -> Vec<Self> {
        let mut all = Vec::new();
        for column in table.typed_columns() {
            let Some(identity) = column.identity else { continue };
            let derived = || ddl::object_name(&table.bare_name(), &column.name, "seq");
            let (oid, name) = if table.is_relation() {
                (oids::part(table.id, all.len()), column.sequence.clone().unwrap_or_else(derived))
            } else {
                (table.oid(), table.bare_name().into_owned())
            };
            all.push(Self {
                oid,
                name,
                table: Arc::clone(table),
                column: column.name.clone(),
                ty: column.ty,
                is_serial: identity.kind == IdentityKind::Serial && table.is_relation(),
                identity,
            });
        }
        all
    }

    /// Whether `create sequence` has made the sequence, rather than the definition of a column.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        !self.table.is_relation()
    }

    pub(super) fn of<'a>(
        catalog: &'a Catalog,
        table: Relation<'_>,
        column: &str,
    ) -> Option<&'a Self> {
        let Relation::Table(table) = table else { return None };
        let mut identities = table.typed_columns().iter().filter(|it| it.identity.is_some());
        let ordinal = identities.position(|it| it.name == column)?;
        match catalog.by_oid.get(&oids::part(table.id, ordinal))?.relation()? {
            Relation::Sequence(sequence) => Some(sequence),
            _ => None,
        }
    }
}

/// Returns the stored text of a column's default or generation, or the one that it would have in
/// PostgreSQL.
pub(super) fn stored_default(
    catalog: &Catalog,
    table: Relation<'_>,
    column: &Column,
) -> Option<String> {
    if column.identity.is_none() {
        let generation = column.generation.as_ref().map(|it| &it.formula.sql);
        return column.default.as_ref().map(|default| &default.sql).or(generation).cloned();
    }
    let sequence = Sequence::of(catalog, table, &column.name).filter(|it| it.is_serial)?;
    let name = Relation::Sequence(sequence).qualified_name();
    Some(format!("nextval('{}'::regclass)", name.replace('\'', "''")))
}

/// Returns the greatest value of an identity with this type.
pub(crate) fn identity_max(ty: Type) -> i64 {
    match ty {
        Type::INT2 => i16::MAX.into(),
        Type::INT4 => i32::MAX.into(),
        _ => i64::MAX,
    }
}
