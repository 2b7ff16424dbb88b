//! Delivers messages and snapshots from other nodes to the replicas on this node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use breccia_transport::{Duplex, Handler, Method, Peer, Refusal};
use breccia_types::{NodeClock, NodeId, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::duties::Duties;
use super::replica::{Replica, ReplicaState};
use super::transfer::{self, Traffic};
use super::wire::{self, MessageAddress};

/// The replicas that run on this node, to which incoming messages are delivered.
pub(crate) struct PeerReceiver {
    hosted: RwLock<BTreeMap<ShardId, HostedReplica>>,
    traffic: Arc<Traffic>,
    incoming: PathBuf,
    clock: Arc<NodeClock>,
    /// Counter that names the directories of incoming snapshots.
    count: AtomicU64,
}

#[derive(Clone)]
struct HostedReplica {
    replica: Arc<Replica>,
    duties: Arc<Mutex<Duties>>,
    /// Limits a replica to one incoming snapshot at a time.
    arriving: Arc<Semaphore>,
}

impl PeerReceiver {
    pub(crate) fn new(traffic: Arc<Traffic>, incoming: PathBuf, clock: Arc<NodeClock>) -> Self {
        Self { hosted: RwLock::default(), traffic, incoming, clock, count: AtomicU64::new(0) }
    }

    /// Delivers a shard's messages to this run of its replica from now on.
    pub(crate) fn host(&self, replica: Arc<Replica>, duties: Duties) {
        let (duties, arriving) = (Arc::new(Mutex::new(duties)), Arc::new(Semaphore::new(1)));
        self.hosted
            .write()
            .insert(replica.shared.shard, HostedReplica { replica, duties, arriving });
    }

    /// Stops delivering messages to the shard.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.hosted.write().remove(&shard);
    }

    /// Whether a snapshot for the shard is being received, checked or installed.
    pub(crate) fn is_receiving(&self, shard: ShardId) -> bool {
        let hosted = self.hosted.read();
        hosted.get(&shard).is_some_and(|hosted| hosted.arriving.available_permits() == 0)
    }

    fn all(&self) -> Vec<HostedReplica> {
        self.hosted.read().values().cloned().collect()
    }

    /// Ticks all replicas. Once per heartbeat interval, `heartbeat` is `Some` and contains the
    /// reason why the log is waiting for storage, if it is.
    pub(crate) fn tick(&self, heartbeat: Option<Option<String>>) {
        for HostedReplica { replica, duties, .. } in self.all() {
            replica.tick();
            if let Some(disk_full) = &heartbeat {
                duties.lock().perform(&replica, disk_full.clone());
            }
        }
    }

    /// Reports that messages sent to `node` may have been lost.
    pub(crate) fn on_lost(&self, node: NodeId) {
        for hosted in self.all() {
            hosted.replica.on_lost(node);
        }
    }

    fn find(&self, address: MessageAddress) -> Option<HostedReplica> {
        let hosted = self.hosted.read().get(&address.shard).cloned();
        hosted.filter(|hosted| hosted.replica.shared.id == address.to)
    }

    fn on_frame(&self, from: NodeId, frame: Bytes) {
        let messages = match wire::decode_frame(self.clock.receive(frame)) {
            Ok(messages) => messages,
            Err(error) => {
                return tracing::error!(%from, %error, "cannot decode messages from another node");
            }
        };
        for message in messages {
            // A message for a replica that is not on this node gets no response, so the sender does
            // not count on that replica.
            match self.find(message.address()) {
                Some(hosted) => hosted.replica.on_message(from, message),
                None => tracing::trace!(
                    %from,
                    shard = %message.shard,
                    to = %message.to,
                    "dropping a message for an unknown replica"
                ),
            }
        }
    }

    /// Responds to a request for the floor of a log, if the recipient is the leader.
    fn on_floor_request(&self, request: Bytes) -> Option<Bytes> {
        let hosted = self.find(MessageAddress::decode(request).ok()?)?;
        hosted.replica.inspect(ReplicaState::log_floor).map(wire::encode_floor)
    }

    async fn on_snapshot(&self, header: Bytes, duplex: Duplex) {
        let address = match MessageAddress::decode(header) {
            Ok(address) => address,
            Err(error) => return transfer::refuse(&error.to_string(), &duplex).await,
        };
        let Some(HostedReplica { replica, arriving, .. }) = self.find(address) else {
            let reason =
                format!("replica {} of shard {} is not on this node", address.to, address.shard);
            return transfer::refuse(&reason, &duplex).await;
        };
        let permits =
            (self.traffic.start_receiving(address.shard), arriving.try_acquire_owned().ok());
        let (Some(_permit), Some(_arriving)) = permits else {
            return transfer::refuse("too many snapshots are being received", &duplex).await;
        };
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{}-{number}", address.shard, address.to);
        transfer::receive(&replica, address.from, self.incoming.join(name), duplex).await;
    }
}

/// The transport handler that passes incoming streams to the node's [`PeerReceiver`].
#[derive(Clone)]
pub(crate) struct ReceiverHandler(pub(crate) Arc<PeerReceiver>);

impl Handler for ReceiverHandler {
    fn on_call(
        &self,
        from: Peer,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let response = if method == wire::LOG_FLOOR {
            self.0.on_floor_request(body)
        } else {
            tracing::warn!(from = %from.node, %method, "rejecting a call from another version");
            None
        };
        Box::pin(std::future::ready(response.ok_or(Refusal(Bytes::new()))))
    }

    fn on_open(
        &self,
        from: Peer,
        method: Method,
        header: Bytes,
        mut duplex: Duplex,
    ) -> BoxFuture<'static, ()> {
        let receiver = Arc::clone(&self.0);
        Box::pin(async move {
            match method {
                wire::MESSAGES => {
                    while let Some(Ok(frame)) = duplex.receiver.receive().await {
                        receiver.on_frame(from.node, frame);
                    }
                }
                wire::SNAPSHOT => receiver.on_snapshot(header, duplex).await,
                _ => tracing::warn!(
                    from = %from.node,
                    %method,
                    "rejecting a stream from another version"
                ),
            }
        })
    }
}
