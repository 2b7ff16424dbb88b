//! The rows of `pg_stat_activity` and `pg_locks`.

use std::collections::HashMap;

use breccia_postgres_values::{Result, Timestamp, meter};
use breccia_types::connection::{Connection, ConnectionState};
use breccia_types::lock::{Lock, LockKind, LockMode};

use crate::catalog::rows::Builder;
use crate::catalog::{Scope, role};

pub(super) fn fill(scope: &Scope<'_>, rows: &mut Builder<'_>) -> Result<()> {
    let connections = scope.session.connections()?;
    let waiters = connections.locks.iter().filter(|lock| !lock.is_granted);
    let waiters = HashMap::<_, _>::from_iter(waiters.map(|lock| (lock.process_id, lock)));
    for connection in &connections.open {
        meter::retain(connection.statement.as_ref().map_or(0, String::len))?;
        describe(scope, connection, waiters.get(&connection.process_id).copied(), rows);
        rows.check_size(usize::MAX)?;
    }
    // An error would make the view useless just when a node has failed.
    for node in &connections.unreachable {
        rows.row().set("backend_type", "unreachable node");
        rows.set("application_name", node.to_string());
    }
    Ok(())
}

/// Adds only the rows with this `pid`, so that a join does not build all rows for each lookup.
pub(super) fn find(scope: &Scope<'_>, pid: i64, rows: &mut Builder<'_>) -> Result<()> {
    let connections = scope.session.connections()?;
    let first = connections.open.partition_point(|it| i64::from(it.process_id) < pid);
    let found =
        connections.open.iter().skip(first).take_while(|it| i64::from(it.process_id) == pid);
    let waits =
        connections.locks.iter().find(|it| !it.is_granted && i64::from(it.process_id) == pid);
    found.for_each(|connection| describe(scope, connection, waits, rows));
    Ok(())
}

/// Adds the locks, or only those of a `pid`.
pub(super) fn locks(scope: &Scope<'_>, pid: Option<i64>, rows: &mut Builder<'_>) -> Result<()> {
    let connections = scope.session.connections()?;
    let is_wanted = |lock: &&Lock| pid.is_none_or(|pid| i64::from(lock.process_id) == pid);
    for lock in connections.locks.iter().filter(is_wanted) {
        let [a, b, c, d, low @ ..] = lock.key.bits.to_be_bytes();
        let high = u32::from_be_bytes([a, b, c, d]);
        let low = u32::from_be_bytes(low);
        rows.row().set("locktype", type_of(lock)).set("pid", lock.process_id);
        if lock.key.kind == LockKind::Transaction {
            rows.set("transactionid", low);
        } else {
            rows.set("database", scope.database_oid(scope.session.database()))
                .set("classid", high)
                .set("objid", low);
            rows.set("objsubid", 1 + i32::from(lock.key.kind == LockKind::Pair));
        }
        rows.set("mode", if lock.mode == LockMode::Shared { "ShareLock" } else { "ExclusiveLock" });
        rows.set("granted", lock.is_granted).set("fastpath", false);
        rows.set("waitstart", time((!lock.is_granted).then_some(lock.since)));
        rows.check_size(usize::MAX)?;
    }
    Ok(())
}

fn type_of(lock: &Lock) -> &'static str {
    if lock.key.kind == LockKind::Transaction { "transactionid" } else { "advisory" }
}

fn time(at: Option<breccia_types::Timestamp>) -> Option<Timestamp> {
    Timestamp::from_unix(at?.as_micros()).ok()
}

fn describe(
    scope: &Scope<'_>,
    connection: &Connection,
    awaited: Option<&Lock>,
    rows: &mut Builder<'_>,
) {
    rows.row()
        .set("datid", scope.database_oid(&connection.database))
        .set("datname", connection.database.as_str());
    rows.set("pid", connection.process_id).set("backend_type", "client backend");
    rows.set("usesysid", role::oid(&connection.user)).set("usename", connection.user.as_str());
    rows.set("application_name", connection.application.as_str());
    rows.set("client_addr", connection.client.ip().to_canonical().to_string());
    rows.set("client_port", i32::from(connection.client.port()));
    rows.set("backend_start", time(Some(connection.started_at)));
    rows.set("xact_start", time(connection.transaction_started_at));
    rows.set("query_start", time(connection.statement_started_at));
    rows.set("state_change", time(Some(connection.state_changed_at)));
    rows.set("query", connection.statement.as_deref().unwrap_or("<insufficient privilege>"));
    rows.set("state", connection.state.name());
    if connection.state != ConnectionState::Active {
        rows.set("wait_event_type", "Client").set("wait_event", "ClientRead");
    } else if let Some(lock) = awaited {
        rows.set("wait_event_type", "Lock").set("wait_event", type_of(lock));
    }
}
