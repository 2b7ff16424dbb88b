//! Changes to users, permissions and the cluster's CAs.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::access::RoleChange;
use breccia_types::limits::USERS_MAX;
use breccia_types::{AccessMode, Authorities, User, UserChange};

use super::records::Records;
use super::{MetaError, MetaRefusal};

type Refusal = Result<Option<MetaRefusal>, MetaError>;

pub(crate) fn create(records: &mut Records<'_, '_>, name: String) -> Refusal {
    if records.user(&name)?.is_some() {
        return Ok(Some(MetaRefusal::UserExists));
    }
    set(records, name, Vec::new())
}

pub(crate) fn remove(records: &mut Records<'_, '_>, name: &str) -> Refusal {
    if records.user(name)?.is_none() {
        return Ok(Some(MetaRefusal::UnknownUser));
    }
    if leaves_no_admin(records, records.access()?, name, None)? {
        return Ok(Some(MetaRefusal::NoAdmin));
    }
    delete(records, name).map(|()| None)
}

/// Deletes a user, whose members must not inherit from a later one with that name.
pub(crate) fn delete(records: &mut Records<'_, '_>, name: &str) -> Result<(), MetaError> {
    records.delete_user(name);
    for mut member in records.users()? {
        if member.groups.iter().any(|group| group == name) {
            member.groups.retain(|group| group != name);
            records.put_user(&member);
        }
    }
    Ok(())
}

/// The users that some changes affect, with `None` for a removed one.
type Changed = BTreeMap<String, Option<User>>;

/// Computes the result of a transaction's changes, or the reason for rejecting them.
pub(crate) fn changed_by(
    records: &Records<'_, '_>,
    changes: &[RoleChange],
) -> Result<Result<Changed, String>, MetaError> {
    let mut changed = Changed::new();
    if changes.is_empty() {
        return Ok(Ok(changed));
    }
    let mut all = BTreeMap::from_iter(records.users()?.into_iter().map(|it| (it.name.clone(), it)));
    let before = all.clone();
    if let Err(reason) = changes.iter().try_for_each(|change| change.apply(&mut all)) {
        return Ok(Err(reason));
    }
    if records.access()? == AccessMode::Required && !all.values().any(User::is_admin) {
        return Ok(Err("no administrator would be left".to_owned()));
    }
    changed
        .extend(before.keys().filter(|name| !all.contains_key(*name)).map(|it| (it.clone(), None)));
    all.retain(|name, user| before.get(name) != Some(user));
    changed.extend(all.into_iter().map(|(name, user)| (name, Some(user))));
    Ok(Ok(changed))
}

/// Gives each user the permissions of all groups that the user belongs to, directly or not.
pub(crate) fn inherit(users: &mut [User]) {
    let by_name = BTreeMap::from_iter(users.iter().map(|user| (user.name.as_str(), user)));
    let inherited = Vec::from_iter(users.iter().map(|user| {
        let mut seen = BTreeSet::from([&user.name]);
        let mut pending = Vec::from_iter(&user.groups);
        let mut grants = Vec::new();
        while let Some(name) = pending.pop() {
            if let Some(group) = by_name.get(name.as_str()).filter(|_| seen.insert(name)) {
                grants.extend(group.grants.iter().cloned());
                pending.extend(&group.groups);
            }
        }
        grants
    }));
    users.iter_mut().zip(inherited).for_each(|(user, grants)| user.inherited = grants);
}

pub(crate) fn change(records: &mut Records<'_, '_>, name: &str, change: UserChange) -> Refusal {
    if records.user(name)?.is_none() {
        return Ok(Some(MetaRefusal::UnknownUser));
    }
    set(records, name.to_owned(), vec![change])
}

pub(crate) fn set(
    records: &mut Records<'_, '_>,
    name: String,
    changes: Vec<UserChange>,
) -> Refusal {
    let mut user = match records.user(&name)? {
        Some(user) => user,
        None if records.users()?.len() >= USERS_MAX => return Ok(Some(MetaRefusal::TooManyUsers)),
        None => User::new(name),
    };
    if !changes.into_iter().all(|change| user.change(change)) {
        return Ok(Some(MetaRefusal::TooManyUsers));
    }
    if leaves_no_admin(records, records.access()?, &user.name, Some(&user))? {
        return Ok(Some(MetaRefusal::NoAdmin));
    }
    records.put_user(&user);
    Ok(None)
}

/// Removes the grants that name a table from all users but one.
pub(crate) fn end_grants(
    records: &mut Records<'_, '_>,
    table: &str,
    except: Option<&str>,
) -> Result<(), MetaError> {
    for mut user in records.users()? {
        let before = user.grants.len();
        user.grants.retain(|grant| grant.on.as_deref() != Some(table));
        if user.grants.len() < before && except != Some(&user.name) {
            records.put_user(&user);
        }
    }
    Ok(())
}

/// Makes the grants that name tables follow them to their new names.
pub(crate) fn move_grants(
    records: &mut Records<'_, '_>,
    names: &BTreeMap<&str, &str>,
) -> Result<(), MetaError> {
    for user in records.users()? {
        let mut moved = User { grants: Vec::new(), ..user.clone() };
        for mut grant in user.grants.iter().cloned() {
            let name = grant.on.as_deref().filter(|_| grant.right.is_of_tables());
            if let Some(&name) = name.and_then(|name| names.get(name)) {
                grant.on = Some(name.to_owned());
            }
            if !moved.grants.contains(&grant) {
                moved.grants.push(grant);
            }
        }
        if moved.grants != user.grants {
            records.put_user(&moved);
        }
    }
    Ok(())
}

pub(crate) fn set_access(records: &mut Records<'_, '_>, mode: AccessMode) -> Refusal {
    if leaves_no_admin(records, mode, "", None)? {
        return Ok(Some(MetaRefusal::NoAdmin));
    }
    records.put_access(mode);
    Ok(None)
}

pub(crate) fn set_ca(
    records: &mut Records<'_, '_>,
    from: Option<&Authorities>,
    to: &Authorities,
) -> Refusal {
    if records.authorities()?.as_ref() != from {
        return Ok(Some(MetaRefusal::OtherAuthorities));
    }
    records.put_authorities(to);
    Ok(None)
}

/// Whether sign-in would be required with no admin left, after this user is changed or, if
/// `changed` is `None`, removed.
fn leaves_no_admin(
    records: &Records<'_, '_>,
    mode: AccessMode,
    name: &str,
    changed: Option<&User>,
) -> Result<bool, MetaError> {
    if mode != AccessMode::Required || changed.is_some_and(User::is_admin) {
        return Ok(false);
    }
    let others = records.users()?;
    Ok(!others.iter().any(|other| other.name != name && other.is_admin()))
}
