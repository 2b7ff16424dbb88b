//! Shows the permissions of users as PostgreSQL's access control lists.

use std::hash::{DefaultHasher, Hash, Hasher};

use breccia_postgres_values::{Error, Result, Value};
use breccia_types::sql_name::{PUBLIC, SqlName};
use breccia_types::{Right, User};

use super::rows::array;
use super::{Relation, Scope, role};

const TABLE: &str = "arwdDxtm";
const SEQUENCE: &str = "rwU";

/// Returns the letters of the privileges that each user but the owner has on a relation, if any.
/// Permissions on all tables of the cluster, or only on some keys, have no counterpart.
pub(super) fn grants<'u>(users: &'u [User], relation: Relation<'_>) -> Vec<(&'u str, String)> {
    let (table, all) = match relation {
        Relation::Table(table) => (table, TABLE),
        Relation::Sequence(sequence) if sequence.is_standalone() => (&sequence.table, SEQUENCE),
        _ => return Vec::new(),
    };
    let letters = |user: &User| {
        let has = |right| {
            let mut own = user.grants.iter().filter(|it| it.on.is_some() && it.prefix.is_none());
            own.any(|grant| grant.right == right && grant.applies_to(&table.name))
        };
        String::from_iter(all.chars().filter(|letter| match letter {
            'r' => has(Right::Read),
            'a' | 'w' | 'd' | 'U' => has(Right::Write),
            _ => has(Right::Manage),
        }))
    };
    let others = users.iter().filter(|user| user.name != role::owner_of(Some(table)));
    others.map(|user| (user.name.as_str(), letters(user))).filter(|it| !it.1.is_empty()).collect()
}

pub(super) fn of_relation(scope: &Scope<'_>, relation: Relation<'_>) -> Value {
    let owner = role::owner_of(relation.stored_table().map(|table| &**table));
    let all = if matches!(relation, Relation::Sequence(_)) { SEQUENCE } else { TABLE };
    list(owner, all, &grants(&scope.session.users(), relation))
}

/// Every user may use a schema. The list names those who have permissions in it, because they
/// would need `USAGE` in PostgreSQL.
pub(super) fn of_schema(scope: &Scope<'_>, schema: &str, owner: &str) -> Value {
    let users = scope.session.users();
    let own = SqlName::new(scope.session.stored_database(), schema, "");
    let marker = own.stored();
    let mut entries = Vec::from_iter((schema == PUBLIC).then(|| ("", "U".to_owned())));
    for user in users.iter().filter(|user| user.name != owner) {
        let named = || user.grants.iter().filter_map(|it| Some((it.right, it.on.as_deref()?)));
        if named().any(|grant| grant == (Right::Manage, &marker)) {
            entries.push((&user.name, "UC".to_owned()));
        } else if schema != PUBLIC && named().any(|(_, on)| own.contains(&SqlName::of(on))) {
            entries.push((&user.name, "U".to_owned()));
        }
    }
    list(owner, "UC", &entries)
}

/// Returns the list that a null stands for, as `acldefault` does.
pub(super) fn default(kind: &str, owner: &str) -> Result<Value> {
    let (public, own) = match kind {
        "r" => ("", TABLE),
        "s" => ("", SEQUENCE),
        "c" => ("", ""),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        "L" => ("", "rw"),
        "n" => ("", "UC"),
        "p" => ("", "sA"),
        "t" => ("", "C"),
        "F" | "S" => ("", "U"),
        _ => return Err(Error::invalid_parameter(format!("unrecognized object type \"{kind}\""))),
    };
    let entries = [("", public), (owner, own)].into_iter().filter(|it| !it.1.is_empty());
    Ok(array(entries.map(|(grantee, letters)| item(grantee, letters, owner))))
}

/// Returns a number that changes with the permissions from which lists are made.
pub(super) fn fingerprint(users: &[User]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for user in users {
        user.name.hash(&mut hasher);
        user.grants.iter().for_each(|it| (it.right, &it.on, &it.prefix).hash(&mut hasher));
    }
    hasher.finish()
}

fn list(owner: &str, all: &str, others: &[(&str, String)]) -> Value {
    let items = others.iter().map(|(grantee, letters)| item(grantee, letters, owner));
    if others.is_empty() {
        Value::Null
    } else {
        array([item(owner, all, owner)].into_iter().chain(items))
    }
}

fn item(grantee: &str, letters: &str, grantor: &str) -> String {
    let quoted = |name: &str| {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
    };
    format!("{}={letters}/{}", quoted(grantee), quoted(grantor))
}
