//! The references by which commands and reads name a table.
//!
//! ```text
//! reference   id varint | kind u8, plus 0x80 if the table was renamed | [renames varint]
//! ```

use super::{Retention, RowKind, Table};
use crate::id::TableId;
use crate::wire::{DecodeError, Reader, Writer};

const RENAMED: u8 = 0x80;

/// A reference to a table in a command. It is enough to apply the command without a catalog, so
/// replicas agree even if their views of the catalog differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TableRef {
    /// The table.
    pub id: TableId,
    /// The layout of the table's rows.
    pub kind: RowKind,
    /// How often the table had been renamed when its name was resolved. Shards reject an outdated
    /// count, because the name may belong to another table by now.
    pub renames: u32,
}

/// A reference to a table in a read. It is enough to read the table without a catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableView {
    /// The table.
    pub id: TableId,
    /// The layout of the table's rows.
    pub kind: RowKind,
    /// See [`TableRef::renames`].
    pub renames: u32,
    /// The retention, which determines the versions that are hidden.
    pub retention: Retention,
}

impl TableRef {
    /// Refers to a table that has never been renamed, or to any table from within its shard.
    #[must_use]
    pub const fn new(id: TableId, kind: RowKind) -> Self {
        Self { id, kind, renames: 0 }
    }

    /// Returns the reference for a read that hides versions by this retention.
    #[must_use]
    pub const fn view(self, retention: Retention) -> TableView {
        TableView { id: self.id, kind: self.kind, renames: self.renames, retention }
    }

    /// Writes the reference.
    #[inline]
    pub fn put(self, to: &mut Writer<'_>) {
        to.put_varint(u64::from(self.id.get()));
        let kind = match self.kind {
            RowKind::Plain => 0,
            RowKind::Versioned => 1,
            RowKind::Monoid => 2,
        };
        if self.renames == 0 {
            to.put_u8(kind);
        } else {
            to.put_u8(kind | RENAMED);
            to.put_varint(u64::from(self.renames));
        }
    }

    /// Reads what [`TableRef::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    #[inline]
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let id = TableId::new(from.take_number()?);
        let tag = from.take_u8()?;
        let kind = match tag & !RENAMED {
            0 => RowKind::Plain,
            1 => RowKind::Versioned,
            2 => RowKind::Monoid,
            _ => return Err(from.unknown("table kind", tag)),
        };
        let renames = if tag & RENAMED == 0 { 0 } else { from.take_number()? };
        Ok(Self { id, kind, renames })
    }
}

impl TableView {
    /// Returns the reference without the retention.
    #[must_use]
    pub const fn to_ref(self) -> TableRef {
        TableRef { id: self.id, kind: self.kind, renames: self.renames }
    }

    /// Writes the reference and the retention.
    pub fn put(self, to: &mut Writer<'_>) {
        self.to_ref().put(to);
        to.put_option(self.retention.keep_versions, |to, keep| to.put_varint(u64::from(keep)));
        to.put_option(self.retention.keep_for, Writer::put_duration);
    }

    /// Reads what [`TableView::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let table = TableRef::take(from)?;
        let keep_versions = from.take_option(Reader::take_number)?;
        let keep_for = from.take_option(Reader::take_duration)?;
        Ok(table.view(Retention { keep_versions, keep_for }))
    }
}

impl Table {
    /// Returns the reference to this table that reads use.
    #[must_use]
    pub const fn view(&self) -> TableView {
        self.to_ref().view(self.options.retention)
    }

    /// Returns the reference to this table that commands use.
    #[must_use]
    pub const fn to_ref(&self) -> TableRef {
        TableRef { id: self.id, kind: self.options.kind.row_kind(), renames: self.renames }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_has_a_stable_format() {
        let first = TableRef::new(TableId::new(16), RowKind::Versioned);
        let renamed = TableRef { renames: 3, ..first };
        for (table, expected) in [(first, &b"\x10\x01"[..]), (renamed, b"\x10\x81\x03")] {
            let mut encoded = Vec::new();
            table.put(&mut Writer::new(&mut encoded));
            assert_eq!(encoded, expected);
            assert_eq!(TableRef::take(&mut Reader::new(encoded.into())), Ok(table));
        }
    }
}
