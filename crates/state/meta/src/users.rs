//! Changes to users, permissions and the cluster's CAs.

use std::collections::BTreeMap;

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
    records.delete_user(name);
    Ok(None)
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
