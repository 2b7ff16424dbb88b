//! Applies the parts of the transactions that a backup has caught after their decision.

use breccia_backup::Summary;
use breccia_shard::transactions::spills::{SpillCommand, Spills};
use breccia_shard::transactions::{Request, SERVICE_ID};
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

    /// Applies them as the next entries of the shard, which must have been imported, and drains the
    /// spills that are then committed.
    pub(super) fn apply(self, engine: &dyn Engine) -> Result<(), StoreError> {
        let Self { shard, payload, taken_at } = self;
        let rows = engine.open_shard(shard)?;
        if payload.is_empty() && Spills::read(rows.as_ref())?.is_empty() {
            return Ok(());
        }
        let mut machine = ShardMachine::open(rows, Services::new([]))?;
        let finishes = Command { service: SERVICE_ID, request_id: None, payload };
        let mut given = Some(finishes).filter(|it| !it.payload.is_empty());
        while let Some(command) = given.take().or_else(|| next_drain(&machine)) {
            let Applied { index, timestamp } = machine.applied();
            let timestamp = timestamp.max(taken_at.next());
            let entry = Entry { index: index.next(), timestamp, commands: vec![command] };
            let mut prepared = machine.prepare(&[entry])?;
            engine.write(&[(shard, std::mem::take(&mut prepared.batch))], Durability::Volatile)?;
            machine.commit(prepared);
        }
        Ok(())
    }
}

fn next_drain(machine: &ShardMachine) -> Option<Command> {
    let locks = machine.locks().read();
    let committed = locks.spills().iter().find(|spill| spill.decided_at().is_some())?;
    Some(Request::Spill(SpillCommand::Drain(committed.id)).command(None))
}
