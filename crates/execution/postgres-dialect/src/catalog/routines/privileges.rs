//! The functions that test a privilege.
//!
//! A catalog holds only the tables that the user may read, so the user has the reading privileges
//! on every object that exists. The session knows the others.

use breccia_postgres_values::{Call, Error, Pattern as P, Result, SqlState, Type, Value};

use super::{Function, Overloads, function};
use crate::catalog::procedure::Procedure;
use crate::catalog::role::Role;
use crate::catalog::{Relation, Right, Scope, names, oids};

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

const COLUMN_WRITES: &[&str] = &["insert", "update", "references"];
const TABLE_WRITES: &[&str] =
    &["insert", "update", "references", "delete", "truncate", "trigger", "maintain"];

pub(super) const FUNCTIONS: &[Function] = &[
    function("has_table_privilege", AN_OBJECT, P::BOOL, |scope, call| {
        table(scope, call, TABLE_WRITES)
    }),
    function("has_any_column_privilege", AN_OBJECT, P::BOOL, |scope, call| {
        table(scope, call, COLUMN_WRITES)
    }),
    function("has_column_privilege", A_COLUMN, P::BOOL, column),
    function("has_schema_privilege", AN_OBJECT, P::BOOL, schema),
    function("has_database_privilege", AN_OBJECT, P::BOOL, database),
    function("has_function_privilege", overloads!([OID]), P::BOOL, |scope, call| {
        let question = Question::new(scope, call, 1)?;
        let exists = Procedure::with_oid(names::oid_of(question.object)?).is_some();
        question.answer(exists, &["execute"], &[])
    }),
    function("pg_has_role", overloads!([NAME], [OID]), P::BOOL, membership),
];

struct Question<'a> {
    /// The OID of the role whose privileges are tested.
    role: u32,
    is_current_user: bool,
    object: &'a Value,
    /// A list with commas, of which one privilege suffices.
    privileges: &'a str,
}

impl<'a> Question<'a> {
    /// Reads a call in which `object_length` arguments identify the object.
    fn new(scope: &Scope<'_>, call: &Call<'a>, object_length: usize) -> Result<Self> {
        let user = Role::current(scope.session).oid;
        let has_role = call.values.len() > object_length + 1;
        let role = if has_role { role(scope, call.value(0)?)? } else { user };
        let start = usize::from(has_role);
        let privileges = call.text(start + object_length)?;
        Ok(Self { role, is_current_user: role == user, object: call.value(start)?, privileges })
    }

    fn answer(&self, exists: bool, granted: &[&str], denied: &[&str]) -> Result<Value> {
        let mut is_granted = false;
        for privilege in self.privileges.to_ascii_lowercase().split(',').map(str::trim) {
            let options = [" with grant option", " with admin option"];
            let name = options
                .iter()
                .find_map(|option| privilege.strip_suffix(option))
                .unwrap_or(privilege);
            if !granted.contains(&name) && !denied.contains(&name) {
                return Err(Error::invalid_parameter(format!("unknown privilege \"{name:.200}\"")));
            }
            is_granted |= granted.contains(&privilege);
        }
        let is_known_role = self.is_current_user || self.role == oids::OWNER;
        Ok(exists.then_some(is_granted && is_known_role).into())
    }

    /// `writes` are the privileges besides `select` that this kind of object has.
    fn answer_for(
        &self,
        scope: &Scope<'_>,
        relation: Option<Relation<'_>>,
        writes: &[&str],
    ) -> Result<Value> {
        let mut granted = vec!["select"];
        if let Some(Relation::Table(table)) = relation {
            granted.extend(writes.iter().copied().filter(|&privilege| match privilege {
                "insert" | "update" | "delete" => scope.session.may(Right::Write, &table.name),
                "truncate" => scope.session.may(Right::Manage, &table.name),
                _ => false,
            }));
        }
        self.answer(relation.is_some(), &granted, writes)
    }
}

fn role(scope: &Scope<'_>, value: &Value) -> Result<u32> {
    let Value::Text(name) = value else { return names::oid_of(value) };
    Ok(Role::named(scope.session, name).ok_or_else(|| names::undefined(Type::REGROLE, name))?.oid)
}

fn relation<'a>(scope: &Scope<'a>, value: &Value) -> Result<Option<Relation<'a>>> {
    match value {
        Value::Text(name) => names::relation(scope, name).map(Some),
        oid => Ok(scope.relation_with_oid(names::oid_of(oid)?)),
    }
}

fn table(scope: &Scope<'_>, call: &Call<'_>, writes: &[&str]) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    question.answer_for(scope, relation(scope, question.object)?, writes)
}

fn column(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 2)?;
    let Some(relation) = relation(scope, question.object)? else { return Ok(Value::Null) };
    let exists = match call.value(call.values.len().saturating_sub(2))? {
        Value::Text(name) => relation.require_column(name).map(|()| true)?,
        wanted => relation.attributes().any(|(number, _)| Value::from(number) == *wanted),
    };
    question.answer_for(scope, exists.then_some(relation), COLUMN_WRITES)
}

fn schema(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    let exists = match question.object {
        Value::Text(name) if scope.has_schema(name) => true,
        Value::Text(name) => return Err(names::undefined(Type::REGNAMESPACE, name)),
        oid => scope.schemas().any(|(_, own)| oid.int() == Ok(own.into())),
    };
    question.answer(exists, &["usage"], &["create"])
}

fn database(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let question = Question::new(scope, call, 1)?;
    let exists = match question.object {
        Value::Text(name) if **name == *scope.session.database() => true,
        Value::Text(name) => {
            return Err(names::missing(SqlState::INVALID_CATALOG_NAME, "database", name));
        }
        oid => names::oid_of(oid)? == oids::DATABASE,
    };
    question.answer(exists, &["connect"], &["create", "temp", "temporary"])
}

fn membership(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    const KINDS: &[&str] = &["member", "usage", "set"];
    let question = Question::new(scope, call, 1)?;
    // Clients ask about PostgreSQL's predefined roles, which have no members here.
    let is_predefined = matches!(question.object, Value::Text(name) if name.starts_with("pg_"));
    let is_member = !is_predefined && role(scope, question.object)? == question.role;
    question.answer(true, if is_member { KINDS } else { &[] }, KINDS)
}
