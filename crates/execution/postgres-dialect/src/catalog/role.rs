//! The roles that a user can see.

use super::{Session, oids};

/// The nominal owner of all objects, or the signed-in user. Other users are not disclosed.
#[derive(Clone, Copy)]
pub(super) struct Role<'a> {
    pub oid: u32,
    pub name: &'a str,
}

/// Breccia's tables have no owners, but clients expect each to have one.
pub(super) const OWNER: Role<'static> = Role { oid: oids::OWNER, name: "breccia" };

impl<'a> Role<'a> {
    pub(super) fn current(session: &'a dyn Session) -> Self {
        let name = session.user();
        if name == OWNER.name { OWNER } else { Self { oid: oids::USER, name } }
    }

    pub(super) fn all(session: &'a dyn Session) -> impl Iterator<Item = Self> {
        let user = Some(Self::current(session)).filter(|user| user.oid != OWNER.oid);
        [OWNER].into_iter().chain(user)
    }

    pub(super) fn named(session: &'a dyn Session, name: &str) -> Option<Self> {
        Self::all(session).find(|role| role.name == name)
    }

    pub(super) fn with_oid(session: &'a dyn Session, oid: u32) -> Option<Self> {
        Self::all(session).find(|role| role.oid == oid)
    }
}
