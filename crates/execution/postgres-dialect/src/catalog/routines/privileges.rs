//! The functions that test a privilege.
//!
//! A catalog holds only the tables that the user may read, so the user has the reading privileges
//! on every object that exists. The session knows the others.

use std::collections::BTreeSet;

use breccia_postgres_values::{Call, Error, Pattern as P, Result, SqlState, Type, Value};
use breccia_types::access::Keys;
use breccia_types::sql_name::{DEFAULT_DATABASE, SqlName};

use super::{Function, Overloads, function};
use crate::catalog::procedure::Procedure;
use crate::catalog::role::{OWNER, Role};
use crate::catalog::{Relation, Right, Schema, Scope, names};

/// Lists each way to name the object, after an optional role and before the privileges.
macro_rules! overloads {
    ($([$($object:ident),+]),+) => {
        &[$(
            &[$(P::$object,)+ P::TEXT],
            &[P::NAME, $(P::$object,)+ P::TEXT],
            &[P::OID, $(P::$object,)+ P::TEXT],
        )+]
    };
}

const AN_OBJECT: Overloads = overloads!([TEXT], [OID]);
const A_COLUMN: Overloads = overloads!([TEXT, TEXT], [TEXT, INT2], [OID, TEXT], [OID, INT2]);

const COLUMN_PRIVILEGES: &[&str] = &["select", "insert", "update", "references"];
const TABLE_PRIVILEGES: &[&str] =
    &["select", "insert", "update", "references", "delete", "truncate", "trigger", "maintain"];

pub(super) const FUNCTIONS: &[Function] = &[
    function("has_table_privilege", AN_OBJECT, P::BOOL, |scope, call| {
        table(scope, call, TABLE_PRIVILEGES)
    }),
    function("has_any_column_privilege", AN_OBJECT, P::BOOL, |scope, call| {
        table(scope, call, COLUMN_PRIVILEGES)
    }),
    function("has_sequence_privilege", AN_OBJECT, P::BOOL, |scope, call| {
        table(scope, call, &["select", "update", "usage"])
    }),
    function("has_type_privilege", overloads!([OID]), P::BOOL, |scope, call| {
        let question = Question::new(scope, call, 1)?;
        let name = names::name_of(scope, names::oid_of(question.object)?, Type::REGTYPE);
        question.answer(name.is_some(), &["usage"], &|_| true)
    }),
    function("has_column_privilege", A_COLUMN, P::BOOL, column),
    function("has_schema_privilege", AN_OBJECT, P::BOOL, schema),
    function("has_database_privilege", AN_OBJECT, P::BOOL, database),
    function("has_function_privilege", overloads!([OID]), P::BOOL, |scope, call| {
        let question = Question::new(scope, call, 1)?;
        let exists = Procedure::with_oid(names::oid_of(question.object)?).is_some();
        question.answer(exists, &["execute"], &|_| true)
    }),
    function("pg_has_role", overloads!([NAME], [OID]), P::BOOL, membership),
];

struct Question<'a> {
    scope: &'a Scope<'a>,
    /// The name of the role whose privileges are tested, if it exists.
    role: Option<String>,
    object: &'a Value,
    /// A list with commas, of which one privilege suffices.
    privileges: &'a str,
}

impl<'a> Question<'a> {
    /// Reads a call in which `object_length` arguments identify the object.
    fn new(scope: &'a Scope<'a>, call: &Call<'a>, object_length: usize) -> Result<Self> {
        let has_role = call.values.len() > object_length + 1;
        let role = if has_role {
            role(scope, call.value(0)?)?
        } else {
            Some(scope.session.user().to_owned())
        };
        let start = usize::from(has_role);
        let privileges = call.text(start + object_length)?;
        Ok(Self { scope, role, object: call.value(start)?, privileges })
    }

    /// Whether the role has a permission on a table, a schema or a database.
    fn may(&self, right: Right, stored: &str) -> bool {
        let session = self.scope.session;
        let Some(name) = self.role.as_deref() else { return false };
        if name == session.user() {
            return right == Right::Read || session.may(right, stored);
        }
        match session.users().iter().find(|user| user.name == name) {
            Some(user) => user.may(right, stored, Keys::ALL),
            None => name == OWNER,
        }
    }

