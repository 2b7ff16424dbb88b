//! The error that `Node::open` returns.

use breccia_meta::MetaError;
use breccia_replication::raft::OpenError as ReplicaError;
use breccia_ring::PlacementError;
use breccia_store::StoreError;
use breccia_transport::methods::MethodTaken;
use breccia_transport::tcp::ListenError;
use breccia_types::limits::{MEMORY_BYTES_MIN, REPLICAS_MAX};
use thiserror::Error;

use crate::base::keys::KeysError;
use crate::cluster::founding::FoundingError;
use crate::cluster::join::JoinError;
use crate::restore::RestoreError;
use crate::storage::StartError;
use crate::storage::directory::DirectoryError;
use crate::storage::replicas::HoldError;

/// Why a node cannot be opened. The message says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A cluster cannot be bootstrapped in the data directory.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// The cluster cannot be restored from its backup.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The cluster state in the meta shard cannot be read.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The replicas cannot be opened.
    #[error(transparent)]
    Replicas(#[from] ReplicaError),
    /// A replica cannot be opened or removed.
    #[error(transparent)]
    Hold(#[from] HoldError),
    /// The number of shards is out of range.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The number of replicas is out of range.
    #[error("{replicas} is not a valid number of replicas; choose 1 to {REPLICAS_MAX}")]
    ReplicaCount {
        /// The configured number of replicas.
        replicas: u8,
    },
    /// The node cannot listen on its peer address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The node cannot join its cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The keys of the cluster cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The node joined a cluster, but did not receive the cluster state in time.
    #[error(
        "joined cluster {cluster}, but did not receive its state within five minutes; check that \
         the other nodes can reach its --peer address, and restart the node"
    )]
    Silence {
        /// The cluster that the node joined.
        cluster: breccia_types::ClusterId,
    },
    /// Two components registered the same transport method. This is a bug.
    #[error(transparent)]
    Methods(#[from] MethodTaken),
    /// The memory budget is too small.
    #[error("a memory budget of {bytes} bytes is too small; the minimum is {MEMORY_BYTES_MIN}")]
    Memory {
        /// The configured budget, in bytes.
        bytes: usize,
    },
    /// A thread could not be started, or exited prematurely.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
}

impl From<StartError> for OpenError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Directory(error) => Self::Directory(error),
            StartError::Store(error) => Self::Store(error),
            StartError::Replicas(error) => Self::Replicas(error),
            StartError::Thread(error) => Self::Thread(error),
        }
    }
}
