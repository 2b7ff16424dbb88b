//! Applies expiry and retention to the versions of a row.

use std::time::Duration;

use breccia_types::{Retention, Timestamp};

use crate::error::StoreError;
use crate::{key, row};

/// Walks the versions of one row, newest first, and decides which of them are visible.
///
/// In a versioned table, a version expires a fixed time after its timestamp, so once one version
/// has expired, all older ones have too. Likewise, retention hides a version only if it hides all
/// older ones. The first hidden version is therefore the end of the row.
pub(crate) struct VersionFilter {
    retention: Retention,
    now: Timestamp,
    seen: u32,
    newer: Option<Timestamp>,
}

/// The visibility of one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionVisibility {
    /// The version with this timestamp is visible.
    Shown(Timestamp),
    /// The version and all older versions are hidden.
    Hidden,
    /// The raw key is not the key of a version.
    Malformed,
}

impl VersionFilter {
    pub(crate) const fn new(retention: Retention, now: Timestamp) -> Self {
        Self { retention, now, seen: 0, newer: None }
    }

    pub(crate) fn next(
        &mut self,
        raw: &[u8],
        stored: &[u8],
    ) -> Result<VersionVisibility, StoreError> {
        let Some((_, instant)) = key::split_version(raw) else {
            return Ok(VersionVisibility::Malformed);
        };
        let expired = row::decode_head(stored)?.is_expired(self.now);
        let crowded_out = self.retention.keep_versions.is_some_and(|keep| self.seen >= keep);
        let outlived = match (self.retention.keep_for, self.newer) {
            (Some(keep_for), Some(newer)) => is_outlived(newer, keep_for, self.now),
            _ => false,
        };
        self.seen = self.seen.saturating_add(1);
        self.newer = Some(instant);
        Ok(if expired || crowded_out || outlived {
            VersionVisibility::Hidden
        } else {
            VersionVisibility::Shown(instant)
        })
    }
}

fn is_outlived(replaced_at: Timestamp, keep_for: Duration, now: Timestamp) -> bool {
    replaced_at.saturating_add(keep_for) <= now
}
