//! A client's socket.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::limits::{UNREAD_BYTES_TOTAL_MAX, UNREAD_PATIENCE};

/// How long a client that was told to end may take to read its last replies.
const LAST_REPLIES_GRACE: Duration = Duration::from_secs(1);

/// The bytes of a connection, with or without TLS below them.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Sends what fits at once, which may be nothing.
    ///
    /// # Errors
    /// If the connection broke.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
}

/// Bytes of replies that wait for clients to read them.
#[derive(Debug, Default)]
pub(crate) struct Unread(AtomicUsize);

/// A part of them, until it is read.
struct Waiting<'a> {
    unread: &'a Unread,
    bytes: usize,
}

impl Unread {
    fn wait(&self, bytes: usize) -> io::Result<Waiting<'_>> {
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        let waiting = Waiting { unread: self, bytes };
        if before.saturating_add(bytes) > UNREAD_BYTES_TOTAL_MAX {
            return Err(io::Error::other("too many bytes wait for clients that do not read them"));
        }
        Ok(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.unread.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A client's socket, and the token that ends it.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    unread: Arc<Unread>,
    stop: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Socket {
    pub(crate) fn new(
        stream: Box<dyn Stream>,
        unread: Arc<Unread>,
        stop: CancellationToken,
    ) -> Self {
        let stopped = Box::pin(stop.clone().cancelled_owned());
        Self { stream, unread, stop, stopped }
    }

    /// Appends what the client sent; 0 bytes at the end of the connection, from either side.
    ///
    /// # Errors
    /// If the connection broke.
    pub(crate) async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        tokio::select! {
            biased;
            read = self.stream.read_buf(buffer) => read,
            () = self.stopped.as_mut() => Ok(0),
        }
    }

    /// Sends everything. A client that reads nothing makes this wait for as long as it may, or
    /// until it is told to end, and a little longer.
    ///
    /// # Errors
    /// If the connection broke, the client reads nothing, or too much waits for all clients.
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = self.stream.try_write(bytes)?;
        match bytes.get(sent..) {
            None | Some([]) => Ok(()),
            Some(rest) => {
                let _waiting = self.unread.wait(rest.len())?;
                let too_late = too_late(self.stop.clone());
                tokio::select! {
                    written = write_while_read(&mut *self.stream, rest) => written,
                    () = too_late => Err(io::ErrorKind::TimedOut.into()),
                }
            }
        }
    }
}

async fn write_while_read(stream: &mut dyn Stream, mut rest: &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        let written = timeout(UNREAD_PATIENCE, stream.write(rest)).await??;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        rest = rest.get(written..).unwrap_or_default();
    }
    timeout(UNREAD_PATIENCE, stream.flush()).await?
}

/// When a client that was told to end has had its time.
async fn too_late(stop: CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(LAST_REPLIES_GRACE).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_clients_do_not_read_is_bounded_together() {
        let unread = Unread::default();
        let half = UNREAD_BYTES_TOTAL_MAX / 2;
        let first = unread.wait(half).expect("fits");
        let second = unread.wait(half).expect("fits");
        assert!(unread.wait(1).is_err());
        drop(first);
        assert!(unread.wait(half).is_ok());
        drop(second);
        assert_eq!(unread.0.into_inner(), 0);
    }
}
