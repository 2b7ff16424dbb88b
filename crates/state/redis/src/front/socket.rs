//! A client's socket.
//!
//! Many clients send a whole pipeline before they read the first reply. If the node stopped reading
//! while its replies were unread, both sides would wait forever. So the socket keeps reading while
//! it is blocked on a write, and queues what arrives.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use breccia_resources::memory::{Account, Reservation, STALLED_AFTER};
use bytes::{Buf, Bytes, BytesMut};
use futures::poll;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::limits::{PIPELINE_BYTES_MAX, READ_BYTES_MAX, UNREAD_PATIENCE};
use crate::parser::ProtocolError;

/// The time that a client has to read its last replies once its connection is being closed.
const LAST_REPLIES_GRACE: Duration = Duration::from_secs(1);

/// Beyond this many bytes, input is queued only while the client has stopped reading. A client that
/// reads slowly is held back by TCP instead, and can send any amount.
const QUEUED_EAGERLY_BYTES: usize = 4 << 20;

/// The size of one read from a client that is blocked, in bytes.
const RECEIVED_WHILE_BLOCKED_BYTES: usize = 1 << 10;

/// The byte stream of a connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Sends as many bytes as possible without waiting, which may be none.
    ///
    /// # Errors
    /// If the connection has failed.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
}

/// A client's socket, and the token that closes it.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    queued: QueuedInput,
    /// Input that arrived while the client was blocked, and that waits for memory to be queued.
    received: BytesMut,
    /// Ticks while the node waits for a client that holds memory.
    checks: Option<Interval>,
    stop: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// Input that arrived while replies were unread.
struct QueuedInput {
    /// The queued bytes, in chunks with a capacity of [`READ_BYTES_MAX`].
    chunks: VecDeque<BytesMut>,
    memory: Reservation,
    bytes_max: usize,
    is_at_end: bool,
    /// Set when input had to be dropped. All later input is dropped too.
    overflow: Option<ProtocolError>,
}

