//! Finds values that Protobuf can encode, but that are nested too deeply to be decoded again.

use std::collections::BTreeMap;

use prost_reflect::MessageDescriptor;

use super::Declared;
use crate::maps::DEPTH_MAX;

impl Declared {
    /// Whether a value of the table's message could not be read back.
    pub(super) fn is_too_deep(&self, encoded: &[u8]) -> bool {
        // Each level takes at least a tag and a length.
        encoded.len() > 2 * DEPTH_MAX
            && *self.is_unbounded.get_or_init(|| self.message().is_none_or(can_exceed_depth))
            && self.check_value(encoded).is_err()
    }
}

fn can_exceed_depth(message: &MessageDescriptor) -> bool {
    let named = |message: &MessageDescriptor| (message.full_name().to_owned(), message.clone());
    let mut level = BTreeMap::from([named(message)]);
    for _ in 0..DEPTH_MAX {
        let fields = level.values().flat_map(MessageDescriptor::fields);
        level = fields.filter_map(|field| field.kind().as_message().map(named)).collect();
    }
    !level.is_empty()
}
