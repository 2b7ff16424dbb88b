//! The index of the keys whose expiry must cause a notification.
//!
//! ```text
//! 00 00 00 04 | database u8 | expiry u64 | key
//! ```
//!
//! Nothing else needs to know when a key expires, so the index is kept only while such
//! notifications are enabled. An expired row may have been dropped by compaction on some replicas,
//! so the index alone decides which notifications are sent.

pub(crate) mod refresh;

use std::ops::ControlFlow;
use std::time::Duration;

use breccia_store::{Bounds, key, row};
use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use breccia_types::redis::Database;
use breccia_types::table::{EXPIRIES_TABLE_ID, RowKind};

use crate::collection::continue_if;
use crate::messages::events::EventClass;
use crate::rows::{Outcome, Rows};

/// A row of the index expires this long after its key, in case notifications have been disabled.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// The length of a raw key before the key that expires.
const PREFIX_BYTES: usize = 4 + 1 + 8;

/// Records that the expiry of a key changes.
pub(crate) fn change(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    from: Option<Timestamp>,
    to: Option<Timestamp>,
) -> Outcome {
    if !rows.scope.events.has(EventClass::Expired) {
        return Ok(());
    }
    let database = rows.scope.database;
    if let Some(at) = from.filter(|_| from != to) {
        rows.delete_member_row(raw_key(database, at, key), 0)?;
    }
    if let Some(at) = to.filter(|at| *at > rows.now()) {
        put(rows, raw_key(database, at, key));
    }
    Ok(())
}

fn put(rows: &mut Rows<'_, '_>, raw: Vec<u8>) {
    let stored = row::encode(&[], Some(time_of(&raw).saturating_add(KEPT_FOR)));
    rows.transaction.put_raw(raw, stored);
}

/// The raw keys of up to `most` rows of the index that are due, and not before `since`.
pub(crate) fn due(rows: &Rows<'_, '_>, since: Timestamp, most: usize) -> Outcome<Vec<Vec<u8>>> {
    let position = |at| raw_key(rows.scope.database, at, &[]);
    live(rows, &Bounds { lower: position(since), upper: position(rows.now().next()) }, most)
}

/// The expiry of a row that [`due`] returned.
pub(crate) fn time_of(raw: &[u8]) -> Timestamp {
    let micros = raw.get(..PREFIX_BYTES).and_then(<[u8]>::last_chunk).copied();
    Timestamp::from_micros(i64::from_be_bytes(micros.unwrap_or_default()))
}

/// Removes a row that [`due`] returned, and sends the notification for its key.
pub(crate) fn fire(rows: &mut Rows<'_, '_>, raw: Vec<u8>) -> Outcome {
    let key = raw.get(PREFIX_BYTES..).unwrap_or_default();
    // The key may exist again: a command that overwrote it in time would have removed this row.
    rows.notify(EventClass::Expired, "expired", key);
    rows.delete_member_row(raw, 0)
}

/// Removes the index of the database.
pub(crate) fn discard_all(rows: &mut Rows<'_, '_>) -> Outcome {
    let prefix = [rows.scope.database.get()];
    let bounds = key::bounds_of_prefix(EXPIRIES_TABLE_ID, RowKind::Plain, &prefix);
    if !live(rows, &bounds, 1)?.is_empty() {
        rows.transaction.delete_raw_range(bounds);
    }
    Ok(())
}

fn live(rows: &Rows<'_, '_>, bounds: &Bounds, most: usize) -> Outcome<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    let on_row = |raw: &[u8], stored: &[u8]| -> Outcome<ControlFlow<()>> {
        found.extend((!row::decode_head(stored)?.is_expired(rows.now())).then(|| raw.to_vec()));
        Ok(continue_if(found.len() < most))
    };
    rows.transaction.scan_raw(bounds, Direction::Forward, on_row)?;
    Ok(found)
}

fn raw_key(database: Database, at: Timestamp, key: &[u8]) -> Vec<u8> {
    let at = at.as_micros().max(0).to_be_bytes();
    key::row(EXPIRIES_TABLE_ID, &[&[database.get()][..], &at, key].concat())
}
