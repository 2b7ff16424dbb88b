//! Hides why a node or a shard has failed from callers without the permission `observe`.

use breccia_router::reduce::{SNAPSHOT_LOST, SNAPSHOT_TOO_OLD};
use breccia_types::RequestError;

/// Replaces the reason for a failure, which may name files, addresses and the state of disks.
#[doc(hidden)]
pub const REASON_HIDDEN: &str = "the `observe` permission is required to see the reason";

/// What a caller may learn about failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reasons {
    Shown,
    Hidden,
}

impl Reasons {
    pub(crate) fn filter(self, reason: &mut String) {
        // A query recognizes a lost or ended snapshot by its reason.
        if self == Self::Hidden && !reason.starts_with(SNAPSHOT_LOST) && reason != SNAPSHOT_TOO_OLD
        {
            REASON_HIDDEN.clone_into(reason);
        }
    }

    /// Filters the reason of an error. Its code, and so what the caller must do, stays the same.
    pub(crate) fn of(self, mut error: RequestError) -> RequestError {
        if let RequestError::ReadOnly { reason }
        | RequestError::ShardUnavailable { reason, .. }
        | RequestError::Storage { reason } = &mut error
        {
            self.filter(reason);
        }
        error
    }
}
