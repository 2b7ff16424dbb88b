//! The rows that describe the connection, its user and its database.

use breccia_postgres_values::{Type, Value};

use crate::catalog::role::{OWNER, Role};
use crate::catalog::rows::{Builder, array};
use crate::catalog::{Scope, oids, routines};

pub(super) fn database(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    rows.row().set("oid", oids::DATABASE).set("datdba", OWNER.oid);
    rows.set_all(&["datname", "catalog_name"], scope.session.database());
    rows.set("encoding", oids::UTF8).set("datlocprovider", "b").set("datcollversion", "1");
    rows.set_all(&["datcollate", "datctype", "datlocale"], "C.UTF-8");
    rows.set("datallowconn", true).set("datconnlimit", -1).set("dattablespace", oids::TABLESPACE);
}

pub(super) fn roles(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for role in Role::all(scope.session) {
        rows.row().set_all(&["oid", "usesysid"], role.oid);
        rows.set_all(&["rolname", "usename"], role.name);
        rows.set("rolcanlogin", role.name == scope.session.user());
        rows.set("rolinherit", true).set("rolconnlimit", -1);
        rows.set_all(&["rolpassword", "passwd"], "********");
        rows.set_all(
            &["rolsuper", "usesuper", "rolcreatedb", "usecreatedb", "rolcreaterole"],
            false,
        );
        rows.set_all(&["rolreplication", "userepl", "rolbypassrls", "usebypassrls"], false);
    }
}

pub(super) fn settings(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for setting in scope.session.settings() {
        let source = if setting.value == setting.reset_value { "default" } else { "session" };
        rows.row().set("name", setting.name).set("setting", setting.value);
        rows.set("unit", setting.unit).set("vartype", setting.kind).set("source", source);
        rows.set("context", if setting.is_read_only { "internal" } else { "user" });
        rows.set("short_desc", setting.description).set("pending_restart", false);
        rows.set_all(&["boot_val", "reset_val"], setting.reset_value);
    }
}

pub(super) fn prepared_statements(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let references =
        |types: Vec<Type>| array(types.iter().map(|ty| Value::object(ty.oid(), ty.to_string())));
    for prepared in scope.session.prepared_statements() {
        rows.row().set("name", prepared.name).set("statement", prepared.statement);
        rows.set("prepare_time", prepared.prepared_at).set("from_sql", prepared.is_from_sql);
        rows.set("parameter_types", references(prepared.parameter_types));
        rows.set("result_types", prepared.result_types.map(references));
    }
}

pub(super) fn cursors(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for cursor in scope.session.cursors() {
        rows.row().set("name", cursor.name).set("statement", cursor.statement);
        rows.set("is_holdable", cursor.is_holdable).set("is_binary", cursor.is_binary);
        rows.set("is_scrollable", false).set("creation_time", cursor.created_at);
    }
}

pub(super) fn enabled_roles(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    rows.row().set("role_name", scope.session.user());
}

pub(super) fn time_zones(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for fields in routines::time_zones(scope.context.transaction_time) {
        rows.row();
        for field in fields {
            rows.set(&field.name, field.value);
        }
    }
}
