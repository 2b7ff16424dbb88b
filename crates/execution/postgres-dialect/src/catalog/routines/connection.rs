//! The functions that read or change the state of the connection.

use std::time::Duration;

use breccia_postgres_values::{Call, Error, Pattern as P, Result, SqlState, Type, Value};
use breccia_types::connection::Signal;

use super::{Function, NO_ARGUMENTS, flag, function};
use crate::catalog::Scope;
use crate::catalog::rows::array;

/// Clients parse the first two words.
const VERSION: &str = concat!("PostgreSQL 18.0 (Breccia ", env!("CARGO_PKG_VERSION"), ")");

/// Longer sleeps are shortened to a year, so that a deadline cannot overflow.
const SLEEP_SECONDS_MAX: f64 = 365.0 * 86_400.0;

const TERMINATION_POLL: Duration = Duration::from_millis(100);

pub(super) const FUNCTIONS: &[Function] = &[
    function("version", NO_ARGUMENTS, P::TEXT, |_, _| Ok(VERSION.into())),
    function("current_user", NO_ARGUMENTS, P::NAME, user),
    function("current_role", NO_ARGUMENTS, P::NAME, user),
    function("session_user", NO_ARGUMENTS, P::NAME, user),
    function("user", NO_ARGUMENTS, P::NAME, user),
    function("current_database", NO_ARGUMENTS, P::NAME, database),
    function("current_catalog", NO_ARGUMENTS, P::NAME, database),
    function("current_schema", NO_ARGUMENTS, P::NAME, |scope, _| {
        Ok(scope.explicit_search_path().first().map(|schema| &**schema).into())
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
    function("pg_cancel_backend", &[&[P::INT4]], P::BOOL, |scope, call| {
        Ok(scope.session.signal(process_id(call)?, Signal::Cancel)?.into())
    })
    .volatile(),
    function("pg_terminate_backend", &[&[P::INT4], &[P::INT4, P::INT8]], P::BOOL, terminate)
        .volatile(),
    function("pg_stat_statements_reset", NO_ARGUMENTS, P::Exact(Type::TIMESTAMPTZ), |scope, _| {
        scope.session.reset_statement_statistics().map(|()| scope.context.statement_time.into())
    })
    .volatile(),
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
    Ok(array(path.iter().map(|schema| &**schema)))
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

fn process_id(call: &Call<'_>) -> Result<i32> {
    call.value(0)?.int()?.try_into().map_err(Error::internal)
}

/// With a timeout in milliseconds, returns whether the connection has ended within it.
fn terminate(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let process_id = process_id(call)?;
    let millis = u64::try_from(call.values.get(1).map_or(Ok(0), Value::int)?).map_err(|_| {
        Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "\"timeout\" must not be negative")
    })?;
    let exists = || scope.session.signal(process_id, Signal::Terminate);
    let existed = exists()?;
    if !existed || millis == 0 {
        return Ok(existed.into());
    }
    let mut left = Duration::from_millis(millis);
    while !left.is_zero() {
        scope.session.sleep(left.min(TERMINATION_POLL))?;
        left = left.saturating_sub(TERMINATION_POLL);
        if !exists()? {
            return Ok(true.into());
        }
    }
    Ok(false.into())
}

fn sleep(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let seconds = call.float(0)?;
    if seconds > 0.0 {
        scope.session.sleep(Duration::from_secs_f64(seconds.min(SLEEP_SECONDS_MAX)))?;
    }
    Ok("".into())
}
