//! How much data and leadership each node should get.

use breccia_types::NodeId;
use serde::{Deserialize, Serialize};

use super::records::Records;
use super::{MetaError, MetaRefusal};

/// The placement settings of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePreferences {
    /// The node.
    pub node: NodeId,
    /// The node's relative capacity, if the node has reported it.
    pub weight: Option<u32>,
    /// Whether an operator has moved the leaders off the node.
    pub has_stepped_down: bool,
}

pub(crate) fn change(
    records: &mut Records<'_, '_>,
    node: NodeId,
    change: impl FnOnce(&mut NodePreferences),
) -> Result<Option<MetaRefusal>, MetaError> {
    if records.member(node)?.is_none() {
        return Ok(Some(MetaRefusal::UnknownNode));
    }
    let default = NodePreferences { node, weight: None, has_stepped_down: false };
    let mut preferences = records.preferences(node)?.unwrap_or(default);
    change(&mut preferences);
    records.put_preferences(&preferences);
    Ok(None)
}
