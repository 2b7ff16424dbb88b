//! Visits the rows that a page of a pass or a step of an index build covers.

use std::ops::ControlFlow;

use breccia_store::{Bounds, StoreError, Transaction, key, row};
use breccia_types::kv::Direction;
use breccia_types::table::{Retention, RowKind, TableRef};
use breccia_types::{TableView, Timestamp};

use crate::passes::{Definition, Position};

/// The number of unwanted versions of a row after which a seek is faster than reading on.
const VERSIONS_SKIPPED_MAX: usize = 32;

/// A stored row or version.
pub(crate) struct Visited<'r> {
    pub(crate) raw: &'r [u8],
    pub(crate) stored: &'r [u8],
    pub(crate) key: &'r [u8],
    pub(crate) version: Option<Timestamp>,
    pub(crate) expires_at: Option<Timestamp>,
    /// `None` if the row is deleted or has expired. Replicas differ in which of those they store.
    pub(crate) value: Option<&'r [u8]>,
}

/// The versions of one row that are newer than the next one.
#[derive(Default)]
struct Newer {
    count: u32,
    oldest: Option<Timestamp>,
}

/// Calls `on_row` for each row from a position up to the key `to`, until it breaks. An edit visits
/// the newest version of a row, and a schema change all versions that the retention keeps.
pub(crate) fn walk(
    transaction: &Transaction<'_>,
    definition: &Definition,
    from: &Position,
    to: Option<&[u8]>,
    on_row: &mut dyn FnMut(Visited<'_>) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut table = definition.table;
    if definition.kind().is_edit() {
        table.retention.keep_versions = Some(1);
    }
    let upper = match to {
        Some(to) => key::position(table.id, table.kind, to),
        None => key::bounds_of_prefix(table.id, table.kind, &[]).upper,
    };
    let lower = match from.version {
        Some(version) => key::version(table.id, &from.key, version),
        None => key::position(table.id, table.kind, &from.key),
    };
    let newer = Newer::before(transaction, table, from)?;
    let bounds = Bounds { lower, upper };
    visit(transaction, table, bounds, (from.key.to_vec(), newer), |row| Ok(on_row(row)))
}

/// Calls `on_row` for the newest version of each row between two raw keys, until it breaks.
pub(crate) fn walk_newest(
    transaction: &Transaction<'_>,
    table: TableRef,
    from: &[u8],
    to: Option<&[u8]>,
    on_row: impl FnMut(Visited<'_>) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let all = key::bounds_of_prefix(table.id, table.kind, &[]);
    let upper = to.map_or(all.upper.as_slice(), |to| to.min(all.upper.as_slice())).to_vec();
    let bounds = Bounds { lower: all.lower.max(from.to_vec()), upper };
    let table = table.view(Retention { keep_versions: Some(1), keep_for: None });
    visit(transaction, table, bounds, Default::default(), on_row)
}

/// `current` is the key of the row in which the bounds begin, and `newer` has its earlier versions.
fn visit(
    transaction: &Transaction<'_>,
    table: TableView,
    Bounds { lower, upper }: Bounds,
    (mut current, mut newer): (Vec<u8>, Newer),
    mut on_row: impl FnMut(Visited<'_>) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let now = transaction.timestamp();
    let mut resume_at = Some(lower);
    let mut skipped = 0;
    while let Some(lower) = resume_at.take() {
        let bounds = Bounds { lower, upper: upper.clone() };
        transaction.scan_raw::<StoreError>(&bounds, Direction::Forward, |raw, stored| {
            let head = row::decode_head(stored)?;
            let value = stored.get(head.bytes..).filter(|_| !head.deleted && !head.is_expired(now));
            let key = key::key_of_row(raw).unwrap_or_default();
            let visited =
                Visited { raw, stored, key, version: None, expires_at: head.expires_at, value };
            if table.kind != RowKind::Versioned {
                return on_row(visited);
            }
            let Some((shared, version)) = key::split_version(raw) else {
                return Ok(ControlFlow::Continue(()));
            };
            if let Some(next) = key::key_of_versions(shared).filter(|next| *next != current) {
                current = next;
                newer = Newer::default();
                skipped = 0;
            }
            if !newer.hides_next(table, now) {
                newer = Newer { count: newer.count.saturating_add(1), oldest: Some(version) };
                return on_row(Visited { key: &current, version: Some(version), ..visited });
            }
            skipped += 1;
            if skipped < VERSIONS_SKIPPED_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            resume_at = Some(key::after(table.id, table.kind, &current));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(())
}

impl Newer {
    /// Reads as many of the versions before a position as the retention depends on.
    fn before(
        transaction: &Transaction<'_>,
        table: TableView,
        position: &Position,
    ) -> Result<Self, StoreError> {
        let mut newer = Self::default();
        let Some(version) = position.version else { return Ok(newer) };
        let bounds = Bounds {
            lower: key::versions_of(table.id, &position.key),
            upper: key::version(table.id, &position.key, version),
        };
        transaction.scan_raw::<StoreError>(&bounds, Direction::Reverse, |raw, _| {
            newer.count += 1;
            newer.oldest = newer.oldest.or(key::split_version(raw).map(|(_, instant)| instant));
            let needs_more = table.retention.keep_versions.is_some_and(|keep| newer.count < keep);
            Ok(if needs_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(newer)
    }

    /// Whether the retention hides all further versions, which some replicas may have dropped.
    fn hides_next(&self, table: TableView, now: Timestamp) -> bool {
        let kept_until =
            self.oldest.zip(table.retention.keep_for).map(|(at, time)| at.saturating_add(time));
        table.retention.keep_versions.is_some_and(|keep| self.count >= keep)
            || kept_until.is_some_and(|until| until <= now)
    }
}
