//! The rows that describe the connection, the users and the databases.

use breccia_postgres_values::{Type, Value};
use breccia_types::sql_name::SqlName;
use breccia_types::{Right, User};

use crate::catalog::role::{self, Role};
use crate::catalog::rows::{Builder, array};
use crate::catalog::{Scope, oids, routines};

pub(super) fn databases(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for name in scope.databases() {
        let marker = scope.catalog.table(&SqlName::new(name, "", "").stored());
        rows.row().set("oid", scope.database_oid(name)).set("datname", name);
        rows.set("datdba", role::oid(role::owner_of(marker.map(|marker| &**marker))));
        rows.set("encoding", oids::UTF8).set("datlocprovider", "b").set("datcollversion", "1");
        rows.set_all(&["datcollate", "datctype", "datlocale"], "C.UTF-8");
        rows.set("datallowconn", true).set("datconnlimit", -1);
        rows.set("dattablespace", oids::TABLESPACE);
    }
}

pub(super) fn catalog_name(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    rows.row().set("catalog_name", scope.session.database());
}

pub(super) fn roles(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    let users = scope.session.users();
    for role in Role::all(scope) {
        let user = users.iter().find(|user| user.name == role.name);
        let has_credential = |user: &User| user.password.is_some() || !user.tokens.is_empty();
        let can_log_in = role.name == scope.session.user()
            || user.is_some_and(|user| !user.is_disabled && has_credential(user));
        if rows.table.name == "pg_user" && !can_log_in {
            continue;
        }
        let has = |right: Right| {
            let mut grants = user.into_iter().flat_map(|user| &user.grants);
            grants.any(|grant| grant.right == right && grant.on.is_none())
        };
        rows.row().set_all(&["oid", "usesysid"], role.oid);
        rows.set_all(&["rolname", "usename"], role.name).set("rolcanlogin", can_log_in);
        rows.set("rolinherit", true).set("rolconnlimit", -1);
        rows.set_all(&["rolpassword", "passwd"], "********");
        rows.set_all(&["rolsuper", "usesuper", "rolcreaterole"], has(Right::Admin));
        rows.set_all(&["rolcreatedb", "usecreatedb"], has(Right::Admin) || has(Right::Manage));
        rows.set_all(&["rolreplication", "userepl", "rolbypassrls", "usebypassrls"], false);
        rows.set_all(&["rolconfig", "useconfig"], user.and_then(configuration));
    }
}

fn configuration(user: &User) -> Option<Value> {
    let settings = user.settings.iter().map(|(name, value)| format!("{name}={value}"));
    (!user.settings.is_empty()).then(|| array(settings))
}

pub(super) fn role_settings(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for user in scope.session.users().iter().filter(|user| !user.settings.is_empty()) {
        rows.row().set("setrole", role::oid(&user.name)).set("setconfig", configuration(user));
    }
}

pub(super) fn memberships(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for user in scope.session.users().iter() {
        for group in &user.groups {
            rows.row().set("oid", oids::of_name(&format!("{group} {}", user.name)));
            rows.set("roleid", role::oid(group)).set("member", role::oid(&user.name));
            rows.set("grantor", oids::OWNER).set("inherit_option", true);
        }
    }
}

pub(super) fn statement_statistics(scope: &Scope<'_>, rows: &mut Builder<'_>) {
    for entry in scope.session.statement_statistics() {
        let calls = f64::from(u32::try_from(entry.calls.max(1)).unwrap_or(u32::MAX));
        let mean = entry.total_millis / calls;
        let (id, text) = entry.query.unzip();
        rows.row().set("userid", role::oid(&entry.user)).set("toplevel", true);
        rows.set("dbid", scope.database_oid(&entry.database)).set("queryid", id);
        rows.set("query", text.as_deref().unwrap_or("<insufficient privilege>"));
        rows.set("calls", entry.calls).set("rows", entry.rows).set("stats_since", entry.since);
        rows.set("total_exec_time", entry.total_millis).set("mean_exec_time", mean);
        rows.set("min_exec_time", entry.min_millis).set("max_exec_time", entry.max_millis);
        rows.set("stddev_exec_time", (entry.squared_millis / calls - mean * mean).max(0.0).sqrt());
        rows.set_all(&["plans", "shared_blks_hit", "shared_blks_read"], 0);
        rows.set("total_plan_time", 0.0);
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
