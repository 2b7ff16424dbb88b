//! The sequences as which the catalog shows serial and identity columns.

use std::sync::Arc;

use breccia_postgres_values::{Type, quote_identifier};
use breccia_schema::{Column, Identity, IdentityKind};

use super::{Catalog, Relation, UserTable, oids};
use crate::ddl;

/// The counter of a serial or identity column, with a name that is unique in `public`.
#[derive(Debug)]
pub struct Sequence {
    pub(super) oid: u32,
    pub(super) name: String,
    pub(crate) table: Arc<UserTable>,
    pub(crate) column: String,
    pub(crate) ty: Type,
    pub(super) start: i64,
    pub(crate) is_serial: bool,
}

impl Sequence {
    /// Returns a table's sequences with their preferred names, which may be taken.
    pub(super) fn all_of(table: &Arc<UserTable>) -> Vec<Self> {
        let mut all = Vec::new();
        for column in table.typed_columns() {
            let Some(Identity { kind, start }) = &column.identity else { continue };
            let derived = || ddl::object_name(&table.name, &column.name, "seq");
            all.push(Self {
                oid: oids::part(table.id, all.len()),
                name: column.sequence.clone().unwrap_or_else(derived),
                table: Arc::clone(table),
                column: column.name.clone(),
                ty: column.ty,
                start: *start,
                is_serial: *kind == IdentityKind::Serial,
            });
        }
        all
    }

    pub(super) fn of<'a>(
        catalog: &'a Catalog,
        table: Relation<'_>,
        column: &str,
    ) -> Option<&'a Self> {
        let Relation::Table(table) = table else { return None };
        let mut identities = table.typed_columns().iter().filter(|it| it.identity.is_some());
        let ordinal = identities.position(|it| it.name == column)?;
        match catalog.relation_with_oid(oids::part(table.id, ordinal))? {
            Relation::Sequence(sequence) => Some(sequence),
            _ => None,
        }
    }
}

/// Returns the default of a table's column as PostgreSQL shows it.
pub(super) fn shown_default(
    catalog: &Catalog,
    table: Relation<'_>,
    column: &Column,
) -> Option<String> {
    if column.identity.is_none() {
        return column.default.as_ref().map(|default| default.sql.clone());
    }
    let sequence = Sequence::of(catalog, table, &column.name).filter(|it| it.is_serial)?;
    Some(format!("nextval('{}'::regclass)", quote_identifier(&sequence.name).replace('\'', "''")))
}

/// Returns the greatest value of an identity with this type.
pub(crate) fn identity_max(ty: Type) -> i64 {
    match ty {
        Type::INT2 => i16::MAX.into(),
        Type::INT4 => i32::MAX.into(),
        _ => i64::MAX,
    }
}
