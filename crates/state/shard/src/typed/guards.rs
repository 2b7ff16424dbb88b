//! Compares the rows of packed tables with guards, which clients have derived from their JSON.

use breccia_schema::PackedRow;
use breccia_store::{StoreError, Transaction};
use breccia_types::TableId;
use breccia_types::condition::{Condition, RowPattern};
use breccia_types::kv::{KvReply, KvWrite, Row};
use breccia_types::table::RowKind;
use bytes::Bytes;

use super::{Enforcer, RowCodec};
use crate::kv::condition::tag_of;

impl Enforcer {
    /// Whether a row has the value that a client expects, or is absent as expected.
    pub(crate) fn is_expected(
        &mut self,
        table: TableId,
        row: Option<&Bytes>,
        expected: Option<&Bytes>,
    ) -> bool {
        match (self.packed_codec(table), row, expected) {
            (Some(codec), Some(row), Some(expected)) => codec.is_same_as_sent(row, expected),
            _ => row == expected,
        }
    }

    /// Replaces the guards of a write with ones that have the same outcome for the stored bytes.
    pub(crate) fn resolve_guards(
        &mut self,
        transaction: &Transaction<'_>,
        write: &mut KvWrite,
    ) -> Result<(), StoreError> {
        match write {
            KvWrite::CompareAndSet { table, key, expected: Some(expected), .. }
                if let Some(codec) = self.packed_codec(table.id) =>
            {
                let row = transaction.get(*table, key)?.map(|row| row.value);
                let row = row.filter(|row| codec.is_same_as_sent(row, expected));
                *expected = row.unwrap_or(Bytes::from_static(PackedRow::INVALID));
            }
            KvWrite::Conditional { condition, write } => {
                if condition.has_tags()
                    && let Some((table, key)) = write.table().zip(write.key())
                    && let Some(codec) = self.packed_codec(table.id)
                    && let Some(row) = transaction.get_with_version(table, key)?
                {
                    codec.resolve_condition(condition, table.kind, &row);
                }
                self.resolve_guards(transaction, write)?;
            }
            KvWrite::Batch(writes) => {
                writes.iter_mut().try_for_each(|it| self.resolve_guards(transaction, it))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Converts the row that a failed compare-and-set has found to the form that clients see.
    pub(crate) fn show_actual(
        &mut self,
        write: &KvWrite,
        reply: &mut KvReply,
    ) -> super::Checked<()> {
        if let KvReply::Swapped { actual: Some(actual), .. } = reply
            && let Some((table, key)) = write.table().zip(write.key())
            && let Some(codec) = self.packed_codec(table.id)
        {
            *actual = codec.show(key, actual)?.into_owned().into();
        }
        Ok(())
    }

    fn packed_codec(&mut self, table: TableId) -> Option<&mut RowCodec> {
        self.codec(table).filter(|codec| codec.schema().is_packed)
    }
}

impl RowCodec {
    /// Replaces the tags that a client has seen with the tag of the stored row, if that is one of them.
    pub fn resolve_condition(&self, condition: &mut Condition, kind: RowKind, row: &Row) {
        let shown = self.show(&row.key, &row.value).ok();
        let shown = shown.map(|value| Row { value: value.into_owned().into(), ..row.clone() });
        let seen = shown.and_then(|row| tag_of(kind, &row));
        for pattern in [&mut condition.required, &mut condition.forbidden] {
            if let Some(RowPattern::Tags(tags)) = pattern {
                let is_seen = seen.is_some_and(|tag| tags.contains(&tag));
                *tags = Vec::from_iter(tag_of(kind, row).filter(|_| is_seen));
            }
        }
    }
}
