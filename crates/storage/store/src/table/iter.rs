//! An iterator over the rows of a range.

use std::ops::ControlFlow;

use breccia_types::kv::{Direction, Row};
use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, Timestamp};
use bytes::Bytes;

use super::versions::{VersionFilter, VersionVisibility};
use super::{RowRef, decode_row};
use crate::collection::bitmap;
use crate::engine::{Cursor, Reader};
use crate::error::StoreError;
use crate::{key, row};

/// The rows of a range of one table, in key order. Ends after an error.
pub struct RowIter<'a> {
    pub(super) reader: &'a dyn Reader,
    pub(super) cursor: Box<dyn Cursor + 'a>,
    pub(super) table: TableId,
    pub(super) kind: RowKind,
    pub(super) retention: Retention,
    pub(super) now: Timestamp,
    pub(super) direction: Direction,
    pub(super) as_of: Timestamp,
}

impl Iterator for RowIter<'_> {
    type Item = Result<Row, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = match self.kind {
            RowKind::Plain | RowKind::Monoid => self.next_row(),
            RowKind::Versioned => self.next_versioned(None),
        };
        step.transpose()
    }
}

impl RowIter<'_> {
    /// Calls `on_row` with each row before the raw key `upper` and its expiry, in ascending order,
    /// until it breaks.
    pub(super) fn visit_before<B>(
        &mut self,
        upper: Option<&[u8]>,
        mut on_row: impl FnMut(RowRef<'_>, Option<Timestamp>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        if self.kind == RowKind::Versioned {
            while let Some(Row { key, value, version, expires_at }) = self.next_versioned(upper)? {
                let row = RowRef { key: &key, value: &value, version };
                if let ControlFlow::Break(end) = on_row(row, expires_at) {
                    return Ok(Some(end));
                }
            }
            return Ok(None);
        }
        while let Some((raw, stored)) = self.item_before(upper) {
            let head = row::decode_head(stored)?;
            if !head.is_expired(self.now) {
                let key = key::key_of_row(raw).unwrap_or_default();
                let value = stored.get(head.bytes..).unwrap_or_default();
                let flow = if !row::is_collection(stored) {
                    on_row(RowRef { key, value, version: None }, head.expires_at)
                } else if let Some(Row { value, version, expires_at, .. }) =
                    self.decode(raw, stored)?
                {
                    on_row(RowRef { key, value: &value, version }, expires_at)
                } else {
                    ControlFlow::Continue(())
                };
                if let ControlFlow::Break(end) = flow {
                    return Ok(Some(end));
                }
            }
            self.cursor.next();
        }
        self.cursor.status()?;
        Ok(None)
    }

    #[inline]
    fn item_before(&self, upper: Option<&[u8]>) -> Option<(&[u8], &[u8])> {
        self.cursor.item().filter(|(raw, _)| upper.is_none_or(|upper| *raw < upper))
    }

    fn advance(&mut self) {
        match self.direction {
            Direction::Forward => self.cursor.next(),
            Direction::Reverse => self.cursor.prev(),
        }
    }

    fn next_row(&mut self) -> Result<Option<Row>, StoreError> {
        while let Some((raw, stored)) = self.cursor.item() {
            let is_expired = row::decode_head(stored)?.is_expired(self.now);
            let row = if is_expired { None } else { self.decode(raw, stored)? };
            self.advance();
            if row.is_some() {
                return Ok(row);
            }
        }
        self.cursor.status()?;
        Ok(None)
    }

    fn decode(&self, raw: &[u8], stored: &[u8]) -> Result<Option<Row>, StoreError> {
        let key = Bytes::copy_from_slice(key::key_of_row(raw).unwrap_or_default());
        let stored = bitmap::assemble(self.reader, raw, Bytes::copy_from_slice(stored), self.now)?;
        decode_row(key, stored, self.now)
    }

    fn next_versioned(&mut self, upper: Option<&[u8]>) -> Result<Option<Row>, StoreError> {
        while let Some((raw, _)) = self.item_before(upper) {
            let Some(shared) = key::split_version(raw).map(|(shared, _)| shared.to_vec()) else {
                self.advance();
                continue;
            };
            let row = self.visible_version(&shared)?;
            self.leave(&shared);
            if row.is_some() {
                return Ok(row);
            }
        }
        self.cursor.status()?;
        Ok(None)
    }

    /// Finds the version of a row that this scan returns. The cursor must be at one of the row's
    /// versions.
    fn visible_version(&mut self, shared: &[u8]) -> Result<Option<Row>, StoreError> {
        if self.direction == Direction::Reverse {
            self.cursor.seek(shared);
        }
        let mut versions = VersionFilter::new(self.retention, self.now);
        while let Some((raw, stored)) = self.cursor.item() {
            if !raw.starts_with(shared) {
                return Ok(None);
            }
            match versions.next(raw, stored)? {
                VersionVisibility::Hidden => return Ok(None),
                VersionVisibility::Shown(instant) if instant <= self.as_of => {
                    let Some(key) = key::key_of_versions(shared) else {
                        return Ok(None);
                    };
                    let stored = Some(Bytes::copy_from_slice(stored));
                    return Ok(decode_row(key.into(), stored, self.now)?
                        .map(|row| Row { version: Some(instant), ..row }));
                }
                VersionVisibility::Shown(_) | VersionVisibility::Malformed => self.cursor.next(),
            }
        }
        self.cursor.status()?;
        Ok(None)
    }

    /// Moves the cursor off the row whose versions share `shared`.
    fn leave(&mut self, shared: &[u8]) {
        const STEPS_BEFORE_SEEK: usize = 8;
        if self.direction == Direction::Reverse {
            // Raw keys end in a timestamp, so no raw key equals the shared prefix.
            self.cursor.seek_for_prev(shared);
            return;
        }
        for _ in 0..STEPS_BEFORE_SEEK {
            match self.cursor.item() {
                Some((raw, _)) if raw.starts_with(shared) => self.cursor.next(),
                _ => return,
            }
        }
        if let Some(key) = key::key_of_versions(shared) {
            self.cursor.seek(&key::after(self.table, RowKind::Versioned, &key));
        }
    }
}
