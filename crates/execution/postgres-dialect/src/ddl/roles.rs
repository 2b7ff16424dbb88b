//! Maps roles, privileges and owners to Breccia's users and permissions.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::Alteration;
use breccia_types::{Grant, Right, UserChange, sql_name};

use super::names::{Found, database_marker, describe, kind_of};
use super::{Action, Planner, RoleAction};
use crate::statement::Assignment;
use crate::syntax::ddl::roles::{Privileges, Reach, RoleOption, RoleStatement};
use crate::syntax::ddl::tree::{Kind, Role};

/// The roles that own what no user owns.
const NOMINAL_OWNERS: [&str; 2] = ["breccia", "pg_database_owner"];

/// The pseudo-role that stands for everyone.
const EVERYONE: &str = "public";

impl Planner<'_> {
    pub(super) fn change_roles(&mut self, statement: &RoleStatement) -> Result<()> {
        let mut actions = Vec::new();
        match statement {
            RoleStatement::Create { name, options } => {
                if name == EVERYONE || name.starts_with("pg_") {
                    let message = format!("role name \"{name}\" is reserved");
                    return Err(Error::new(SqlState::RESERVED_NAME, message));
                }
                actions.push(RoleAction::Create(name.clone()));
                options.iter().try_for_each(|it| self.role_option(name, it, &mut actions))?;
            }
            RoleStatement::Alter { name, options } => {
                let name = self.role(name);
                options.iter().try_for_each(|it| self.role_option(&name, it, &mut actions))?;
            }
            RoleStatement::Drop { names, if_exists } => {
                for name in names {
                    self.check_unneeded(name)?;
                    actions.push(RoleAction::Drop { name: name.clone(), if_exists: *if_exists });
                }
            }
            RoleStatement::Membership { groups, members, is_granted } => {
                for (group, member) in
                    groups.iter().flat_map(|it| members.iter().map(move |m| (it, m)))
                {
                    actions.push(membership(&self.role(member), group, *is_granted));
                }
            }
            RoleStatement::Privileges(privileges) => self.privileges(privileges, &mut actions)?,
        }
        if !actions.is_empty() {
            self.plan.then(Action::Roles(actions));
        }
        Ok(())
    }

    fn role(&self, role: &Role) -> String {
        role.clone().unwrap_or_else(|| self.scope.session.user().to_owned())
    }

    fn role_option(
        &self,
        name: &str,
        option: &RoleOption,
        actions: &mut Vec<RoleAction>,
    ) -> Result<()> {
        let change = |change| RoleAction::Change(name.to_owned(), change);
        match option {
            RoleOption::Superuser(is_granted) => {
                actions.push(change(granting(Grant::everywhere(Right::Admin), *is_granted)));
            }
            RoleOption::Login(may) => {
                actions.push(change(UserChange::SetDisabled { is_disabled: !may }))
            }
            RoleOption::Password(None) => {
                actions.push(change(UserChange::SetPassword { password: None }))
            }
            RoleOption::Password(Some(text)) => {
                actions.push(RoleAction::SetPassword(name.to_owned(), text.clone()));
            }
            RoleOption::Groups(groups) => {
                actions.extend(groups.iter().map(|it| membership(name, it, true)))
            }
            RoleOption::Members(members, is_member) => {
                actions
                    .extend(members.iter().map(|it| membership(&self.role(it), name, *is_member)));
            }
            RoleOption::Setting(None) => actions.push(RoleAction::ResetSettings(name.to_owned())),
            RoleOption::Setting(Some(Assignment { name, value: None })) => {
                actions.push(change(UserChange::SetSetting { name: name.clone(), value: None }));
            }
            RoleOption::Setting(Some(Assignment { name, value: Some(value) })) => {
                let (name, value) = self.scope.session.check_setting(name, value)?;
                actions.push(change(UserChange::SetSetting { name, value: Some(value) }));
            }
        }
        Ok(())
    }

    fn check_unneeded(&self, role: &str) -> Result<()> {
        if role == self.scope.session.user() {
            return Err(Error::new(SqlState::OBJECT_IN_USE, "current user cannot be dropped"));
        }
        let mut all = self.scope.catalog.tables().iter();
        let is_owned = |it: &&super::Table| {
            it.schema.as_ref().is_some_and(|it| it.owner.as_deref() == Some(role))
        };
        let Some(owned) = all.find(is_owned) else { return Ok(()) };
        let message =
            format!("role \"{role}\" cannot be dropped because some objects depend on it");
        Err(Error::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message)
            .with_detail(format!("owner of {}", describe(owned))))
    }

    fn privileges(&mut self, given: &Privileges, actions: &mut Vec<RoleAction>) -> Result<()> {
        let rights = rights_of(given)?;
        let is_namespace = matches!(given.kind, Kind::Schema | Kind::Database);
        let denies_use =
            is_namespace && !given.is_granted && given.names.iter().any(|it| it != "create");
        for on in self.granted_objects(given, actions)? {
            for name in given.grantees.iter().map(|role| self.role(role)) {
                let is_everyone = name == EVERYONE;
                if is_everyone && given.is_granted && !rights.is_empty() {
                    return Err(Error::unsupported("granting this privilege to PUBLIC")
                        .with_hint("Grant it to a role, and that role to the users."));
                }
                let is_holder = !is_everyone && !NOMINAL_OWNERS.contains(&name.as_str());
                for &right in rights.iter().filter(|_| is_holder || self.is_user(&name)) {
                    let grant = Grant { right, on: Some(on.clone()), prefix: None };
                    actions.push(if given.is_granted && sql_name::is_namespace(&on) {
                        let tables = self.relations_in(&on, Kind::Table);
                        RoleAction::Extend { name: name.clone(), grant, tables }
                    } else {
                        RoleAction::Change(name.clone(), granting(grant, given.is_granted))
                    });
                }
                if denies_use {
                    let name = (!is_everyone).then_some(name);
                    actions.push(RoleAction::Exclude { name, namespace: on.clone() });
                }
            }
        }
        Ok(())
    }

    /// Returns the stored names on which the permissions are.
    fn granted_objects(
        &mut self,
        given: &Privileges,
        actions: &mut Vec<RoleAction>,
    ) -> Result<Vec<String>> {
        let mut objects = Vec::new();
        match &given.reach {
            Reach::Named(names) => {
                for name in names {
                    let found = match given.kind {
                        Kind::Table => self.any_relation(name, Kind::Table)?,
                        kind => self.find(kind, name)?,
                    };
                    match found {
                        Found::Sequence(it) if !it.is_standalone() => {
                            self.require_rights(given, &it.table.name, actions)?;
                        }
                        Found::Index(_) => return found.table().map(|_| objects),
                        found => objects.push(found.stored_name()),
                    }
                }
            }
            Reach::Present(schemas) => {
                for schema in schemas {
                    objects.extend(self.relations_in(&self.namespace(schema)?, given.kind));
                }
            }
            // A permission on a namespace would also cover its tables.
            Reach::Future(_) if given.kind == Kind::Sequence => {
                self.notice("new sequences get the default privileges of tables");
            }
            Reach::Future(schemas) if schemas.is_empty() => {
                objects.push(database_marker(self.scope.session.stored_database()));
            }
            Reach::Future(schemas) => {
                objects = schemas.iter().map(|it| self.namespace(it)).collect::<Result<_>>()?;
            }
        }
        Ok(objects)
    }

    /// The counter of a column has the permissions of its table, which must already be as stated.
    fn require_rights(
        &self,
        given: &Privileges,
        table: &str,
        actions: &mut Vec<RoleAction>,
    ) -> Result<()> {
        let right = rights_of(given)?.last().copied().unwrap_or(Right::Read);
        for name in given.grantees.iter().map(|role| self.role(role)) {
            if given.is_granted || name != EVERYONE {
                let (table, is_held) = (table.to_owned(), given.is_granted);
                actions.push(RoleAction::Require { name, right, table, is_held });
            }
        }
        Ok(())
    }

    /// Returns the sequences in a namespace, or else its tables and views.
    fn relations_in(&self, namespace: &str, kind: Kind) -> Vec<String> {
        let is_wanted = |own| match kind {
            Kind::Sequence => own == kind,
            _ => matches!(own, Kind::Table | Kind::View | Kind::MaterializedView),
        };
        let all = self.contents(namespace).into_iter();
        all.filter(|it| is_wanted(kind_of(it))).map(|it| it.name.clone()).collect()
    }

    /// Makes a user who has signed in the owner of the new objects.
    pub(super) fn record_creator(&mut self) {
        let user = self.scope.session.user();
        if !self.plan.created.is_empty() && self.is_user(user) {
            for table in &mut self.plan.created {
                table.schema.owner.get_or_insert_with(|| user.to_owned());
            }
        }
    }

    fn is_user(&self, name: &str) -> bool {
        self.scope.session.users().iter().any(|user| user.name == name)
    }

    pub(super) fn set_owner(&mut self, found: &Found<'_>, role: &Role) -> Result<()> {
        let name = self.role(role);
        let is_nominal =
            NOMINAL_OWNERS.contains(&name.as_str()) || name == self.scope.session.user();
        let stored = match found {
            // The parts of a table have its owner.
            Found::Index(_) => return Ok(()),
            Found::Sequence(sequence) if !sequence.is_standalone() => return Ok(()),
            _ => found.stored_name(),
        };
        let table = self.scope.catalog.table(&stored);
        let former = table.and_then(|it| it.schema.as_ref()?.owner.clone());
        if former.as_ref() == Some(&name) {
            return Ok(());
        }
        if !is_nominal || self.is_user(&name) {
            let (name, table) = (name.clone(), stored.clone());
            self.plan.then(Action::Roles(vec![RoleAction::Own { name, table, former }]));
        }
        match table {
            Some(table) if table.schema.is_none() => {}
            _ => self.annotate(&stored, Alteration::SetOwner(name))?,
        }
        Ok(())
    }
}

