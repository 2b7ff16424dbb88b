//! A connection of the PostgreSQL protocol, whose client may ask for TLS in plain text.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use breccia_node::Node;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::{Stream, StreamState, Tls, is_remote};
use crate::Certificate;

/// A client connection that can switch from plain text to TLS.
pub(crate) struct PostgresStream {
    stream: Stream,
    tls: Arc<Tls>,
}

impl Tls {
    /// Creates the settings of a PostgreSQL port. A client that starts with the handshake requires
    /// the ALPN protocol.
    pub(crate) fn for_postgres(own: Option<Certificate>, node: Node) -> Self {
        Self { is_negotiated: true, ..Self::new(own, &[b"postgresql"], node, &[]) }
    }
}

impl PostgresStream {
    /// A connection that has just been accepted.
    pub(crate) fn new(stream: TcpStream, tls: &Arc<Tls>) -> Self {
        Self { stream: Stream::new(stream, tls), tls: Arc::clone(tls) }
    }

    fn plain_socket(&self) -> Option<&TcpStream> {
        match &self.stream.state {
            StreamState::New(socket, _) | StreamState::Plain(socket) => Some(socket),
            _ => None,
        }
    }
}

impl breccia_postgres::Stream for PostgresStream {
    fn offers_tls(&self) -> bool {
        self.plain_socket().is_some_and(|socket| self.tls.acceptor_for(socket).is_some())
    }

    fn start_tls(&mut self) {
        let state = std::mem::replace(&mut self.stream.state, StreamState::Refused);
        if let StreamState::Plain(socket) = state {
            self.stream = Stream::new(socket, &self.tls);
            self.stream.begin(true);
        }
    }

    fn lacks_required_tls(&self) -> bool {
        // A connection that began while TLS was required does not follow later changes of mode.
        self.plain_socket().is_some_and(is_remote)
            && (self.tls.is_required() || self.stream.remote_plain_text.is_none())
    }
}

impl AsyncRead for PostgresStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for PostgresStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
