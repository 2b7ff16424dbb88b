//! A client's socket, which reports its traffic to the connection's watchdog.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

use super::Activity;
use crate::stream::{Stream, has_unread_input};

/// A socket that HTTP is served on.
pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Whether the operating system holds input that has not been read.
    fn has_unread_input(&self) -> bool;
}

impl ClientSocket for Stream {
    fn has_unread_input(&self) -> bool {
        self.socket().is_some_and(has_unread_input)
    }
}

impl ClientSocket for UnixStream {
    fn has_unread_input(&self) -> bool {
        has_unread_input(self)
    }
}

pub(super) struct WatchedSocket<S> {
    socket: S,
    activity: Arc<Activity>,
}

impl<S: ClientSocket> WatchedSocket<S> {
    pub(super) const fn new(socket: S, activity: Arc<Activity>) -> Self {
        Self { socket, activity }
    }

    /// HTTP/1.1 reads the next request only after it has sent a response, so a client that sends a
    /// long pipeline before it reads would wait forever.
    fn on_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match written {
            Poll::Ready(Ok(bytes)) => self.activity.on_write(bytes, false),
            Poll::Pending => self.activity.on_write(0, self.socket.has_unread_input()),
            Poll::Ready(Err(_)) => {}
        }
        written
    }
}

impl<S: ClientSocket> AsyncRead for WatchedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.activity.on_input(buffer.filled().get(start..).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl<S: ClientSocket> AsyncWrite for WatchedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.on_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.on_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(context);
        if flushed.is_pending() {
            self.activity.on_write(0, self.socket.has_unread_input());
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