fn membership(member: &str, group: &str, is_member: bool) -> RoleAction {
    RoleAction::Change(
        member.to_owned(),
        UserChange::SetMember { group: group.to_owned(), is_member },
    )
}

const fn granting(grant: Grant, is_granted: bool) -> UserChange {
    if is_granted { UserChange::Grant { grant } } else { UserChange::Revoke { grant } }
}

/// Returns the permissions that privileges stand for. Everyone may use schemas and types.
fn rights_of(given: &Privileges) -> Result<BTreeSet<Right>> {
    const WRITES: [&str; 3] = ["insert", "update", "delete"];
    let has = |name: &str| given.names.iter().any(|it| it == name);
    let mut rights = BTreeSet::new();
    for name in &given.names {
        rights.extend(match (given.kind, name.as_str()) {
            (Kind::Table | Kind::Sequence, "all") => &[Right::Read, Right::Write][..],
            (Kind::Table | Kind::Sequence, "select") => &[Right::Read],
            (Kind::Table, "references") if has("select") => &[],
            (Kind::Table, "insert" | "update" | "delete") if WRITES.into_iter().all(has) => {
                &[Right::Write]
            }
            (Kind::Sequence, "usage" | "update") => &[Right::Write],
            // A user could not use a new table without the other two.
            (Kind::Schema | Kind::Database, "all" | "create") => {
                &[Right::Read, Right::Write, Right::Manage]
            }
            (Kind::Database, "connect" | "temp" | "temporary") if !given.is_granted => {
                return Err(Error::unsupported(format_args!("revoking {}", name.to_uppercase()))
                    .with_hint(
                        "Revoke the privileges on the tables, or use ALTER ROLE … NOLOGIN.",
                    ));
            }
            (Kind::Schema, "usage") | (Kind::Database, "connect" | "temp" | "temporary") => &[],
            (Kind::Type | Kind::Domain, "all" | "usage") if given.is_granted => &[],
            (Kind::Table, "insert" | "update" | "delete") => {
                return Err(Error::unsupported("separating INSERT, UPDATE and DELETE")
                    .with_hint("They are one permission, so name all three."));
            }
            (Kind::Table, "maintain" | "references" | "trigger" | "truncate")
            | (Kind::Type | Kind::Domain, "all" | "usage") => {
                let what = format!("the privilege {} by itself", name.to_uppercase());
                return Err(Error::unsupported(what).with_hint("Omit it, or change the owner."));
            }
            (kind, _) => {
                let message =
                    format!("invalid privilege type {} for {}", name.to_uppercase(), kind.noun());
                return Err(Error::new(SqlState::INVALID_GRANT_OPERATION, message));
            }
        });
    }
    Ok(rights)
}
