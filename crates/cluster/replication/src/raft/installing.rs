//! Catches up replicas that are behind: fetches entries from disk, and sends and installs
//! snapshots.

use std::sync::Arc;
use std::time::Duration;

use breccia_raft::{Ballot, Role};
use breccia_types::{LogIndex, ReplicaId};
use thiserror::Error;

use super::applying::on_log_error;
use super::clock;
use super::cut::CutError;
use super::machine::{Position, ReplicaMachine, unreadable};
use super::proposing::reply_to_proposals;
use super::replica::{Replica, ReplicaState};
use super::snapshot::Incoming;
use super::transfer::{self, Route, SendError};
use super::wire::MessageAddress;
use crate::consensus::ApplyError;

/// Bytes of entries that are read from disk at a time for a replica that is behind.
const FETCHED_BYTES: usize = 1 << 20;
/// Delay before a snapshot installation is retried after a transient storage error.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(250);
/// The start of the reason with which a receiver rejects a damaged snapshot.
const NOT_VERIFIED: &str = "the snapshot failed verification";

/// The reason why a snapshot was not installed.
#[derive(Debug, Error)]
pub(crate) enum NotInstalled {
    /// The snapshot is not from the replica's leader, or another one is being installed.
    #[error("the replica cannot accept the snapshot at the moment")]
    Unwanted,
    /// The snapshot's files are damaged.
    #[error("{NOT_VERIFIED}: {reason}")]
    Damaged {
        /// A description of the damage.
        reason: String,
    },
    /// The replica stopped.
    #[error("the replica stopped")]
    Stopped,
}

impl Replica {
    /// Reads entries that are no longer in memory, for a replica that needs them.
    pub(crate) fn fetch(&self, to: ReplicaId, first: LogIndex) {
        let (me, log) = (self.me.clone(), self.log.clone());
        self.runtime.spawn_blocking(move || {
            let found = log.read(first..LogIndex::new(u64::MAX), FETCHED_BYTES);
            let Some(replica) = me.upgrade() else { return };
            match found {
                Ok(entries) => {
                    replica.on(|state, now| state.raft.on_fetched(now, to, (first, entries)));
                }
                Err(error) => replica.fail(&on_log_error(&error)),
            }
        });
    }

    /// Sends the shard's files to a replica that is too far behind for the log.
    pub(crate) fn send_snapshot(&self, to: ReplicaId, state: &ReplicaState) {
        let (Some(me), Some(node)) = (self.me.upgrade(), state.node_of(to)) else { return };
        let (shard, from) = (self.shared.shard, self.shared.id);
        let route = Route {
            transport: self.peers.transport(),
            node,
            address: MessageAddress { shard, from, to },
            traffic: Arc::clone(&self.traffic),
        };
        let ballot = state.raft.ballot();
        self.runtime.spawn(async move {
            let sending = async {
                let accepted = transfer::offer(&route).await?;
                // The wait may have been long.
                if me.inspect(|state| state.raft.ballot() != ballot) {
                    return Ok(None);
                }
                let export = me.exports.get(&me.machine).await?;
                let sent = accepted.send(ballot, &export).await;
                // A file may have been damaged since the export. A new export verifies it again.
                if matches!(&sent, Err(SendError::Refused(it)) if it.starts_with(NOT_VERIFIED))
                    || matches!(sent, Err(SendError::Io(_)))
                {
                    me.exports.expire();
                }
                sent.map(|()| Some(export.index()))
            };
            let upto = match sending.await {
                Ok(upto) => upto,
                Err(SendError::Export(error @ ApplyError::Quarantined { .. })) => {
                    return me.fail(&error);
                }
                Err(SendError::Export(error)) => {
                    // The replica itself is healthy.
                    tracing::warn!(%shard, %error, "cannot export a snapshot");
                    None
                }
                Err(error) => {
                    tracing::debug!(%shard, %to, %error, "cannot send a snapshot");
                    None
                }
            };
            if upto.is_none() {
                tokio::time::sleep(me.shared.timing.heartbeat).await;
            }
            me.on(|state, now| state.raft.on_snapshot_sent(now, to, upto));
        });
    }

    /// Replaces the shard's data with a snapshot, if the sender is the leader.
    pub(crate) async fn install(
        &self,
        from: ReplicaId,
        ballot: Ballot,
        incoming: Incoming,
    ) -> Result<(), NotInstalled> {
        let position = incoming.position().clone();
        let decoded = Position::decode(position.clone()).map_err(|_| NotInstalled::Unwanted)?;
        let incoming = Arc::new(incoming);
        let files = Arc::clone(&incoming);
        let checked = self.machine.with_store(move |store| store.check(files.folder())).await;
        checked.map_err(|error| NotInstalled::Damaged { reason: error.to_string() })?;
        let wanted = self.on(|state, now| {
            let is_wanted = state.raft.install(now, from, ballot, decoded.log_id);
            if is_wanted {
                state.cut.is_installing = true;
                state.cut.end_pin(CutError::Installing);
            }
            let has_it = state.raft.committed() >= decoded.log_id.index;
            (is_wanted, has_it && state.raft.role() != Role::Leader)
        });
        match wanted.ok_or(NotInstalled::Stopped)? {
            (true, _) => {}
            (false, true) => return Ok(()),
            (false, false) => return Err(NotInstalled::Unwanted),
        }
        loop {
            let (me, incoming) = (self.me.clone(), Arc::clone(&incoming));
            let installing = self.machine.with(move |machine| {
                let installed = machine.install(incoming.folder(), incoming.position());
                // This runs within the same job, so that no entry is applied in between.
                if installed.is_ok()
                    && let Some(replica) = me.upgrade()
                {
                    replica.on_installed(machine, incoming.position())?;
                }
                installed
            });
            match installing.await {
                Ok(()) => return Ok(()),
                Err(ApplyError::ReadOnly { reason }) if !self.progress.is_closing() => {
                    self.progress.on_disk_full(reason);
                    tokio::time::sleep(DISK_FULL_PAUSE).await;
                }
                Err(error) => {
                    self.fail(&error);
                    return Err(NotInstalled::Stopped);
                }
            }
        }
    }

    fn on_installed(
        &self,
        machine: &dyn ReplicaMachine,
        expected: &bytes::Bytes,
    ) -> Result<(), ApplyError> {
        self.progress.on_disk_free();
        if machine.position()?.as_ref() != Some(expected) {
            let reason = "the installed snapshot has an unexpected position".to_owned();
            return Err(ApplyError::Quarantined { reason });
        }
        let position = Position::decode(expected.clone()).map_err(unreadable)?;
        self.exports.on_purged(position.log_id.index);
        self.progress.on_durable(position.log_id.index);
        self.progress.on_applied(position.log_id.index);
        self.shared.clock.advance_past(position.timestamp);
        let waiting = self.on(|state, now| {
            let snapshot = (position.log_id, position.membership.clone());
            state.position = position.clone();
            state.cut.is_installing = false;
            state.raft.on_installed(now, Some(snapshot));
            state.take_proposed(position.log_id, now)
        });
        reply_to_proposals(waiting.unwrap_or_default(), Vec::new(), clock::now());
        Ok(())
    }
}