/// An event that wakes a blocked write.
enum SocketEvent {
    Written(usize),
    Flushed,
    Received(Bytes),
    Check,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>, account: &Account, stop: CancellationToken) -> Self {
        let stopped = Box::pin(stop.clone().cancelled_owned());
        let queued = QueuedInput {
            chunks: VecDeque::new(),
            memory: account.reservation(),
            bytes_max: PIPELINE_BYTES_MAX,
            is_at_end: false,
            overflow: None,
        };
        Self { stream, queued, received: BytesMut::new(), checks: None, stop, stopped }
    }

    /// Sets how much input may be queued: very little for a client that must still sign in.
    pub(crate) const fn limit_queue(&mut self, is_stranger: bool) {
        self.queued.bytes_max = if is_stranger { READ_BYTES_MAX } else { PIPELINE_BYTES_MAX };
    }

    /// The reason why input was dropped, if it was. The connection must then close with this error.
    pub(crate) const fn overflow(&self) -> Option<ProtocolError> {
        self.queued.overflow
    }

    /// Appends what the client sent. Returns 0 at the end of the connection, from either side.
    ///
    /// # Errors
    /// If the connection has failed, or the client stalled in a long command while memory is short.
    pub(crate) async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        if let Some(chunk) = self.queued.pop() {
            buffer.extend_from_slice(&chunk);
            return Ok(chunk.len());
        }
        if !self.received.is_empty() {
            let received = std::mem::take(&mut self.received);
            buffer.extend_from_slice(&received);
            return Ok(received.len());
        }
        if self.queued.is_at_end {
            return Ok(0);
        }
        if !buffer.is_empty() {
            return Box::pin(self.read_rest_of_command(buffer)).await;
        }
        tokio::select! {
            biased;
            read = self.stream.read_buf(buffer) => read,
            () = self.stopped.as_mut() => Ok(0),
        }
    }

    /// Queues what the client sends, until the connection ends from either side. A client that sends
    /// more than can be queued is treated as gone. Cancel-safe.
    pub(crate) async fn closed(&mut self) {
        while !self.queued.is_at_end && self.queued.overflow.is_none() {
            if self.received.is_empty() {
                self.received.reserve(RECEIVED_WHILE_BLOCKED_BYTES);
                tokio::select! {
                    read = self.stream.read_buf(&mut self.received) => drop(read),
                    () = self.stopped.as_mut() => return,
                }
            }
            // A failed read queues nothing, which marks the end of the connection.
            self.queued.push(&self.received).await;
            self.received.clear();
        }
    }

    async fn read_rest_of_command(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let account = self.queued.memory.account();
        let _wait = account.wait_for_client();
        loop {
            tokio::select! {
                biased;
                read = self.stream.read_buf(buffer) => {
                    return read.inspect(|bytes| account.on_transferred(*bytes));
                }
                () = self.stopped.as_mut() => return Ok(0),
                () = poll_fn(|context| poll_check(&mut self.checks, context)) => check(account)?,
            }
        }
    }

    /// Sends everything. `memory` is set to the size of `bytes` if the client is slow to read them.
    ///
    /// # Errors
    /// If the connection has failed, or the client stops reading: for [`UNREAD_PATIENCE`], after
    /// the connection was told to close, or while memory is short.
    pub(crate) async fn write_all(&mut self, bytes: &[u8], memory: &Reservation) -> io::Result<()> {
        let sent = self.stream.try_write(bytes)?;
        match bytes.get(sent..) {
            None | Some([]) => Ok(()),
            Some(rest) => {
                memory.set(bytes.len());
                Box::pin(self.write_and_queue_input(rest)).await
            }
        }
    }

    async fn write_and_queue_input(&mut self, mut rest: &[u8]) -> io::Result<()> {
        let account = self.queued.memory.account().clone();
        let mut last_write = Instant::now();
        let mut stopped_at = None;
        loop {
            let may_queue = self.queued.memory.bytes() < QUEUED_EAGERLY_BYTES
                || last_write.elapsed() >= STALLED_AFTER;
            let event = {
                let mut next = pin!(poll_fn(|context| self.poll_event(context, rest, may_queue)));
                match poll!(&mut next) {
                    Poll::Ready(event) => event?,
                    Poll::Pending => {
                        let _wait = account.wait_for_client();
                        next.await?
                    }
                }
            };
            match event {
                SocketEvent::Flushed => return Ok(()),
                SocketEvent::Written(0) => return Err(io::ErrorKind::WriteZero.into()),
                SocketEvent::Written(bytes) => {
                    rest.advance(bytes);
                    account.on_transferred(bytes);
                    last_write = Instant::now();
                }
                SocketEvent::Received(bytes) => self.queued.push(&bytes).await,
                SocketEvent::Check => {
                    let _wait = account.wait_for_client();
                    check(&account)?;
                    let is_past_grace = self.stop.is_cancelled()
                        && stopped_at.get_or_insert_with(Instant::now).elapsed()
                            >= LAST_REPLIES_GRACE;
                    if is_past_grace || last_write.elapsed() > UNREAD_PATIENCE {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
            }
        }
    }

    /// Polls for the next event. Writing has priority, so input is queued only while the client is
    /// not reading.
    fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        rest: &[u8],
        may_queue: bool,
    ) -> Poll<io::Result<SocketEvent>> {
        let stream = Pin::new(&mut *self.stream);
        let written = if rest.is_empty() {
            stream.poll_flush(context).map_ok(|()| SocketEvent::Flushed)
        } else {
            stream.poll_write(context, rest).map_ok(SocketEvent::Written)
        };
        if written.is_ready() {
            return written;
        }
        if poll_check(&mut self.checks, context).is_ready() {
            return Poll::Ready(Ok(SocketEvent::Check));
        }
        if self.queued.is_at_end || !may_queue || !self.received.is_empty() {
            return Poll::Pending;
        }
        let mut bytes = [0; 16 << 10];
        let mut buffer = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut *self.stream).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(SocketEvent::Received(Bytes::copy_from_slice(buffer.filled()))))
    }
}

fn poll_check(checks: &mut Option<Interval>, context: &mut Context<'_>) -> Poll<()> {
    let checks = checks.get_or_insert_with(|| {
        let mut checks = interval(STALLED_AFTER / 2);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        checks
    });
    checks.poll_tick(context).map(drop)
}

fn check(account: &Account) -> io::Result<()> {
    if account.must_yield() {
        return Err(io::Error::other("the client stalled while other requests needed its memory"));
    }
    Ok(())
}

