//! Serves the calls by which open transactions lock and read rows at a shard's leader.

use std::time::Duration;

use breccia_router::{Consistency, LocalError};
use breccia_shard::kv::codec::{decode_read, encode_read_reply};
use breccia_shard::schema_rules::revision_in;
use breccia_shard::transactions::spills::{Spill, SpillRef, Spills};
use breccia_store::{CachedView, Reader, StoreError};
use breccia_types::lock::TableMode;
use breccia_types::read::{KvRead, ReadOperation};
use breccia_types::{RequestError, Retention, ShardId, TableId};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::local::{LocalExecutor, malformed, not_run};
use super::memory::reply_bytes;
use crate::storage::local::LocalShard;
use crate::storage::row_locks::{Call, Granted, LockCall, Target};
use crate::storage::waits::{POLL, read_claim};

/// How often a call that waits for a spill checks whether that has ended.
const SPILL_POLL: Duration = Duration::from_millis(20);

/// What the spills of a shard have of a lock's target.
enum Spilled {
    Nothing,
    /// The caller has written the row in this round.
    Own(u64),
    Other(Spill),
}

impl LocalExecutor {
    pub(super) async fn serve_lock_call(
        &self,
        shard: ShardId,
        request: Bytes,
    ) -> Result<Bytes, LocalError> {
        let failed = |error| not_run(shard, error, self.health.is_closing());
        let call = match Call::decode(request).map_err(malformed)? {
            Call::Lock(call) => call,
            Call::Release { owner, token, numbers } => {
                let released = self.get(shard)?.release_rows(owner, token, numbers.as_deref());
                let was_intact = released.map_err(failed)?;
                return Ok(Bytes::from_static(if was_intact { &[1] } else { &[] }));
            }
            Call::Read { spills, read } => {
                return self.read_own(shard, &decode_read(read).map_err(malformed)?, &spills).await;
            }
        };
        let found = self.readable(shard, Consistency::Linearizable).await?;
        found.data.check_named(call.table)?;
        found.check_revision(&call).await?;
        let Some(mut granted) = found.lock_rows(&call).await.map_err(failed)? else {
            return Ok(Bytes::new());
        };
        if found.has_spills_on(call.table.id) {
            Box::pin(self.yield_to_spills(&found, &call, &mut granted)).await?;
        }
        if call.reads && !granted.wants.is_empty() {
            let wants = call.wants.iter().take(granted.wants.len());
            let operation = match &*Vec::from_iter(wants.filter_map(|it| it.target.key().cloned()))
            {
                [key] => ReadOperation::Get { key: key.clone(), as_of: None },
                keys => ReadOperation::MultiGet { keys: keys.to_vec() },
            };
            let retention = Retention::default();
            let table = call.table.view(retention);
            let read = KvRead { table, operation, is_stored: true };
            granted.rows = self.read_own(shard, &read, &call.spills).await?;
            found.check_revision(&call).await?;
        }
        Ok(granted.encode())
    }

    /// Answers a get of a transaction that has these spills.
    async fn read_own(
        &self,
        shard: ShardId,
        read: &KvRead,
        own: &[SpillRef],
    ) -> Result<Bytes, LocalError> {
        let rows = async || {
            if own.is_empty() {
                return self.read_rows(shard, read, Consistency::Linearizable).await;
            }
            let found = self.readable(shard, Consistency::Linearizable).await?;
            let claims = read.operation.keys().iter().map(|key| read_claim(read.table.id, key));
            let waited = found.await_pending(claims.collect()).await;
            waited.map_err(|error| not_run(shard, error, self.health.is_closing()))?;
            let reply = self.read_blocking(&found, read, own.to_vec()).await?;
            found.data.check_named(read.table.to_ref())?;
            Ok(reply)
        };
        self.read_limits.respond(shard, rows, reply_bytes, encode_read_reply).await
    }

