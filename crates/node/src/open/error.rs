//! Why a node cannot be opened.

use breccia_replication::raft::OpenError as ReplicaError;
use breccia_ring::PlacementError;
use breccia_service::meta::MetaError;
use breccia_store::StoreError;
use breccia_transport::methods::MethodTaken;
use breccia_transport::tcp::ListenError;
use breccia_types::limits::{MEMORY_BYTES_MIN, REPLICAS_MAX};
use thiserror::Error;

use crate::access::keys::KeysError;
use crate::cluster::founding::FoundingError;
use crate::cluster::join::JoinError;
use crate::storage::directory::DirectoryError;
use crate::storage::replicas::HoldError;

/// Why a node cannot be opened. The text says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The cluster cannot be founded on what the directory holds.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// What all nodes agree on cannot be read.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The replicas cannot be opened.
    #[error(transparent)]
    Replicas(#[from] ReplicaError),
    /// A replica cannot be held.
    #[error(transparent)]
    Hold(#[from] HoldError),
    /// The number of shards is out of range.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The number of replicas is out of range.
    #[error("{replicas} replicas are not possible; choose 1 to {REPLICAS_MAX}")]
    ReplicaCount {
        /// What was given.
        replicas: u8,
    },
    /// The address for other nodes cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The node cannot join its cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The keys of the cluster cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The node joined, but heard nothing more.
    #[error(
        "joined cluster {cluster}, but did not hear from it within a minute; start the node again"
    )]
    Silence {
        /// The cluster.
        cluster: breccia_types::ClusterId,
    },
    /// Two parts of the node claim one method: an error of the program.
    #[error(transparent)]
    Methods(#[from] MethodTaken),
    /// The memory budget is too small.
    #[error("a memory budget of {bytes} bytes is too small; give at least {MEMORY_BYTES_MIN}")]
    Memory {
        /// What was given.
        bytes: usize,
    },
    /// A thread could not be started, or ended before its time.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
}
