//! Visits all versions of the rows in a range.

use std::ops::ControlFlow;

use breccia_types::Timestamp;
use breccia_types::kv::Cursor as ScanCursor;
use breccia_types::table::RowKind;

use super::versions::{VersionFilter, VersionVisibility};
use super::{RowRef, ScanRange, TableReader};
use crate::error::StoreError;
use crate::{key, row};

/// A borrowed version, as [`TableReader::visit_all_versions`] passes it to its callback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionRef<'r> {
    /// The row's key.
    pub key: &'r [u8],
    /// The version's timestamp.
    pub version: Timestamp,
    /// The value, or `None` if this version is a deletion.
    pub value: Option<&'r [u8]>,
}

impl TableReader<'_> {
    /// Calls `on_row` for each version of the rows in a range, in key order and newest first within
    /// a key, until it breaks with a value. Deletions are skipped. The table must be versioned.
    ///
    /// # Errors
    /// See [`Reader::get`](crate::Reader::get).
    pub fn visit_versions<B>(
        &self,
        range: &ScanRange,
        mut on_row: impl FnMut(RowRef<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        self.visit_all_versions(range, None, |VersionRef { key, version, value }| match value {
            Some(value) => on_row(RowRef { key, value, version: Some(version) }),
            None => ControlFlow::Continue(()),
        })
    }

    /// Visits versions like [`TableReader::visit_versions`], but includes deletions, and starts
    /// after the cursor `behind` if there is one.
    ///
    /// # Errors
    /// See [`Reader::get`](crate::Reader::get).
    pub fn visit_all_versions<B>(
        &self,
        range: &ScanRange,
        behind: Option<&ScanCursor>,
        mut on_version: impl FnMut(VersionRef<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        let bounds = self.scan_bounds(range);
        let start = behind.map_or_else(Vec::new, |place| self.raw_place(place));
        let mut cursor = self.reader.cursor(bounds.clone());
        cursor.seek(&start.max(bounds.lower));
        let (mut shared_by, mut row_key) = (Vec::new(), None);
        let mut versions = VersionFilter::new(self.retention, self.now);
        let mut is_hidden = false;
        while let Some((raw, stored)) = cursor.item() {
            if let Some((shared, _)) = key::split_version(raw).filter(|(s, _)| *s != shared_by) {
                row_key = key::key_of_versions(shared);
                shared_by = shared.to_vec();
                versions = VersionFilter::new(self.retention, self.now);
                is_hidden = false;
            }
            if let (false, Some(key)) = (is_hidden, &row_key) {
                match versions.next(raw, stored)? {
                    VersionVisibility::Hidden => is_hidden = true,
                    VersionVisibility::Shown(version)
                        if !behind.is_some_and(|p| is_up_to(p, key, version)) =>
                    {
                        let head = row::decode_head(stored)?;
                        let value = stored.get(head.bytes..).unwrap_or_default();
                        let value = (!head.deleted).then_some(value);
                        if let ControlFlow::Break(end) =
                            on_version(VersionRef { key, version, value })
                        {
                            return Ok(Some(end));
                        }
                    }
                    VersionVisibility::Shown(_) | VersionVisibility::Malformed => {}
                }
            }
            cursor.next();
        }
        cursor.status()?;
        Ok(None)
    }

    /// Returns the raw key at which a scan resumes after a cursor. Retention counts the versions of
    /// a row from the newest, so in a table with retention, the versions before the cursor are read
    /// again.
    fn raw_place(&self, place: &ScanCursor) -> Vec<u8> {
        match place.version {
            None => key::after(self.table, RowKind::Versioned, &place.after),
            Some(version) if self.retention.keeps_all() => {
                key::version(self.table, &place.after, version)
            }
            Some(_) => key::versions_of(self.table, &place.after),
        }
    }
}

/// Whether the scan had already returned this version of the cursor's row.
fn is_up_to(place: &ScanCursor, key: &[u8], version: Timestamp) -> bool {
    place.version.is_some_and(|last| version >= last) && place.after == key
}
