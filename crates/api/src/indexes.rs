//! Accessors for the messages that describe indexes.

use crate::v1::{IndexState, TableIndex};

impl TableIndex {
    /// Whether every shard has built the index.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state() == IndexState::Ready
    }
}

impl IndexState {
    /// Returns the name of the state, as shown in JSON and on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Building => "building",
            Self::Ready => "ready",
            Self::Disabled => "disabled",
        }
    }
}
