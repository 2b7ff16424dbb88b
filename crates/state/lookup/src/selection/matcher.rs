//! Decides whether a row with some value could be in the answer to a selection.

use std::sync::Arc;

use breccia_store::RowRef;
use breccia_types::table::RowKind;

use super::{Search, Selection};
use crate::Decoder;

/// Tests rows against the search and the filter of one selection. Limits are ignored.
pub struct Matcher<'s> {
    selection: &'s Selection,
    decoder: Decoder,
}

impl<'s> Matcher<'s> {
    /// Creates a matcher for rows in the form of the selection's schema.
    #[must_use]
    pub fn new(selection: &'s Selection) -> Self {
        let shape = &selection.shape;
        Self { selection, decoder: Decoder::new(shape.table.id, Arc::clone(&shape.fields), None) }
    }

    /// Whether the search includes a key.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        match &self.selection.search {
            Search::Keys(keys) => keys.iter().any(|(_, own)| own == key),
            Search::Ranges { ranges, .. } => ranges.iter().any(|(_, keys)| keys.contains(key)),
            Search::Index { keys, .. } => keys.contains(key),
        }
    }

    /// Whether the stored values of single rows determine the answer.
    #[must_use]
    pub fn can_test(&self) -> bool {
        let shape = &self.selection.shape;
        shape.table.kind == RowKind::Plain && shape.rewritten.is_none()
    }

    /// Whether a row passes the filter, or cannot be tested.
    pub fn may_pass(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Selection { shape, filter, .. } = self.selection;
        let values = self.decoder.decode(RowRef { key, value, version: None }).ok();
        values.and_then(|it| filter.holds(&shape.fields, &it).ok()).unwrap_or(true)
    }
}
