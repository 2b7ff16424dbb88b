//! The functions that read or change the state of the connection.

use std::time::Duration;

use breccia_postgres_values::{Call, Error, Pattern as P, Result, SqlState, Type, Value};

use super::{Function, NO_ARGUMENTS, flag, function};
use crate::catalog::rows::array;
use crate::catalog::{Schema, Scope};

/// Clients parse the first two words.
const VERSION: &str = concat!("PostgreSQL 18.0 (Breccia ", env!("CARGO_PKG_VERSION"), ")");

/// Longer sleeps are shortened to a year, so that a deadline cannot overflow.
const SLEEP_SECONDS_MAX: f64 = 365.0 * 86_400.0;

pub(super) const FUNCTIONS: &[Function] = &[
    function("version", NO_ARGUMENTS, P::TEXT, |_, _| Ok(VERSION.into())),
    function("current_user", NO_ARGUMENTS, P::NAME, user),
    function("current_role", NO_ARGUMENTS, P::NAME, user),
    function("session_user", NO_ARGUMENTS, P::NAME, user),
    function("user", NO_ARGUMENTS, P::NAME, user),
    function("current_database", NO_ARGUMENTS, P::NAME, database),
    function("current_catalog", NO_ARGUMENTS, P::NAME, database),
    function("current_schema", NO_ARGUMENTS, P::NAME, |scope, _| {
        Ok(scope.explicit_search_path().first().map(|schema| schema.name()).into())
    }),
    function("current_schemas", &[&[P::BOOL]], P::Exact(Type::NAME.array()), schemas),
    function("pg_backend_pid", NO_ARGUMENTS, P::INT4, |scope, _| {
        Ok(scope.session.process_id().into())
    }),
    function("getdatabaseencoding", NO_ARGUMENTS, P::NAME, |_, _| Ok("UTF8".into())),
    function("pg_client_encoding", NO_ARGUMENTS, P::NAME, |scope, _| {
        Ok(scope.session.setting("client_encoding").into())
    }),
    function("current_setting", &[&[P::TEXT], &[P::TEXT, P::BOOL]], P::TEXT, current_setting),
    function("set_config", &[&[P::TEXT, P::TEXT, P::BOOL]], P::TEXT, set_config)
        .accepting_nulls()
        .volatile(),
    function("pg_export_snapshot", NO_ARGUMENTS, P::TEXT, export_snapshot).volatile(),
    function("pg_sleep", &[&[P::FLOAT8]], P::VOID, sleep).volatile(),
];

fn user(scope: &Scope<'_>, _: &Call<'_>) -> Result<Value> {
    Ok(scope.session.user().into())
}

fn database(scope: &Scope<'_>, _: &Call<'_>) -> Result<Value> {
    Ok(scope.session.database().into())
}

fn schemas(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let path = if call.bool(0)? { scope.search_path() } else { scope.explicit_search_path() };
    Ok(array(path.into_iter().map(Schema::name)))
}

fn current_setting(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let name = call.text(0)?;
    let may_be_missing = flag(call, 1);
    let value = scope.session.setting(name);
    if value.is_none() && !may_be_missing {
        let message = format!("unrecognized configuration parameter \"{name:.200}\"");
        return Err(Error::new(SqlState::UNDEFINED_OBJECT, message));
    }
    Ok(value.into())
}

fn set_config(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let Value::Text(name) = call.value(0)? else {
        return Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, "the setting's name is null"));
    };
    scope.session.set_setting(name, call.text(1).ok(), flag(call, 2))?;
    Ok(scope.session.setting(name).into())
}

fn export_snapshot(scope: &Scope<'_>, _: &Call<'_>) -> Result<Value> {
    let identifier = scope.session.export_snapshot().ok_or_else(|| {
        Error::unsupported("exporting the snapshot of a single statement")
            .with_hint("Run BEGIN ISOLATION LEVEL REPEATABLE READ first.")
    })?;
    Ok(identifier.into())
}

fn sleep(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let seconds = call.float(0)?;
    if seconds > 0.0 {
        scope.session.sleep(Duration::from_secs_f64(seconds.min(SLEEP_SECONDS_MAX)))?;
    }
    Ok("".into())
}
