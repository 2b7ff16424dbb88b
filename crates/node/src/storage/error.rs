//! The error of opening the databases and starting the storage component.

use breccia_replication::raft::OpenError as ReplicaError;
use breccia_store::StoreError;
use thiserror::Error;

use super::directory::DirectoryError;

/// Why storage cannot start. Each variant becomes the `OpenError` variant of the same name.
#[derive(Debug, Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Replicas(#[from] ReplicaError),
    #[error(transparent)]
    Thread(std::io::Error),
}
