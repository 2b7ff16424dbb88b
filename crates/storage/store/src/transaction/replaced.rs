//! The values that a command's writes have replaced, from which indexes are maintained. These
//! methods are not part of the supported API.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_types::TableId;
use bytes::Bytes;

use super::Transaction;
use crate::batch::{Replaced, ReplacedRow};
use crate::error::StoreError;

#[doc(hidden)]
impl Transaction<'_> {
    /// Lists the later writes to these tables for [`Transaction::take_replaced`], or stops listing
    /// them. This is independent of [`Transaction::capture`].
    pub fn capture_previous(&mut self, tables: Option<Arc<BTreeSet<TableId>>>) {
        self.batch.capture_previous(tables);
    }

    /// Returns the listed writes since the last call that were not undone, if there are any.
    pub fn take_replaced(&mut self) -> Option<Replaced> {
        self.batch.take_replaced()
    }

    /// Returns the stored value of a row just before the first of its listed writes. The row may
    /// have expired. Values are read one by one, because a small command can replace many large rows.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn previous(&self, row: &ReplacedRow) -> Result<Option<Bytes>, StoreError> {
        self.get_with_pending(&row.raw, row.pending.as_ref())
    }
}
