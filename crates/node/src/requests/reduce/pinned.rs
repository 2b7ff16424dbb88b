//! Serves the requests for [snapshots](crate::requests::snapshots) on this node's replicas.

use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::{Request, encode_reply};
use breccia_router::{LocalError, Work};
use breccia_shard::kv;
use breccia_types::reduce::Part;
use breccia_types::validity::Validity;
use breccia_types::wire::Writer;
use breccia_types::{RequestError, ShardId};
use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout_at};

use super::{LocalReducer, internal};
use crate::requests::memory::reply_bytes;
use crate::requests::pending::is_stale;
use crate::requests::snapshots::pin::{IN_DOUBT, Pin, Wanted, WantedRows};
use crate::requests::snapshots::wire::{Grant, Lease, LockTimeout, SnapshotRequest};
use crate::requests::spills::OwnSpills;

/// The time that a shard keeps for saying why it cannot be read.
const REPLY_MARGIN: Duration = Duration::from_millis(50);

impl LocalReducer {
    pub(super) async fn serve_snapshot(
        self,
        shard: ShardId,
        request: SnapshotRequest,
        work: Work,
    ) -> Result<Part, LocalError> {
        let mut partial = Bytes::new();
        match request {
            SnapshotRequest::Take(ranges, lock_timeout, own) => {
                let wanted = Wanted { rows: WantedRows::Ranges(ranges), lock_timeout, own };
                partial = self.take(shard, wanted, &work).await?;
            }
            SnapshotRequest::TakeAll(versioned, lock_timeout) => {
                let rows = WantedRows::All { versioned };
                let wanted = Wanted { rows, lock_timeout, own: OwnSpills::default() };
                partial = self.take(shard, wanted, &work).await?;
            }
            SnapshotRequest::Validate(lease, validation) => {
                let pin = self.leases.get(shard, &[lease])?;
                partial = pin.validate(&self.local, validation).await?.encode();
            }
            SnapshotRequest::Describe(token) => {
                partial = self.exports.get(token).unwrap_or_default();
            }
            SnapshotRequest::Share(leases, own) => {
                partial = self.share(shard, &leases, own).await?
            }
            SnapshotRequest::Advance(leases, until) => {
                let pin = self.leases.get(shard, &leases)?;
                let advanced = pin.advance(&self.local, until, work.consistency).await?;
                let lease = leases.into_iter().find(|lease| lease.shard == shard);
                if let Some((lease, validity)) = lease.zip(advanced) {
                    partial = Grant { lease, validity }.encode();
                }
            }
            SnapshotRequest::Read { leases, reduction, request } => {
                let (reduction, pin) =
                    (self.decode(reduction, request)?, self.leases.get(shard, &leases)?);
                return self.read(reduction, pin.shard.clone(), Some(pin.read()), work).await;
            }
            SnapshotRequest::Once { reduction, request, lock_timeout, own } => {
                let reduction = self.decode(reduction, request)?;
                let pin = self.pin_alone(shard, lock_timeout, own, &work).await?;
                return self.read(reduction, pin.shard.clone(), Some(pin.read()), work).await;
            }
            SnapshotRequest::Select(leases, request) => {
                partial = self.select(shard, &leases, request).await?;
            }
            SnapshotRequest::Rows(leases, read) => {
                partial = self.rows(shard, &leases, read).await?;
            }
            // A snapshot that is this old does not wait for its time any longer.
            SnapshotRequest::Renew(leases) => {
                self.leases.renew(&leases).iter().for_each(|pin| drop(pin.read()));
            }
            SnapshotRequest::Release(leases) => self.leases.release(&leases).await,
        }
        Ok(Part { partial: Some(partial), ..Part::default() })
    }

    async fn take(&self, shard: ShardId, wanted: Wanted, work: &Work) -> Result<Bytes, LocalError> {
        let (pin, validity) = self.pin(shard, wanted, work).await?;
        let lease = self.leases.grant(shard, Arc::new(pin))?;
        Ok(Grant { lease, validity }.encode())
    }

