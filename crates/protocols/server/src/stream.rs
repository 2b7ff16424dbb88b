//! A client connection. One port serves both plain text and TLS, told apart by the first byte.

#[cfg(feature = "sql")]
mod postgres;

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use breccia_node::Node;
use breccia_types::AccessMode;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, Timeout, sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

#[cfg(feature = "sql")]
pub(crate) use self::postgres::PostgresStream;
use crate::tls::{self, Certificate};

/// How long a TLS handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How often a silent plain-text connection from another machine checks whether TLS has become
/// required. After that it has the same time to send the responses that are in flight.
const PLAIN_TEXT_CHECK: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake record. No request in plain text starts with it.
pub(crate) const HANDSHAKE: u8 = 0x16;

/// The fatal TLS alert "handshake failure", which a node without a certificate sends.
const NO_CERTIFICATE: &[u8] = &[0x15, 3, 3, 0, 2, 2, 40];

/// The TLS settings of a port.
pub(crate) struct Tls {
    /// The configured certificate. Without one, the cluster's CA issues one, once there is a CA.
    own: Option<Certificate>,
    protocols: &'static [&'static [u8]],
    node: Node,
    /// The bytes that remote plain-text clients receive if the cluster requires TLS.
    refusal: &'static [u8],
    /// Whether clients ask for TLS in plain text. The protocol then rejects those that do not.
    is_negotiated: bool,
}

/// A client connection.
pub(crate) struct Stream {
    state: StreamState,
    /// Present if the connection is in plain text and from another machine.
    remote_plain_text: Option<RemotePlainText>,
}

/// Ends a plain-text connection when the cluster starts to require TLS.
struct RemotePlainText {
    node: Node,
    check: Pin<Box<Sleep>>,
    is_forbidden: bool,
}

enum StreamState {
    /// No input has arrived yet.
    New(TcpStream, Arc<Tls>),
    Handshake(Pin<Box<Timeout<Accept<TcpStream>>>>),
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Refused,
}

impl Tls {
    /// Creates the settings of a port that offers these ALPN protocols.
    pub(crate) fn new(
        own: Option<Certificate>,
        protocols: &'static [&'static [u8]],
        node: Node,
        refusal: &'static [u8],
    ) -> Self {
        if let Some(own) = &own {
            own.report_to(&node);
        }
        Self { own, protocols, node, refusal, is_negotiated: false }
    }

    fn acceptor_for(&self, stream: &TcpStream) -> Option<TlsAcceptor> {
        let shown = match &self.own {
            Some(own) => own.shown(),
            None => {
                self.node.access().certificate_at(stream.local_addr().ok()?.ip().to_canonical())?
            }
        };
        tls::acceptor(shown, self.protocols).ok()
    }

    fn is_required(&self) -> bool {
        self.node.access().access_mode() == AccessMode::Required
    }
}

/// Whether a client is on another machine. Traffic that stays on this one needs no protection.
fn is_remote(stream: &TcpStream) -> bool {
    !stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Whether the operating system holds input of a socket that has not been read.
pub(crate) fn has_unread_input(socket: &impl AsFd) -> bool {
    SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]).is_ok_and(|bytes| bytes > 0)
}

impl RemotePlainText {
    /// Returns whether input may still be read. The responses in flight get a moment more, because
    /// one of them may confirm the change of mode.
    ///
    /// # Errors
    /// Once that moment has passed.
    fn poll_allowed(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        if !self.is_forbidden && self.node.access().access_mode() == AccessMode::Required {
            self.is_forbidden = true;
            self.check.as_mut().reset(Instant::now() + PLAIN_TEXT_CHECK);
        }
        while self.check.as_mut().poll(context).is_ready() {
            if self.is_forbidden {
                let reason = "the cluster now requires TLS";
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
            }
            self.check.as_mut().reset(Instant::now() + PLAIN_TEXT_CHECK);
        }
        Ok(!self.is_forbidden)
    }
}

impl Stream {
    /// A connection that has just been accepted.
    pub(crate) fn new(stream: TcpStream, tls: &Arc<Tls>) -> Self {
        Self { state: StreamState::New(stream, Arc::clone(tls)), remote_plain_text: None }
    }

    /// The TCP socket, once the connection is established.
    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        match &self.state {
            StreamState::Plain(stream) => Some(stream),
            StreamState::Tls(stream) => Some(stream.get_ref().0),
            _ => None,
        }
    }

    /// As [`RemotePlainText::poll_allowed`]; other connections are always allowed.
    fn poll_allowed(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        self.remote_plain_text.as_mut().map_or(Ok(true), |plain| plain.poll_allowed(context))
    }

    /// Waits for the client's first byte and, for TLS, for the handshake.
    fn poll_begun(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                StreamState::Plain(_) | StreamState::Tls(_) => return Poll::Ready(Ok(())),
                StreamState::Refused => {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                }
                StreamState::Handshake(handshake) => {
                    let agreed = ready!(handshake.as_mut().poll(context));
                    self.state = StreamState::Refused;
                    self.state = StreamState::Tls(Box::new(agreed??));
                }
                StreamState::New(stream, _) => {
                    let mut first = [0];
                    ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
                    self.begin(first == [HANDSHAKE]);
                }
            }
        }
    }

    fn begin(&mut self, is_tls: bool) {
        let StreamState::New(stream, tls) =
            std::mem::replace(&mut self.state, StreamState::Refused)
        else {
            return;
        };
        let lacks_tls = !is_tls && is_remote(&stream) && tls.is_required();
        if is_tls && let Some(acceptor) = tls.acceptor_for(&stream) {
            let handshake = timeout(HANDSHAKE_MAX, acceptor.accept(stream));
            self.state = StreamState::Handshake(Box::pin(handshake));
        } else if lacks_tls && tls.is_negotiated {
            self.state = StreamState::Plain(stream);
        } else if is_tls || lacks_tls {
            // Unread input would make the operating system discard the response. The write never
            // blocks, because a new connection's send buffer is empty.
            let _read = stream.try_read(&mut [0; 4 << 10]);
            let _sent = stream.try_write(if is_tls { NO_CERTIFICATE } else { tls.refusal });
        } else {
            self.remote_plain_text = is_remote(&stream).then(|| RemotePlainText {
                node: tls.node.clone(),
                check: Box::pin(sleep(PLAIN_TEXT_CHECK)),
                is_forbidden: false,
            });
            self.state = StreamState::Plain(stream);
        }
    }
}

impl breccia_redis::front::Stream for Stream {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.state {
            StreamState::Plain(stream) => match stream.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
                sent => sent,
            },
            _ => Ok(0),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_begun(context))?;
        if !self.poll_allowed(context)? {
            return Poll::Pending;
        }
        match &mut self.state {
            StreamState::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            StreamState::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_begun(context))?;
        self.poll_allowed(context)?;
        match &mut self.state {
            StreamState::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            StreamState::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            _ => Poll::Ready(Ok(0)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            StreamState::Tls(stream) => Pin::new(stream).poll_flush(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            StreamState::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            StreamState::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_begun(context))?;
        self.poll_allowed(context)?;
        match &mut self.state {
            StreamState::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            StreamState::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            _ => Poll::Ready(Ok(0)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}