impl QueuedInput {
    /// Queues input. An empty slice marks the end of the connection.
    async fn push(&mut self, bytes: &[u8]) {
        self.is_at_end = bytes.is_empty();
        if self.is_at_end || self.overflow.is_some() {
            return;
        }
        self.memory.account().on_transferred(bytes.len());
        if let Some(last) = self.chunks.back_mut()
            && last.len() + bytes.len() <= READ_BYTES_MAX
        {
            last.extend_from_slice(bytes);
        } else if self.memory.bytes() + READ_BYTES_MAX > self.bytes_max {
            self.drop_all(ProtocolError::PipelineTooLong);
        } else if let Err(error) = self.memory.grow(READ_BYTES_MAX).await {
            self.drop_all(error.into());
        } else {
            let mut chunk = BytesMut::with_capacity(READ_BYTES_MAX);
            chunk.extend_from_slice(bytes);
            self.chunks.push_back(chunk);
        }
    }

    fn pop(&mut self) -> Option<BytesMut> {
        let chunk = self.chunks.pop_front()?;
        self.memory.set(self.chunks.len() * READ_BYTES_MAX);
        Some(chunk)
    }

    /// Discards the queued input. The socket continues to read and drop input, so that the client
    /// can finish sending, read the existing replies, and then read the error.
    fn drop_all(&mut self, error: ProtocolError) {
        self.chunks = VecDeque::new();
        self.memory.set(0);
        self.overflow = Some(error);
    }
}

#[cfg(test)]
mod tests {
    use breccia_resources::memory::MemoryPool;
    use tokio::io::{AsyncWriteExt, DuplexStream};

    use super::*;

    impl Stream for DuplexStream {
        fn try_write(&self, _: &[u8]) -> io::Result<usize> {
            Ok(0)
        }
    }

    /// Writes a long reply to a client that sends `input` before it reads anything.
    async fn after_reply(input: &[u8], queue_max: usize) -> Socket {
        let account = Account::new(&MemoryPool::new(16 << 20), 0);
        let (stream, mut client) = tokio::io::duplex(1_000);
        let mut socket = Socket::new(Box::new(stream), &account, CancellationToken::new());
        socket.queued.bytes_max = queue_max;
        let (reply, memory) = (vec![7; 10_000], account.reservation());
        let client = async move {
            client.write_all(input).await.expect("the node keeps reading");
            let mut received = vec![0; 10_000];
            client.read_exact(&mut received).await.expect("the whole reply");
            received
        };
        let (written, received) = tokio::join!(socket.write_all(&reply, &memory), client);
        written.expect("sent");
        assert_eq!(received, reply);
        socket
    }

    #[tokio::test]
    async fn input_that_arrives_during_a_write_is_read_later_in_order() {
        let input: Vec<u8> = (0..=250).cycle().take(300_000).collect();
        let mut socket = after_reply(&input, 1 << 20).await;
        let mut buffer = BytesMut::new();
        while socket.read(&mut buffer).await.expect("read") > 0 {}
        assert_eq!((socket.overflow(), &buffer[..]), (None, &input[..]));
        assert_eq!(socket.queued.memory.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_keeps_reading_is_held_back_instead() {
        let account = Account::new(&MemoryPool::new(64 << 20), 0);
        let (stream, client) = tokio::io::duplex(64 << 10);
        let mut socket = Socket::new(Box::new(stream), &account, CancellationToken::new());
        let (mut replies, mut commands) = tokio::io::split(client);
        tokio::spawn(async move { while commands.write_all(&[0; 4 << 10]).await.is_ok() {} });
        tokio::spawn(async move {
            while replies.read_exact(&mut [0; 4 << 10]).await.is_ok() {
                tokio::time::sleep(STALLED_AFTER / 10).await;
            }
        });
        socket.write_all(&vec![7; 1 << 20], &account.reservation()).await.expect("sent");
        assert_eq!((socket.overflow(), socket.queued.memory.bytes()), (None, QUEUED_EAGERLY_BYTES));
    }

    #[tokio::test]
    async fn input_beyond_the_limit_is_dropped_so_that_the_client_gets_to_read() {
        let socket = after_reply(&vec![0; 300_000], 128 << 10).await;
        assert_eq!(socket.overflow(), Some(ProtocolError::PipelineTooLong));
        assert_eq!(socket.queued.memory.bytes(), 0);
    }
}
