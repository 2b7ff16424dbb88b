//! The functions for advisory locks.

use std::collections::BTreeSet;

use breccia_postgres_values::{Call, Pattern as P, Result, Type, Value};
use breccia_types::lock::LockMode::{Exclusive, Shared};
use breccia_types::lock::{LockCall, LockKey, LockKind, LockMode};

use super::{Function, Implementation, NO_ARGUMENTS, Overloads, function};
use crate::catalog::Scope;
use crate::catalog::rows::array;

const A_KEY: Overloads = &[&[P::INT8], &[P::INT4, P::INT4]];

pub(super) const FUNCTIONS: &[Function] = &[
    keyed("pg_advisory_lock", P::VOID, |s, c| lock(s, c, Exclusive, false)),
    keyed("pg_advisory_lock_shared", P::VOID, |s, c| lock(s, c, Shared, false)),
    keyed("pg_advisory_xact_lock", P::VOID, |s, c| lock(s, c, Exclusive, true)),
    keyed("pg_advisory_xact_lock_shared", P::VOID, |s, c| lock(s, c, Shared, true)),
    keyed("pg_try_advisory_lock", P::BOOL, |s, c| try_lock(s, c, Exclusive, false)),
    keyed("pg_try_advisory_lock_shared", P::BOOL, |s, c| try_lock(s, c, Shared, false)),
    keyed("pg_try_advisory_xact_lock", P::BOOL, |s, c| try_lock(s, c, Exclusive, true)),
    keyed("pg_try_advisory_xact_lock_shared", P::BOOL, |s, c| try_lock(s, c, Shared, true)),
    keyed("pg_advisory_unlock", P::BOOL, |s, c| unlock(s, c, Exclusive)),
    keyed("pg_advisory_unlock_shared", P::BOOL, |s, c| unlock(s, c, Shared)),
    function("pg_advisory_unlock_all", NO_ARGUMENTS, P::VOID, |scope, _| {
        scope.session.lock(LockCall::UnlockAll).map(|_| "".into())
    })
    .volatile(),
    function("pg_blocking_pids", &[&[P::INT4]], P::Exact(Type::INT4.array()), blocking).volatile(),
];

const fn keyed(name: &'static str, result: P, implementation: Implementation) -> Function {
    function(name, A_KEY, result, implementation).volatile()
}

fn key_of(call: &Call<'_>) -> Result<LockKey> {
    let first = call.int(0)?.cast_unsigned();
    Ok(match call.values.get(1) {
        Some(second) => {
            let low = second.int()?.cast_unsigned() & u64::from(u32::MAX);
            LockKey { bits: (first << u32::BITS) | low, kind: LockKind::Pair }
        }
        None => LockKey { bits: first, kind: LockKind::Number },
    })
}

fn lock(
    scope: &Scope<'_>,
    call: &Call<'_>,
    mode: LockMode,
    is_transactional: bool,
) -> Result<Value> {
    let key = key_of(call)?;
    scope.session.lock(LockCall::Lock { key, mode, is_transactional, waits: true })?;
    Ok("".into())
}

fn try_lock(
    scope: &Scope<'_>,
    call: &Call<'_>,
    mode: LockMode,
    is_transactional: bool,
) -> Result<Value> {
    let key = key_of(call)?;
    Ok(scope.session.lock(LockCall::Lock { key, mode, is_transactional, waits: false })?.into())
}

fn unlock(scope: &Scope<'_>, call: &Call<'_>, mode: LockMode) -> Result<Value> {
    Ok(scope.session.lock(LockCall::Unlock(key_of(call)?, mode))?.into())
}

fn blocking(scope: &Scope<'_>, call: &Call<'_>) -> Result<Value> {
    let process_id = call.int(0)?;
    let locks = &scope.session.connections()?.locks;
    let waiting =
        locks.iter().filter(|it| !it.is_granted && i64::from(it.process_id) == process_id);
    let blockers = waiting.flat_map(|waiter| locks.blockers(waiter));
    Ok(array(BTreeSet::from_iter(blockers.map(|lock| lock.process_id))))
}
