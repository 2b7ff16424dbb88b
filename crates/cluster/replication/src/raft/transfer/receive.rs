//! The receiving side of a snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_transport::{Duplex, MessageReceiver, TransportError};
use breccia_types::ReplicaId;
use breccia_types::wire::DecodeError;
use bytes::Bytes;
use thiserror::Error;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use super::manifest::{FileEntry, Frame, Manifest, Verdict};
use crate::raft::installing::NotInstalled;
use crate::raft::replica::Replica;
use crate::raft::snapshot::{Folder, Incoming};

/// Timeout for receiving the next frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the first frame. The sender exports the shard meanwhile, which reads all of it. If
/// the sender fails, the stream ends sooner.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, Error)]
enum ReceiveError {
    #[error("timed out waiting for the sender")]
    Silent,
    #[error("the stream was lost: {0}")]
    Lost(#[from] TransportError),
    #[error("the stream ended early")]
    Ended,
    #[error("cannot decode a frame: {0}")]
    Unreadable(#[from] DecodeError),
    #[error("a frame arrived out of order")]
    OutOfOrder,
    #[error("{name} is damaged")]
    Damaged { name: String },
    #[error("cannot write a file: {0}")]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    NotInstalled(#[from] NotInstalled),
}

/// Receives a snapshot into its own directory and installs it.
pub(crate) async fn receive(
    replica: &Arc<Replica>,
    from: ReplicaId,
    folder: PathBuf,
    duplex: Duplex,
) {
    let Duplex { sender, mut receiver } = duplex;
    if sender.send(Verdict::Done.encode()).await.is_err() {
        return;
    }
    let verdict = match receive_all(replica, from, folder, &mut receiver).await {
        Ok(()) => Verdict::Done,
        Err(error) => {
            tracing::warn!(%error, "cannot receive a snapshot");
            Verdict::Refused(error.to_string())
        }
    };
    // If the sender has disconnected, it will start again.
    let _ = sender.send(verdict.encode()).await;
}

/// Tells the sender why its snapshot is rejected.
pub(crate) async fn refuse(reason: &str, duplex: &Duplex) {
    // The sender may already have disconnected.
    let _ = duplex.sender.send(Verdict::Refused(reason.to_owned()).encode()).await;
}

async fn receive_all(
    replica: &Arc<Replica>,
    from: ReplicaId,
    folder: PathBuf,
    receiver: &mut MessageReceiver,
) -> Result<(), ReceiveError> {
    let first = receive_frame(receiver, EXPORT_TIMEOUT).await?;
    let Frame::Manifest(Manifest { ballot, position, files }) = first else {
        return Err(ReceiveError::OutOfOrder);
    };
    tokio::fs::create_dir_all(&folder).await?;
    let folder = Folder::create(folder)?;
    for file in files {
        receive_file(folder.path(), file, receiver).await?;
    }
    File::open(folder.path()).await?.sync_all().await?;
    let (incoming, replica) = (Incoming::new(folder, position), Arc::clone(replica));
    // Install in a separate task, so that a broken connection cannot interrupt the installation.
    let installing = tokio::spawn(async move { replica.install(from, ballot, incoming).await });
    Ok(installing.await.unwrap_or(Err(NotInstalled::Stopped))?)
}

async fn receive_file(
    folder: &Path,
    entry: FileEntry,
    receiver: &mut MessageReceiver,
) -> Result<(), ReceiveError> {
    let mut file = File::create_new(folder.join(&entry.name)).await?;
    let (mut size, mut computed) = (0_u64, 0);
    loop {
        match receive_frame(receiver, FRAME_TIMEOUT).await? {
            Frame::Chunk(chunk) => {
                size = size.saturating_add(u64::try_from(chunk.len()).unwrap_or(u64::MAX));
                if size > entry.size {
                    return Err(ReceiveError::Damaged { name: entry.name });
                }
                computed = crc32c::crc32c_append(computed, &chunk);
                file.write_all(&chunk).await?;
            }
            Frame::End { checksum } if checksum == computed && size == entry.size => {
                file.flush().await?;
                return Ok(file.sync_all().await?);
            }
            Frame::End { .. } => return Err(ReceiveError::Damaged { name: entry.name }),
            Frame::Manifest(_) => return Err(ReceiveError::OutOfOrder),
        }
    }
}

async fn receive_frame(
    receiver: &mut MessageReceiver,
    timeout: Duration,
) -> Result<Frame, ReceiveError> {
    let waiting = tokio::time::timeout(timeout, receiver.receive());
    let message: Bytes = match waiting.await {
        Ok(Some(message)) => message?,
        Ok(None) => return Err(ReceiveError::Ended),
        Err(_) => return Err(ReceiveError::Silent),
    };
    Ok(Frame::decode(message)?)
}
