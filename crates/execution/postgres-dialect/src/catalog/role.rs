//! The roles that a user can see.

use super::{Scope, UserTable, oids};

/// A user, or one of the two roles that own what no user does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Role {
    pub oid: u32,
    pub name: String,
}

/// The nominal owner of objects that were never given to a user. Clients expect each to have one.
pub(super) const OWNER: &str = "breccia";
/// The owner of the schema `public`.
pub(super) const DATABASE_OWNER: &str = "pg_database_owner";

/// Returns the OID of a role, which depends only on its name.
pub(super) fn oid(name: &str) -> u32 {
    match name {
        OWNER => oids::OWNER,
        DATABASE_OWNER => oids::DATABASE_OWNER,
        _ => oids::of_name(name),
    }
}

pub(super) fn owner_of(table: Option<&UserTable>) -> &str {
    table.and_then(|table| table.schema.as_ref()?.owner.as_deref()).unwrap_or(OWNER)
}

impl Role {
    /// Returns the roles, ordered by OID.
    pub(super) fn all(scope: &Scope<'_>) -> Vec<Self> {
        let mut all = Vec::new();
        Self::find(scope, &mut |name| {
            all.push(Self { oid: oid(name), name: name.to_owned() });
            false
        });
        all.sort();
        all.dedup();
        all
    }

    pub(super) fn named(scope: &Scope<'_>, name: &str) -> Option<Self> {
        Self::find(scope, &mut |own| own == name)
    }

    pub(super) fn with_oid(scope: &Scope<'_>, wanted: u32) -> Option<Self> {
        Self::find(scope, &mut |name| oid(name) == wanted)
    }

    fn find(scope: &Scope<'_>, test: &mut dyn FnMut(&str) -> bool) -> Option<Self> {
        let mut found = |name: &str| test(name).then(|| Self { oid: oid(name), name: name.into() });
        if let Some(role) =
            [OWNER, DATABASE_OWNER, scope.session.user()].into_iter().find_map(&mut found)
        {
            return Some(role);
        }
        let users = scope.session.users();
        let names = users.iter().flat_map(|user| user.groups.iter().chain([&user.name]));
        let owners = scope.catalog.tables.iter().map(|table| owner_of(Some(table)));
        names.map(String::as_str).chain(owners).find_map(found)
    }
}
