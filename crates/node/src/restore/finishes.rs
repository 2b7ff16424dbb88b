//! Applies the parts of the transactions that a backup has caught after their decision.

use breccia_backup::Summary;
use breccia_shard::transactions::SERVICE_ID;
use breccia_shard::{Services, ShardMachine};
use breccia_store::{Applied, Durability, Engine, StoreError};
use breccia_types::{Command, Entry, ShardId, Timestamp};
use bytes::Bytes;

/// The finishes that one shard of a backup lacks.
pub(super) struct Finishes {
    shard: ShardId,
    /// Empty if there are none.
    payload: Bytes,
    /// The time of the cut, from which the times to live of the written rows count.
    taken_at: Timestamp,
}

impl Finishes {
    pub(super) fn of(backup: &Summary, shard: ShardId) -> Self {
        let listed = backup.shards.iter().find(|it| it.id == shard);
        let payload = listed.map(|it| it.finishes.clone()).unwrap_or_default().into();
        Self { shard, payload, taken_at: backup.taken_at }
    }

    /// Applies them as the next entry of the shard, which must have been imported.
    pub(super) fn apply(self, engine: &dyn Engine) -> Result<(), StoreError> {
        let Self { shard, payload, taken_at } = self;
        if payload.is_empty() {
            return Ok(());
        }
        let machine = ShardMachine::open(engine.open_shard(shard)?, Services::new([]))?;
        let Applied { index, timestamp } = machine.applied();
        let entry = Entry {
            index: index.next(),
            timestamp: timestamp.max(taken_at.next()),
            commands: vec![Command { service: SERVICE_ID, request_id: None, payload }],
        };
        engine.write(&[(shard, machine.prepare(&[entry])?.batch)], Durability::Volatile)
    }
}