    /// Takes back the locks on rows that other transactions have spilled. A transaction releases
    /// its own lock only after that, so no such row is missed.
    async fn yield_to_spills(
        &self,
        found: &LocalShard,
        call: &LockCall,
        granted: &mut Granted,
    ) -> Result<(), LocalError> {
        let probed = LockCall {
            wants: call.wants.iter().take(granted.wants.len()).cloned().collect(),
            ..call.clone()
        };
        let states = found.read_snapshot(move |state| probe(state, &probed)).await?;
        let mut numbers = Vec::new();
        let mut first = None;
        for (at, (state, want)) in states.into_iter().zip(&call.wants).enumerate() {
            granted.rounds.push(if let Spilled::Own(round) = state { round } else { 0 });
            if let Spilled::Other(spill) = state
                && let Some(is_granted @ true) = granted.wants.get_mut(at)
            {
                *is_granted = false;
                numbers.push(want.number);
                first.get_or_insert((at, spill));
            }
        }
        let Some((at, spill)) = first else { return Ok(()) };
        let released = found.release_rows(call.owner, None, Some(&numbers));
        released.map_err(|error| not_run(found.id(), error, self.health.is_closing()))?;
        // A transaction can wait for a spill that it has stored in a private copy.
        granted.blockers = Vec::from_iter(Some(spill.id.owner).filter(|it| *it != call.owner.id));
        if call.waits {
            granted.wants.truncate(at);
            if at == 0 {
                found.await_change_of(&spill).await;
            }
        }
        Ok(())
    }
}

impl LocalShard {
    /// Fails if a call names a revision that its table does not have here.
    async fn check_revision(&self, call: &LockCall) -> Result<(), RequestError> {
        let id = call.table.id;
        let Some(wanted) = call.revision else { return Ok(()) };
        let cached = revision_in(&CachedView::new(self.data.engine().as_ref()), id);
        let found = match cached {
            Ok(found) => found,
            Err(_) => Box::pin(self.read_snapshot(move |state| revision_in(state, id))).await?,
        };
        if found == Some(breccia_schema::committed_revision(wanted)) {
            Ok(())
        } else {
            Err(RequestError::SchemaChanged { id })
        }
    }

    fn has_spills_on(&self, table: TableId) -> bool {
        let locks = self.data.locks();
        locks.has_spills() && locks.read().spills().on(table).next().is_some()
    }

    /// Waits briefly for a spill to end, or to free rows by a rollback.
    async fn await_change_of(&self, spill: &Spill) {
        let deadline = Instant::now() + POLL;
        let is_unchanged = || {
            let locks = self.data.locks().read();
            locks.spills().get(spill.id).is_some_and(|it| it.undone == spill.undone)
        };
        while is_unchanged() && Instant::now() < deadline {
            sleep(SPILL_POLL).await;
        }
    }
}

/// Returns what the spills in a state have of each lock of a call.
fn probe(state: &dyn Reader, call: &LockCall) -> Result<Vec<Spilled>, StoreError> {
    let table = call.table.id;
    let mut spills = Vec::from_iter(Spills::read(state)?.on(table).cloned());
    let own = |spill: &Spill| call.spills.iter().find(|own| own.id == spill.id);
    for spill in &mut spills {
        // The shard may not have learned of the last rollback yet.
        spill.undone = own(spill).map_or(&spill.undone, |own| &own.undone).clone();
    }
    let state_of = |target: &Target| {
        for spill in &spills {
            let is_own = own(spill).is_some();
            let is_in_the_way = match target {
                Target::Table(mode) => !is_own && mode.conflicts_with(TableMode::RowExclusive),
                // A spill does not keep the modes of its locks, so it conflicts with all.
                Target::Row(key, _) => match spill.write_of(table, key, &|raw| state.get(raw))? {
                    Some(version) if is_own => return Ok(Spilled::Own(version.round)),
                    found => found.is_some(),
                },
            };
            if is_in_the_way {
                return Ok(Spilled::Other(spill.clone()));
            }
        }
        Ok(Spilled::Nothing)
    };
    call.wants.iter().map(|want| state_of(&want.target)).collect()
}
