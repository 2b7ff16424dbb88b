//! Detects a feed that sends pages but does not advance. This module performs no I/O.

use std::time::Duration;

use breccia_client::{ChangePage, Timestamp};

/// How long a feed may stand still. That of an idle table advances about every ten seconds.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The part of a feed that has stood still for [`STALL_TIMEOUT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    /// Other shards still advance.
    SomeShards,
    /// The node may be cut off from its cluster.
    AllShards,
}

/// Watches the pages of a feed. Only the waits for pages count, so slow output is no stall.
#[derive(Debug, Default)]
pub(super) struct LagWatch {
    complete_until: Option<Timestamp>,
    /// The cursor at the last progress or report, and the time spent waiting since.
    cursor: String,
    waited: Duration,
}

impl LagWatch {
    /// Records a page that arrived after a wait. Reports a stall once per [`STALL_TIMEOUT`].
    pub(super) fn on_page(&mut self, page: &ChangePage, waited: Duration) -> Option<Stall> {
        self.waited += waited;
        let is_copying = page.complete_until.is_none() && !page.changes.is_empty();
        let stall = if is_copying || page.complete_until > self.complete_until {
            None
        } else if self.waited < STALL_TIMEOUT {
            return None;
        } else if page.cursor == self.cursor {
            Some(Stall::AllShards)
        } else {
            Some(Stall::SomeShards)
        };
        self.complete_until = page.complete_until;
        self.cursor.clone_from(&page.cursor);
        self.waited = Duration::ZERO;
        stall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_that_stands_still_is_reported_repeatedly_until_it_advances() {
        let mut watch = LagWatch::default();
        for (complete_until, cursor, expected) in [
            (1, "a", None),
            (1, "b", None),
            (1, "c", Some(Stall::SomeShards)),
            (1, "c", None),
            (1, "c", Some(Stall::AllShards)),
            (1, "c", None),
            (2, "d", None),
            (2, "d", None),
        ] {
            let page = ChangePage {
                changes: Vec::new(),
                cursor: cursor.to_owned(),
                is_caught_up: true,
                complete_until: Some(Timestamp::from_micros(complete_until)),
            };
            assert_eq!(watch.on_page(&page, STALL_TIMEOUT / 2), expected, "{page:?}");
        }
    }
}
