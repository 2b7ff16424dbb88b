//! Estimates when retention hides the versions of a table, from a sample of whole rows.

use breccia_types::{Retention, Timestamp};

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::key;
use crate::rocks::cursor::RocksCursor;
use crate::rocks::shard::RocksShard;
use crate::rocks::strata::{Stratum, disk_bytes, sampling_cursor, scale, strata};

/// The number of places at which a table is sampled.
const STRATA: u64 = 32;
/// Bytes after which no further row is read at one place.
const SAMPLE_BYTES: u64 = 64 << 10;
/// Bytes of one row after which the rest of its history is measured instead of read.
const ROW_BYTES_MAX: u64 = 256 << 10;
/// The number of parts in which it is measured.
const HISTORY_STRATA: u64 = 8;
/// The most points in time that are kept of one place.
const POINTS_MAX: u64 = 16;

/// Bytes, and the time from which they are hidden.
pub(super) type Schedule = Vec<(Timestamp, u64)>;

/// When the bytes of a table on disk are hidden. Those that are kept indefinitely are left out.
pub(super) fn schedule(
    shard: &RocksShard,
    table: &Bounds,
    retention: Retention,
) -> Result<Schedule, StoreError> {
    let mut schedule = Schedule::new();
    for stratum in strata(shard, table, STRATA, is_same_row)? {
        let mut sample = Sample { shard, retention, bytes: 0, hidden: Schedule::new() };
        let mut cursor = sampling_cursor(shard, &stratum.bounds);
        cursor.seek_to_first();
        while sample.bytes < SAMPLE_BYTES && cursor.item().is_some() {
            sample.read_row(&mut cursor)?;
        }
        cursor.status()?;
        sample.hidden.sort_unstable();
        // Small amounts are carried over to a later point, which keeps the schedule short.
        let (mut bytes, mut points) = (0, sample.hidden.iter().peekable());
        while let Some((from, more)) = points.next() {
            bytes += more;
            if bytes >= sample.bytes / POINTS_MAX || points.peek().is_none() {
                schedule.push((*from, scale(bytes, sample.bytes, stratum.disk_bytes)));
                bytes = 0;
            }
        }
    }
    Ok(schedule)
}

/// The rows that were read at one place. Sizes are those before compression.
struct Sample<'a> {
    shard: &'a RocksShard,
    retention: Retention,
    bytes: u64,
    hidden: Schedule,
}

impl Sample<'_> {
    /// Adds the row at the cursor, and moves the cursor to the next row.
    fn read_row(&mut self, cursor: &mut RocksCursor<'_>) -> Result<(), StoreError> {
        let newest = cursor.item().map(|(raw, _)| raw.to_vec()).unwrap_or_default();
        let (mut newer_count, mut replaced_at, mut row_bytes) = (0_u32, None, 0);
        while let Some((raw, stored)) = cursor.item()
            && (raw == newest || is_same_row(raw, &newest))
        {
            // A limit on the number of versions can only be located by counting them.
            let is_counting = self.retention.keep_versions.is_some_and(|keep| newer_count < keep);
            if row_bytes >= ROW_BYTES_MAX && !is_counting {
                let read = Bounds { lower: newest, upper: raw.to_vec() };
                let rest = Bounds { lower: raw.to_vec(), upper: end_of_row(raw) };
                cursor.seek(&rest.upper);
                let read_on_disk = disk_bytes(self.shard, &read)?;
                for Stratum { last, disk_bytes, .. } in
                    strata(self.shard, &rest, HISTORY_STRATA, |_, _| false)?
                {
                    let bytes = match read_on_disk {
                        0 => disk_bytes,
                        _ => scale(disk_bytes, read_on_disk, row_bytes),
                    };
                    self.add(bytes, newer_count, replaced_at);
                    replaced_at = timestamp_of(&last);
                }
                break;
            }
            let bytes = (raw.len() + stored.len()) as u64;
            self.add(bytes, newer_count, replaced_at);
            row_bytes += bytes;
            newer_count = newer_count.saturating_add(1);
            replaced_at = timestamp_of(raw);
            cursor.next();
        }
        Ok(())
    }

    fn add(&mut self, bytes: u64, newer_count: u32, replaced_at: Option<Timestamp>) {
        let Retention { keep_versions, keep_for } = self.retention;
        let hidden_from = match keep_versions.is_some_and(|keep| newer_count >= keep) {
            true => Some(Timestamp::MIN),
            false => replaced_at.zip(keep_for).map(|(at, keep_for)| at.saturating_add(keep_for)),
        };
        self.bytes = self.bytes.saturating_add(bytes);
        self.hidden.extend(hidden_from.map(|from| (from, bytes)));
    }
}

pub(in crate::rocks) fn is_same_row(a: &[u8], b: &[u8]) -> bool {
    key::split_version(a).zip(key::split_version(b)).is_some_and(|((a, _), (b, _))| a == b)
}

fn timestamp_of(raw: &[u8]) -> Option<Timestamp> {
    key::split_version(raw).map(|(_, timestamp)| timestamp)
}

fn end_of_row(raw: &[u8]) -> Vec<u8> {
    key::after_prefix(key::split_version(raw).map_or(raw, |(shared, _)| shared))
}
