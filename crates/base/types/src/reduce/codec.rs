//! The encoding of [`Order`] and [`Part`] in messages between nodes.
//!
//! ```text
//! order   reduction varint | request bytes | table varint | kind u8: 0 plain, 1 versioned,
//!         2 monoid | flag [kept versions varint] | flag [kept for varint, microseconds]
//!         | prefix bytes | flag [from bytes] | flag [to bytes] | misfits u8: 0 count, 1 refuse
//! part    flag [partial bytes] | rows varint | bytes varint | skipped varint
//! ```

use super::{KeyRange, Misfits, Order, Part, Read};
use crate::id::ReductionId;
use crate::table::TableView;
use crate::wire::{DecodeError, Reader, Writer};

impl KeyRange {
    /// Writes the range.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(&self.prefix);
        to.put_option(self.from.as_deref(), Writer::put_bytes);
        to.put_option(self.to.as_deref(), Writer::put_bytes);
    }

    /// Reads what [`KeyRange::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            prefix: from.take_bytes()?,
            from: from.take_option(Reader::take_bytes)?,
            to: from.take_option(Reader::take_bytes)?,
        })
    }
}

impl Order {
    /// Writes the order.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_varint(u64::from(self.reduction.get()));
        to.put_bytes(&self.request);
        self.table.put(to);
        self.keys.put(to);
        to.put_u8(match self.misfits {
            Misfits::Count => 0,
            Misfits::Refuse => 1,
        });
    }

    /// Reads what [`Order::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let reduction = ReductionId::take(from)?;
        let request = from.take_bytes()?;
        let table = TableView::take(from)?;
        let keys = KeyRange::take(from)?;
        let misfits = match from.take_u8()? {
            0 => Misfits::Count,
            1 => Misfits::Refuse,
            tag => return Err(from.unknown("policy for invalid rows", tag)),
        };
        Ok(Self { reduction, request, table, keys, misfits })
    }
}

impl Part {
    /// Writes the part.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_option(self.partial.as_ref(), |to, partial| to.put_bytes(partial));
        to.put_varint(self.read.rows);
        to.put_varint(self.read.bytes);
        to.put_varint(self.read.skipped);
    }

    /// Reads what [`Part::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let partial = from.take_option(Reader::take_bytes)?;
        let (rows, bytes) = (from.take_varint()?, from.take_varint()?);
        Ok(Self { partial, read: Read { rows, bytes, skipped: from.take_varint()? } })
    }
}