    /// `known` are the privileges that this kind of object has.
    fn answer(
        &self,
        exists: bool,
        known: &[&str],
        is_granted: &dyn Fn(&str) -> bool,
    ) -> Result<Value> {
        let mut has_any = false;
        for privilege in self.privileges.to_ascii_lowercase().split(',').map(str::trim) {
            let options = [" with grant option", " with admin option"];
            let name = options.iter().find_map(|option| privilege.strip_suffix(option));
            if !known.contains(&name.unwrap_or(privilege)) {
                let name = name.unwrap_or(privilege);
                return Err(Error::invalid_parameter(format!("unknown privilege \"{name:.200}\"")));
            }
            has_any |= name.is_none() && is_granted(privilege);
        }
        Ok(exists.then_some(has_any && self.role.is_some()).into())
    }

    fn answer_for(&self, relation: Option<Relation<'_>>, known: &[&str]) -> Result<Value> {
        let table = relation.and_then(Relation::stored_table);
        self.answer(relation.is_some(), known, &|privilege| {
            let right = match privilege {
                "select" => Right::Read,
                "insert" | "update" | "delete" | "usage" => Right::Write,
                _ => Right::Manage,
            };
            table.map_or(right == Right::Read, |table| self.may(right, &table.name))
        })
    }
}

fn role(scope: &Scope<'_>, value: &Value) -> Result<Option<String>> {
    let role = match value {
        Value::Text(name) => {
            Some(Role::named(scope, name).ok_or_else(|| names::undefined(Type::REGROLE, name))?)
        }
        oid => Role::with_oid(scope, names::oid_of(oid)?),
    };
    Ok(role.map(|role| role.name))
}

fn relation<'a>(scope: &Scope<'a>, value: &Value) -> Result<Option<Relation<'a>>> {
    match value {
        Value::Text(name) => names::relation(scope, name).map(Some),
        oid => Ok(scope.relation_with_oid(names::oid_of(oid)?)),
    }
}

fn table(scope: &Scope<'_>, call: &Call<'_>, known: &[&str]) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    question.answer_for(relation(scope, question.object)?, known)
}

fn column(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 2)?;
    let Some(relation) = relation(scope, question.object)? else { return Ok(Value::Null) };
    let exists = match call.value(call.values.len().saturating_sub(2))? {
        Value::Text(name) => relation.require_column(name).map(|()| true)?,
        wanted => relation.attributes().any(|(number, _)| Value::from(number) == *wanted),
    };
    question.answer_for(exists.then_some(relation), COLUMN_PRIVILEGES)
}

fn schema(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    let name = match question.object {
        Value::Text(name) if scope.has_schema(name) => Some(&**name),
        Value::Text(name) => return Err(names::undefined(Type::REGNAMESPACE, name)),
        oid => scope.schemas().find(|(_, own)| oid.int() == Ok((*own).into())).map(|it| it.0),
    };
    let marker =
        name.filter(|name| Schema::named(name).is_none()).map(|it| scope.stored_name(it, ""));
    question.answer(name.is_some(), &["usage", "create"], &|privilege| {
        privilege == "usage" || marker.as_ref().is_some_and(|it| question.may(Right::Manage, it))
    })
}

fn database(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    let mut all = scope.databases().into_iter();
    let name = match question.object {
        Value::Text(name) => Some(
            all.find(|own| *own == &**name)
                .ok_or_else(|| names::missing(SqlState::INVALID_CATALOG_NAME, "database", name))?,
        ),
        oid => all.find(|own| scope.database_oid(own).map(i64::from) == oid.int().ok()),
    };
    let stored = name.filter(|name| scope.catalog.has_database(name)).unwrap_or(DEFAULT_DATABASE);
    let marker = SqlName::new(stored, "", "").stored();
    question.answer(name.is_some(), &["connect", "create", "temp", "temporary"], &|privilege| {
        privilege == "connect"
            || question.may(Right::Manage, &marker)
            || (privilege != "create" && question.may(Right::Write, &marker))
    })
}

fn membership(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    // Clients ask about PostgreSQL's predefined roles, which have no members here.
    let is_predefined = matches!(question.object, Value::Text(name) if name.starts_with("pg_"));
    let group = if is_predefined { None } else { role(scope, question.object)? };
    let users = scope.session.users();
    let mut own = BTreeSet::new();
    let mut pending = Vec::from_iter(&question.role);
    while let Some(name) = pending.pop() {
        if own.insert(name) {
            pending
                .extend(users.iter().filter(|user| user.name == *name).flat_map(|it| &it.groups));
        }
    }
    let is_member = group.is_some_and(|group| own.contains(&group));
    question.answer(true, &["member", "usage", "set"], &|_| is_member)
}
