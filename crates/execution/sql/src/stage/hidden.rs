//! The keys that the shards skip, because an open transaction supplies their rows.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Stage;
use crate::overlay::{Overlay, hidden_keys};

/// A request's keys exist as a list, encoded, and in the frame that carries them.
const COPIES: usize = 3;

/// Keys in ascending order. SQL can name or write only keys that are text.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HiddenKeys(Arc<[String]>);

impl HiddenKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.binary_search_by(|hidden| hidden.as_bytes().cmp(key)).is_ok()
    }

    /// The memory that the keys take during one request.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|key| size_of::<String>() + COPIES * key.len()).sum()
    }
}

impl Stage {
    /// The same stage, whose shards skip the rows that `overlay` replaces.
    pub(crate) fn under(mut self, overlay: Option<&Overlay>) -> Self {
        if let Some(overlay) = overlay {
            let keys = self.plan().map(|plan| hidden_keys(overlay, plan)).unwrap_or_default();
            let texts = keys.iter().map(|key| String::from_utf8_lossy(key).into_owned());
            self.request.hidden = HiddenKeys(texts.collect());
        }
        self
    }

    pub(crate) const fn hidden(&self) -> &HiddenKeys {
        &self.request.hidden
    }
}
