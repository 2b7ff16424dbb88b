//! The sending side of a snapshot.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_raft::Ballot;
use breccia_transport::{Duplex, Lane, MessageSender, Open, Transport, TransportError};
use breccia_types::NodeId;
use breccia_types::wire::DecodeError;
use bytes::Bytes;
use thiserror::Error;
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::OwnedSemaphorePermit;

use super::Traffic;
use super::manifest::{FileEntry, Frame, Manifest, Verdict};
use crate::consensus::ApplyError;
use crate::raft::snapshot::Export;
use crate::raft::wire::{self, MessageAddress};

/// Bytes of a chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout for sending a frame, which may have to wait for the receiver to consume a window of
/// chunks.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the receiver to install a snapshot, not counting the time to verify it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The minimum rate assumed for the receiver's verification of a snapshot.
const READ_BYTES_PER_SECOND_MIN: u64 = 16 << 20;

/// Timeout for opening the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The destination of a snapshot.
pub(crate) struct Route {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) node: NodeId,
    pub(crate) address: MessageAddress,
    pub(crate) traffic: Arc<Traffic>,
}

/// The reason why sending a snapshot failed.
#[derive(Debug, Error)]
pub(crate) enum SendError {
    #[error("the receiver is not responding")]
    Silent,
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("the receiver disconnected")]
    Gone,
    #[error("cannot decode the receiver's response: {0}")]
    Unreadable(#[from] DecodeError),
    #[error("the receiver rejected the snapshot: {0}")]
    Refused(String),
    #[error("cannot read a file: {0}")]
    Io(#[from] std::io::Error),
    #[error("cannot export the shard: {0}")]
    Export(#[from] ApplyError),
}

/// A transfer for which both nodes have capacity.
pub(crate) struct Accepted<'r> {
    route: &'r Route,
    stream: Duplex,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Waits until this node may send a snapshot, and asks the receiver whether it is ready. An export
/// reads the whole shard, so it is made only afterward.
pub(crate) async fn offer(route: &Route) -> Result<Accepted<'_>, SendError> {
    let _permit = route.traffic.start_sending(route.address.shard).await;
    let open = Open { method: wire::SNAPSHOT, header: route.address.encode(), lane: Lane::Bulk };
    let opening = tokio::time::timeout(OPEN_TIMEOUT, route.transport.open(route.node, open));
    let mut stream = opening.await.map_err(|_| SendError::Silent)??;
    let verdict = tokio::time::timeout(OPEN_TIMEOUT, stream.receiver.receive()).await;
    check(verdict.map_err(|_| SendError::Silent)?.ok_or(SendError::Gone)??)?;
    Ok(Accepted { route, stream, _permit })
}

impl Accepted<'_> {
    /// Sends an export and waits until it is installed.
    pub(crate) async fn send(self, ballot: Ballot, export: &Export) -> Result<(), SendError> {
        let (route, files) = (self.route, list(export).await?);
        let Duplex { sender, mut receiver } = self.stream;
        route.traffic.on_begun();
        let bytes: u64 = files.iter().map(|file| file.size).sum();
        let timeout = INSTALL_TIMEOUT + Duration::from_secs(bytes / READ_BYTES_PER_SECOND_MIN);
        let manifest = Manifest { ballot, position: export.position().clone(), files };
        let verdict = tokio::select! {
            biased;
            // A verdict that arrives before the last frame is a rejection.
            verdict = receiver.receive() => verdict,
            sent = send_all(&route.traffic, &sender, export, manifest) => {
                sent?;
                let waiting = tokio::time::timeout(timeout, receiver.receive());
                waiting.await.map_err(|_| SendError::Silent)?
            }
        };
        check(verdict.ok_or(SendError::Gone)??)
    }
}

fn check(verdict: Bytes) -> Result<(), SendError> {
    match Verdict::decode(verdict)? {
        Verdict::Done => Ok(()),
        Verdict::Refused(reason) => Err(SendError::Refused(reason)),
    }
}

async fn send_all(
    traffic: &Traffic,
    sender: &MessageSender,
    export: &Export,
    manifest: Manifest,
) -> Result<(), SendError> {
    let files = manifest.files.clone();
    send_frame(sender, &Frame::Manifest(manifest)).await?;
    for file in files {
        send_file(traffic, sender, export.folder().join(&file.name)).await?;
    }
    Ok(())
}

async fn send_file(
    traffic: &Traffic,
    sender: &MessageSender,
    path: PathBuf,
) -> Result<(), SendError> {
    let mut file = File::open(path).await?;
    let mut checksum = 0;
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let limit = u64::try_from(CHUNK_BYTES).unwrap_or(u64::MAX);
        (&mut file).take(limit).read_to_end(&mut chunk).await?;
        if chunk.is_empty() {
            return send_frame(sender, &Frame::End { checksum }).await;
        }
        checksum = crc32c::crc32c_append(checksum, &chunk);
        traffic.pace(chunk.len()).await;
        send_frame(sender, &Frame::Chunk(Bytes::from(chunk))).await?;
    }
}

async fn send_frame(sender: &MessageSender, frame: &Frame) -> Result<(), SendError> {
    let sending = tokio::time::timeout(FRAME_TIMEOUT, sender.send(frame.encode()));
    sending.await.map_err(|_| SendError::Silent)?.map_err(|_| SendError::Gone)
}

async fn list(export: &Export) -> std::io::Result<Vec<FileEntry>> {
    let mut files = Vec::new();
    let mut entries = tokio::fs::read_dir(export.folder()).await?;
    while let Some(entry) = entries.next_entry().await? {
        let name = entry.file_name().into_string();
        let name = name.map_err(|_| std::io::Error::other("a file name is not valid UTF-8"))?;
        files.push(FileEntry { name, size: entry.metadata().await?.len() });
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}
