//! Checks the changes that a statement makes to users. They commit with its transaction.

use std::collections::BTreeMap;

use breccia_node::typed::TableNames;
use breccia_postgres_dialect::ddl::RoleAction;
use breccia_postgres_values::{Error, SqlState};
use breccia_types::access::{Keys, RoleChange, check_user_name};
use breccia_types::sql_name::SqlName;
use breccia_types::{Grant, Right, User, UserChange};

use super::Failure;
use super::block::Block;

type Result<T> = std::result::Result<T, Failure>;

const TABLE_RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Manage];

/// All users, as the transaction has changed them.
struct Users<'v> {
    by_name: BTreeMap<String, User>,
    changes: &'v mut Vec<RoleChange>,
}

impl Block<'_> {
    pub(super) async fn change_roles(
        &self,
        view: &mut TableNames,
        actions: Vec<RoleAction>,
    ) -> Result<()> {
        let node = self.statements.unrestricted().node;
        node.catalog().refresh_tables().await?;
        let all = node.access().known_users().into_iter();
        let by_name = all.map(|user| (user.name.clone(), User::clone(&user))).collect();
        let earlier = std::mem::take(&mut view.roles);
        let mut users = Users { by_name, changes: &mut view.roles };
        earlier.into_iter().try_for_each(|change| users.apply(change))?;
        for action in actions {
            self.check_may(&action)?;
            self.change_role(&mut users, action).await?;
        }
        Ok(())
    }

    /// A user can pass on the permissions on a table that the user manages.
    fn check_may(&self, action: &RoleAction) -> Result<()> {
        let access = self.statements.node.access();
        let own = access.signed_in();
        let is_own = |name: &String| own.as_ref().is_some_and(|user| user.name == *name);
        let (rights, on): (&[Right], _) = match action {
            RoleAction::Change(_, UserChange::Grant { grant } | UserChange::Revoke { grant })
            | RoleAction::Extend { grant, .. } => {
                (&[Right::Manage, grant.right], grant.on.as_ref())
            }
            RoleAction::Own { table, .. } => (&TABLE_RIGHTS, Some(table)),
            RoleAction::Exclude { namespace: on, .. } | RoleAction::Require { table: on, .. } => {
                (&[Right::Manage], Some(on))
            }
            RoleAction::SetPassword(name, _)
                if is_own(name) && own.iter().any(|it| it.password.is_some()) =>
            {
                return Ok(());
            }
            _ => (&[], None),
        };
        match on {
            Some(table) => {
                rights.iter().try_for_each(|right| access.check_right_on(*right, table))?
            }
            None => access.check_right(Right::Admin)?,
        }
        Ok(())
    }

    async fn change_role(&self, users: &mut Users<'_>, action: RoleAction) -> Result<()> {
        match action {
            RoleAction::Create(name) => {
                check_user_name(&name)?;
                if users.by_name.contains_key(&name) {
                    let message = format!("role \"{name}\" already exists");
                    return Err(Error::new(SqlState::DUPLICATE_OBJECT, message).into());
                }
                users.apply(RoleChange::Create(name))
            }
            RoleAction::Drop { name, if_exists: true } if !users.by_name.contains_key(&name) => {
                let message = format!("role \"{name}\" does not exist, skipping");
                self.request.host.notice(Error::new(SqlState::SUCCESSFUL_COMPLETION, message));
                Ok(())
            }
            RoleAction::Drop { name, .. } => {
                users.get(&name)?;
                users.apply(RoleChange::Remove(name))
            }
            RoleAction::Change(name, change) => users.change_checked(&name, change),
            RoleAction::SetPassword(name, text) => {
                let password = Some(self.statements.node.access().scram_hash(text).await?);
                users.change(&name, UserChange::SetPassword { password })
            }
            RoleAction::ResetSettings(user) => {
                let mut names = users.get(&user)?.settings.clone().into_keys();
                names.try_for_each(|name| {
                    users.change(&user, UserChange::SetSetting { name, value: None })
                })
            }
            RoleAction::Own { name, table, former } => users.transfer(&table, former, &name),
            RoleAction::Require { name, right, table, is_held } => {
                if users.get(&name)?.may(right, &table, Keys::ALL) == is_held {
                    return Ok(());
                }
                let table = SqlName::of(&table).name;
                let message = format!("the sequence has the privileges of table \"{table}\"");
                Err(invalid_grant(message, "Grant or revoke them on that table."))
            }
            RoleAction::Extend { name, grant, tables } => users.extend(&name, grant, &tables),
            RoleAction::Exclude { name, namespace } => {
                users.check_excluded(name.as_deref(), &namespace)
            }
        }
    }
}

