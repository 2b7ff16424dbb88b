//! A client's connection: plain text or TLS on one port, as its first byte says.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use breccia_node::Node;
use breccia_types::AccessMode;
use breccia_types::limits::STRANGER_SILENCE_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, Timeout, sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

use crate::tls::{self, Certificate};

/// How long a client may take to agree on keys.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// The first byte of TLS: a record of a handshake. No command of Redis and no request of HTTP begins so.
const HANDSHAKE: u8 = 0x16;

/// A fatal alert of TLS, "handshake failure": the answer of a node that has no certificate.
const NO_CERTIFICATE: &[u8] = &[0x15, 3, 3, 0, 2, 2, 40];

/// How a port speaks TLS.
pub(crate) struct Tls {
    /// Without it the cluster's CA gives one, once there is a CA.
    own: Option<Certificate>,
    protocols: &'static [&'static [u8]],
    node: Node,
    /// What clients of other machines get that do not, if the cluster asks who they are.
    refusal: &'static [u8],
}

/// A connection of a client.
pub(crate) struct Stream {
    state: State,
    /// Ends a connection from another machine on which no request begins.
    silence: Option<Pin<Box<Sleep>>>,
}

enum State {
    /// Nothing has come yet.
    New(TcpStream, Arc<Tls>),
    Handshake(Pin<Box<Timeout<Accept<TcpStream>>>>),
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Refused,
}

impl Tls {
    /// Speaks it with clients of one of these protocols.
    pub(crate) const fn new(
        own: Option<Certificate>,
        protocols: &'static [&'static [u8]],
        node: Node,
        refusal: &'static [u8],
    ) -> Self {
        Self { own, protocols, node, refusal }
    }

    fn acceptor_for(&self, stream: &TcpStream) -> Option<TlsAcceptor> {
        let shown = match &self.own {
            Some(own) => own.shown(),
            None => self.node.certificate_at(stream.local_addr().ok()?.ip().to_canonical())?,
        };
        tls::acceptor(shown, self.protocols).ok()
    }

    /// Whether a client has to speak it. What stays on the machine needs no protection.
    fn is_asked_of(&self, stream: &TcpStream) -> bool {
        let is_near = stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
        !is_near && self.node.access_mode() == AccessMode::Required
    }
}

impl Stream {
    /// A connection that has just been made.
    pub(crate) fn new(stream: TcpStream, tls: &Arc<Tls>) -> Self {
        let silence = tls.is_asked_of(&stream).then(|| Box::pin(sleep(STRANGER_SILENCE_MAX)));
        Self { state: State::New(stream, Arc::clone(tls)), silence }
    }

    /// Waits until it is known what the client speaks.
    fn poll_begun(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Plain(_) | State::Tls(_) => return Poll::Ready(Ok(())),
                State::Refused => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                State::Handshake(handshake) => {
                    let agreed = ready!(handshake.as_mut().poll(context));
                    self.state = State::Refused;
                    self.state = State::Tls(Box::new(agreed??));
                }
                State::New(stream, _) => {
                    let mut first = [0];
                    ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
                    self.begin(first == [HANDSHAKE]);
                }
            }
        }
    }

    fn begin(&mut self, is_tls: bool) {
        let State::New(stream, tls) = std::mem::replace(&mut self.state, State::Refused) else {
            return;
        };
        if is_tls && let Some(acceptor) = tls.acceptor_for(&stream) {
            let handshake = timeout(HANDSHAKE_MAX, acceptor.accept(stream));
            self.state = State::Handshake(Box::pin(handshake));
        } else if is_tls || tls.is_asked_of(&stream) {
            // What is not read would have the system drop the answer. The rest never waits: a new connection's
            // send buffer is empty.
            let _read = stream.try_read(&mut [0; 4 << 10]);
            let _sent = stream.try_write(if is_tls { NO_CERTIFICATE } else { tls.refusal });
        } else {
            self.state = State::Plain(stream);
        }
    }
}

impl breccia_redis::front::Stream for Stream {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.state {
            State::Plain(stream) => match stream.try_write(bytes) {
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
        if self.silence.as_mut().is_some_and(|silence| silence.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        ready!(self.poll_begun(context))?;
        let read = match &mut self.state {
            State::Plain(stream) => ready!(Pin::new(stream).poll_read(context, buffer)),
            State::Tls(stream) => ready!(Pin::new(stream).poll_read(context, buffer)),
            _ => Ok(()),
        };
        self.silence = None;
        Poll::Ready(read)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_begun(context))?;
        match &mut self.state {
            State::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            State::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            _ => Poll::Ready(Ok(0)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Tls(stream) => Pin::new(stream).poll_flush(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            State::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_begun(context))?;
        match &mut self.state {
            State::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            State::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            _ => Poll::Ready(Ok(0)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}