    async fn share(
        &self,
        shard: ShardId,
        leases: &[Lease],
        own: OwnSpills,
    ) -> Result<Bytes, LocalError> {
        let mut pin = self.leases.get(shard, leases)?;
        if !own.is_empty() {
            pin = Arc::new(pin.with_spills(&self.local, own).await?);
        }
        let lease = self.leases.grant(shard, pin)?;
        Ok(Grant { lease, validity: Validity::default() }.encode())
    }

    async fn pin(
        &self,
        shard: ShardId,
        wanted: Wanted,
        work: &Work,
    ) -> Result<(Pin, Validity), LocalError> {
        let found = self.local.readable(shard, work.consistency).await?;
        if let WantedRows::Ranges(ranges) = &wanted.rows {
            ranges.iter().try_for_each(|(table, _)| self.form(*table).map(drop))?;
        }
        // The reader may already have seen another row of a transaction that is pending here.
        if !found.data.locks().is_empty() && !is_stale(work.consistency) {
            let (until, term) = (found.data.written_until(), found.group.leads_in());
            let waiting = found.await_parts(&wanted, until, term);
            if timeout_at(work.deadline - REPLY_MARGIN, waiting).await.ok().transpose()?
                != Some(true)
            {
                return Err(LocalError::NotNow { reason: IN_DOUBT.to_owned() });
            }
        }
        Pin::new(&self.local, found, wanted)
    }

    /// Returns a snapshot of a single shard.
    async fn pin_alone(
        &self,
        shard: ShardId,
        lock_timeout: LockTimeout,
        own: OwnSpills,
        work: &Work,
    ) -> Result<Pin, LocalError> {
        let rows = WantedRows::Ranges(vec![(work.order.table.id, work.order.keys.clone())]);
        let (pin, validity) = self.pin(shard, Wanted { rows, lock_timeout, own }, work).await?;
        if !validity.is_snapshot(1, Duration::ZERO)
            && pin.advance(&self.local, validity.applied, work.consistency).await?.is_none()
        {
            let reason = "its leader changed while it waited for a transaction".to_owned();
            return Err(LocalError::NotNow { reason });
        }
        Ok(pin)
    }

    async fn rows(
        &self,
        shard: ShardId,
        leases: &[Lease],
        read: Bytes,
    ) -> Result<Bytes, LocalError> {
        let read = kv::codec::decode_read(read).map_err(internal)?;
        let pin = self.leases.get(shard, leases)?;
        let rows = || async {
            let permit = self.local.read_limits.enter(&read.operation).await;
            let held = Arc::clone(&pin);
            let request = read.clone();
            let reading = move || (held.read_rows(&request), permit);
            let (reply, permit) = spawn_blocking(reading).await.map_err(internal)?;
            let reply = reply.map_err(|error| pin.shard.or_retry(error))?;
            permit.into_iter().for_each(|permit| permit.finish(reply_bytes(&reply)));
            pin.shard.data.check_named(read.table.to_ref())?;
            Ok(reply)
        };
        // A failure would lose the snapshot, so a read waits for memory until its deadline.
        loop {
            let encode = kv::codec::encode_read_reply;
            match self.local.read_limits.respond(shard, &rows, reply_bytes, encode).await {
                Err(LocalError::Failed(RequestError::Busy { .. })) => sleep(REPLY_MARGIN).await,
                reply => return reply,
            }
        }
    }

    async fn select(
        &self,
        shard: ShardId,
        leases: &[Lease],
        request: Bytes,
    ) -> Result<Bytes, LocalError> {
        let (request, pin) =
            (Request::decode(request).map_err(internal)?, self.leases.get(shard, leases)?);
        let reply = self.local.select_pinned(pin, request.selections).await?;
        let mut partial = Vec::new();
        Writer::new(&mut partial).put_bytes(&encode_reply(&reply));
        Ok(partial.into())
    }
}