impl Users<'_> {
    fn get(&self, name: &str) -> Result<&User> {
        let missing =
            || Error::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist"));
        Ok(self.by_name.get(name).ok_or_else(missing)?)
    }

    fn apply(&mut self, change: RoleChange) -> Result<()> {
        change.apply(&mut self.by_name).map_err(Error::invalid_parameter)?;
        self.changes.push(change);
        Ok(())
    }

    fn change(&mut self, name: &str, change: UserChange) -> Result<()> {
        self.get(name)?;
        self.apply(RoleChange::Change(name.to_owned(), change))
    }

    fn change_checked(&mut self, name: &str, change: UserChange) -> Result<()> {
        match &change {
            UserChange::SetMember { group, is_member: true }
                if self.belongs(self.get(group)?, name) =>
            {
                let message = format!("role \"{group}\" is a member of role \"{name}\"");
                return Err(Error::new(SqlState::INVALID_GRANT_OPERATION, message).into());
            }
            UserChange::SetMember { group, .. } => _ = self.get(group)?,
            UserChange::Revoke { grant: revoked @ Grant { right, on: Some(table), .. } } => {
                let remains =
                    |it: &&Grant| *it != revoked && it.right == *right && it.applies_to(table);
                if let Some(other) = self.get(name)?.grants.iter().find(remains) {
                    let message =
                        format!("role \"{name}\" would keep the privilege through \"{other}\"");
                    return Err(invalid_grant(message, "Revoke that permission first."));
                }
            }
            _ => {}
        }
        self.change(name, change)
    }

    /// Whether a user is a group, or is among its direct or indirect members.
    fn belongs(&self, user: &User, group: &str) -> bool {
        let mut reached = vec![user.name.as_str()];
        let mut next = 0;
        while let Some(member) = reached.get(next).and_then(|name| self.by_name.get(*name)) {
            let new =
                Vec::from_iter(member.groups.iter().filter(|it| !reached.contains(&it.as_str())));
            reached.extend(new.into_iter().map(String::as_str));
            next += 1;
        }
        reached.contains(&group)
    }

    fn transfer(&mut self, table: &str, former: Option<String>, owner: &str) -> Result<()> {
        let former = former.filter(|name| self.by_name.contains_key(name));
        for right in TABLE_RIGHTS {
            let grant = Grant { right, on: Some(table.to_owned()), prefix: None };
            if let Some(former) = &former {
                self.change(former, UserChange::Revoke { grant: grant.clone() })?;
            }
            if !self.get(owner)?.may(right, table, Keys::ALL) {
                self.change(owner, UserChange::Grant { grant })?;
            }
        }
        Ok(())
    }

    /// A permission on a namespace also covers the tables that are in it already.
    fn extend(&mut self, name: &str, grant: Grant, tables: &[String]) -> Result<()> {
        let user = self.get(name)?;
        if let Some(table) = tables.iter().find(|table| !user.may(grant.right, table, Keys::ALL)) {
            let (right, table) = (grant.right, SqlName::of(table).name);
            let message =
                format!("role \"{name}\" would also get the permission {right} on \"{table}\"");
            let hint =
                "Grant the privileges on ALL TABLES IN SCHEMA first, or make the role the owner.";
            return Err(invalid_grant(message, hint));
        }
        self.change(name, UserChange::Grant { grant })
    }

    /// Everyone may use a namespace, so only the permissions within it keep a user out.
    fn check_excluded(&self, name: Option<&str>, namespace: &str) -> Result<()> {
        let namespace = SqlName::of(namespace);
        for user in self.by_name.values().filter(|it| name.is_none_or(|name| it.name == name)) {
            let is_within =
                |it: &&Grant| it.on.iter().any(|on| namespace.contains(&SqlName::of(on)));
            if let Some(grant) = user.grants.iter().find(is_within) {
                let message =
                    format!("role \"{}\" would keep the permission \"{grant}\"", user.name);
                return Err(invalid_grant(message, "Revoke the privileges on the tables first."));
            }
        }
        Ok(())
    }
}

fn invalid_grant(message: String, hint: &str) -> Failure {
    Error::new(SqlState::INVALID_GRANT_OPERATION, message).with_hint(hint).into()
}
