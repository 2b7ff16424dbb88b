//! A client's socket.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::budget::Budget;
use crate::limits::UNREAD_PATIENCE;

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

/// A client's socket, and the token that ends it.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    unread: Budget,
    stop: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>, unread: Budget, stop: CancellationToken) -> Self {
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
                let mut waiting = self.unread.share();
                if !waiting.resize(rest.len()) {
                    return Err(io::Error::other(
                        "too many bytes wait for clients that do not read them",
                    ));
                }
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
    use tokio::io::DuplexStream;

    use super::*;

    impl Stream for DuplexStream {
        fn try_write(&self, _: &[u8]) -> io::Result<usize> {
            Ok(0)
        }
    }

    #[tokio::test]
    async fn what_clients_do_not_read_is_bounded_together() {
        let unread = Budget::new(10);
        let (stream, _client) = tokio::io::duplex(100);
        let mut socket = Socket::new(Box::new(stream), unread.clone(), CancellationToken::new());
        let mut others = unread.share();
        assert!(others.resize(5));
        socket.write_all(&[0; 5]).await.expect("fits");
        assert!(socket.write_all(&[0; 6]).await.is_err());
        drop(others);
        socket.write_all(&[0; 10]).await.expect("fits");
    }
}
