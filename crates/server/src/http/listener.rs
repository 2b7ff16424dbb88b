//! Accepts connections, as many as there may be.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::sockets;
use crate::stream::{Stream, Tls};

/// What a client gets that connects while there are as many connections as there may be.
const REFUSAL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    content-length: 57\r\n\
    retry-after: 1\r\n\
    connection: close\r\n\r\n\
    too many connections are open; try again a little later.\n";

/// A listener that closes connections above a limit at once.
pub(crate) struct BoundedListener {
    listener: TcpListener,
    tls: Arc<Tls>,
    free: Arc<Semaphore>,
    cut: CancellationToken,
}

impl BoundedListener {
    /// At most `connections_max` at a time; all of them break when `cut` is cancelled.
    pub(crate) fn new(
        listener: TcpListener,
        tls: Arc<Tls>,
        connections_max: usize,
        cut: CancellationToken,
    ) -> Self {
        Self { listener, tls, free: Arc::new(Semaphore::new(connections_max)), cut }
    }

    /// How many more connections there may be.
    pub(crate) const fn free(&self) -> &Arc<Semaphore> {
        &self.free
    }
}

impl Listener for BoundedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            let (stream, peer) = Listener::accept(&mut self.listener).await;
            let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() else {
                tracing::warn!(%peer, "refused a connection: too many are open");
                // A new connection's send buffer is empty: this never waits.
                let _sent = stream.try_write(REFUSAL);
                continue;
            };
            if let Err(error) = sockets::set_up(&stream) {
                tracing::debug!(%peer, %error, "a connection ended before it began");
                continue;
            }
            let cut = self.cut.clone().cancelled_owned();
            let stream = Stream::new(stream, &self.tls);
            return (Connection::new(stream, cut, permit), peer);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The machine that a request comes from.
#[derive(Clone, Copy)]
pub(crate) struct Origin(pub(crate) IpAddr);

impl Connected<IncomingStream<'_, BoundedListener>> for Origin {
    fn connect_info(stream: IncomingStream<'_, BoundedListener>) -> Self {
        Self(stream.remote_addr().ip().to_canonical())
    }
}

/// A connection that makes room for another when it ends. It may be silent for as long as it likes: the
/// operating system asks whether its client is still there.
pub(crate) struct Connection {
    stream: Stream,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    fn new(
        stream: Stream,
        cut: WaitForCancellationFutureOwned,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { stream, cut: Box::pin(cut), _permit: permit }
    }

    /// Fails if the connection must end, and sees to it that its task wakes up when it must.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.cut.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
