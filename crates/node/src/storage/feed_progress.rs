//! Tells the readers of change feeds when a replica has applied new changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use breccia_shard::changes::wire::Progress;
use breccia_types::{TableId, Timestamp};
use tokio::sync::watch;

/// The progress of all feeds in a replica.
#[derive(Default)]
pub(crate) struct FeedProgress {
    /// The applied timestamp. It is updated after `changed`, and read before it.
    applied: AtomicI64,
    changed: watch::Sender<Changed>,
}

/// For each table, a timestamp after that of its latest change.
#[derive(Default)]
struct Changed {
    tables: BTreeMap<TableId, Timestamp>,
    /// The timestamp of all other tables.
    others: Timestamp,
}

impl Changed {
    fn of(&self, table: TableId) -> Timestamp {
        self.tables.get(&table).copied().unwrap_or(self.others)
    }
}

impl FeedProgress {
    /// Declares that any table may have changed up to the applied timestamp.
    pub(super) fn reset(&self, applied: Timestamp) {
        self.changed.send_replace(Changed { tables: BTreeMap::new(), others: applied });
        self.applied.store(applied.as_micros(), Ordering::Release);
    }

    /// Records a batch that has been written.
    pub(super) fn on_applied(&self, changed: BTreeSet<TableId>, applied: Timestamp) {
        if !changed.is_empty() {
            let tables = changed.into_iter().map(|table| (table, applied));
            self.changed.send_modify(|changed| changed.tables.extend(tables));
        }
        self.applied.store(applied.as_micros(), Ordering::Release);
    }

    pub(crate) fn applied(&self) -> Timestamp {
        Timestamp::from_micros(self.applied.load(Ordering::Acquire))
    }

    /// Returns the progress of a table, after waiting at most `patience` for it to pass `seen`.
    pub(crate) async fn wait(
        &self,
        table: TableId,
        seen: Timestamp,
        patience: Duration,
    ) -> Progress {
        let mut changed = self.changed.subscribe();
        let waiting = async { drop(changed.wait_for(|it| it.of(table) > seen).await) };
        let _ = tokio::time::timeout(patience, waiting).await;
        let applied = self.applied();
        Progress { applied, changed: self.changed.borrow().of(table) }
    }
}
