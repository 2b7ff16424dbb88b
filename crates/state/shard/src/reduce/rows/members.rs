//! The members of the Redis collections among the rows of a shard.

use std::ops::ControlFlow;
use std::time::Instant;

use breccia_redis::members_scan::{self, Member};
use breccia_store::RowRef;
use breccia_types::redis::Database;
use serde::{Deserialize, Serialize};

use super::{Misfit, ReduceError, Rows, ScanMonitor};

/// The position at which a scan has paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The last key that was read, at least in part.
    pub key: Vec<u8>,
    /// The cursor of the key's remaining members; `None` if the scan continues after the key.
    pub cursor: Option<Vec<u8>>,
}

impl Rows<'_> {
    /// Calls `on_member` with the key and each member of every collection in the table of a Redis
    /// database, and counts each member as a row. The collection in which the scan `resumed` had
    /// paused is read from its cursor on.
    ///
    /// If `on_member` returns `Break`, or `pause_at` has passed, the scan pauses at the next
    /// position from which it can resume, which may be a few hundred members later.
    ///
    /// # Errors
    /// See [`Rows::visit`].
    pub fn visit_members(
        &mut self,
        database: Database,
        resumed: Option<&Pause>,
        pause_at: Option<Instant>,
        mut on_member: impl FnMut(&[u8], &Member) -> Result<ControlFlow<()>, Misfit>,
    ) -> Result<Option<Pause>, ReduceError> {
        let mut monitor = ScanMonitor { stop: &self.stop, meter: self.meter, told: &mut self.told };
        let (read, misfits, shard) = (&mut self.read, self.misfits, self.table.state());
        monitor.check(*read)?;
        let is_due = || pause_at.is_some_and(|at| Instant::now() >= at);
        let mut on_row = |RowRef { key, value, version }: RowRef<'_>| {
            read.bytes += (key.len() + value.len()) as u64;
            monitor.beat(*read)?;
            let resumed = resumed.filter(|pause| pause.key == key);
            let start = resumed.and_then(|pause| pause.cursor.clone()).unwrap_or_default();
            // Only a collection has a version.
            let (mut cursor, mut is_full) = (version.map(|_| start), false);
            while let Some(start) = cursor.take() {
                let page = members_scan::page(shard, database, key, &start)?;
                for member in &page.members {
                    let value = member.value.as_ref().unwrap_or(&member.name);
                    let (row, taken) = (RowRef { key, value, version }, on_member(key, member));
                    is_full |= monitor.after_row(read, row, taken, misfits)?.is_break();
                }
                cursor = page.next;
                if is_full || is_due() {
                    break;
                }
            }
            let pauses = cursor.is_some() || is_full || is_due();
            Ok(pauses.then(|| Pause { key: key.to_vec(), cursor }))
        };
        let ended = self.table.visit(&self.range, |row| match on_row(row).transpose() {
            Some(end) => ControlFlow::<Result<_, ReduceError>>::Break(end),
            None => ControlFlow::Continue(()),
        });
        monitor.tell(*read);
        ended?.transpose()
    }
}
