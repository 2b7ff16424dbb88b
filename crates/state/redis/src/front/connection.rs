//! One connection, which reads, executes and replies until the client or the server closes it.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use breccia_resources::memory::{Account, REQUEST_COPIES, Reservation, charge_reads_to};
use breccia_types::limits::{RESP_PIPELINE_COMMANDS_MAX, STRANGER_SILENCE_MAX};
use bytes::BytesMut;
use futures::poll;
use tokio::time::{Instant, timeout};

use super::pipeline::Pipeline;
use super::read_size::{READ_BYTES_MIN, ReadSize};
use super::socket::{Socket, Stream};
use crate::connection::clients::Registration;
use crate::front::Front;
use crate::limits::{QUERY_BYTES_MAX, READ_BYTES_MAX};
use crate::parser::{CommandBatch, Parser, ProtocolError};

/// Bytes that a connection may use without taking them from the node's pool. Small commands stay
/// below this, so they never wait for memory.
const ALLOWANCE_BYTES: usize = 32 << 10;
/// Memory that a command in flight takes apart from its arguments, in bytes.
const COMMAND_BYTES: usize = 256;
/// Memory that an argument takes apart from its content, in bytes.
const ARGUMENT_BYTES: usize = 48;
/// After this much silence a connection frees the buffers that a pipeline has left.
const BUFFERS_KEPT_FOR: Duration = Duration::from_millis(250);

/// The state of one client connection.
pub(crate) struct Connection {
    front: Front,
    /// Keeps the client in the list of clients until the connection is dropped.
    registration: Registration,
    socket: Socket,
    buffer: BytesMut,
    read_size: ReadSize,
    parser: Parser,
    batch: CommandBatch,
    pipeline: Pipeline,
    /// Covers the buffer and the commands in flight.
    input_memory: Reservation,
    /// Covers rows that have been read, and replies.
    reply_memory: Arc<Reservation>,
    /// Whether the buffers may have grown beyond the allowance.
    has_grown: bool,
    /// When the connection is closed unless its client has signed in.
    sign_in_deadline: Option<Instant>,
}

impl Connection {
    pub(crate) fn new(front: Front, stream: Box<dyn Stream>, registration: Registration) -> Self {
        let client = &registration.client;
        let account = Account::new(&front.shared.memory, ALLOWANCE_BYTES);
        let reply_memory = Arc::new(account.reservation());
        Self {
            socket: Socket::new(stream, &account, client.stop.clone()),
            buffer: BytesMut::new(),
            read_size: ReadSize::default(),
            parser: Parser::default(),
            batch: CommandBatch::default(),
            pipeline: Pipeline::new(front.clone(), client.clone(), Arc::clone(&reply_memory)),
            input_memory: account.reservation(),
            reply_memory,
            has_grown: false,
            sign_in_deadline: None,
            registration,
            front,
        }
    }

    /// Serves the client until either side closes the connection.
    pub(crate) async fn run(mut self) {
        let client = self.registration.client.id;
        self.front.metrics().on_connect();
        match charge_reads_to(Arc::clone(&self.reply_memory), self.serve()).await {
            Ok(()) => tracing::debug!(client, "connection closed"),
            Err(error) => tracing::debug!(client, %error, "connection failed"),
        }
        self.front.metrics().on_disconnect();
    }

    async fn serve(&mut self) -> io::Result<()> {
        loop {
            if let Err(error) = self.make_room().await {
                return self.end_with(error).await;
            }
            let received = self.receive().await?;
            if received == 0 {
                return Ok(());
            }
            let received = self.receive_more(received).await;
            self.front.metrics().on_received(received);
            let parsed = self.execute().await?;
            if self.pipeline.ends() {
                return Ok(());
            }
            if let Err(error) = parsed.and_then(|()| self.check_size()) {
                return self.end_with(error).await;
            }
        }
    }

    async fn end_with(&mut self, error: ProtocolError) -> io::Result<()> {
        self.buffer = BytesMut::new();
        self.input_memory.set(0);
        self.pipeline.refuse(error, &mut self.socket).await
    }

    /// Appends what the client sent. Returns 0 at the end of the connection.
    async fn receive(&mut self) -> io::Result<usize> {
        let is_stranger = self.pipeline.is_stranger();
        self.socket.limit_queue(is_stranger);
        if is_stranger {
            let now = Instant::now();
            let deadline = *self.sign_in_deadline.get_or_insert(now + STRANGER_SILENCE_MAX);
            if deadline <= now {
                return Ok(0);
            }
            return timeout(deadline - now, self.socket.read(&mut self.buffer))
                .await
                .unwrap_or(Ok(0));
        }
        self.sign_in_deadline = None;
        if self.pipeline.is_subscribed() {
            return Box::pin(self.pipeline.relay_messages(&mut self.socket, &mut self.buffer))
                .await;
        }
        while self.pipeline.accepts_pushes() {
            let client = Arc::clone(&self.registration.client);
            tokio::select! {
                biased;
                () = client.invalidations.filled() => {}
                received = self.read() => return received,
            }
            Box::pin(self.pipeline.relay_invalidations(&mut self.socket)).await?;
        }
        self.read().await
    }

    /// After a large read, adds the input that has already arrived, and adapts the size of the next
    /// read. Returns the total. TLS and queued input would otherwise yield only a few kilobytes.
    async fn receive_more(&mut self, mut received: usize) -> usize {
        if received < READ_BYTES_MIN / 2
            || self.pipeline.is_stranger()
            || self.pipeline.is_subscribed()
        {
            self.read_size = ReadSize::default();
            return received;
        }
        let capacity = self.buffer.capacity();
        // The next read reports an error or the end of the connection again.
        while self.buffer.len() < capacity
            && let Poll::Ready(Ok(more @ 1..)) = poll!(pin!(self.socket.read(&mut self.buffer)))
        {
            received += more;
        }
        let is_full = self.buffer.len() >= capacity;
        self.read_size.adapt(received, is_full, &self.input_memory.account().pool().usage());
        self.has_grown |= self.read_size.bytes() > READ_BYTES_MIN;
        received
    }

    /// Reads from the socket, and frees large buffers if the client stays silent. Cancel-safe.
    async fn read(&mut self) -> io::Result<usize> {
        if self.has_grown && self.buffer.is_empty() {
            match timeout(BUFFERS_KEPT_FOR, self.socket.read(&mut self.buffer)).await {
                Ok(received) => return received,
                Err(_) => self.free_buffers(),
            }
        }
        self.socket.read(&mut self.buffer).await
    }

    fn free_buffers(&mut self) {
        self.buffer = BytesMut::with_capacity(READ_BYTES_MIN);
        (self.parser, self.batch, self.read_size) = Default::default();
        self.pipeline.free_buffers();
        self.input_memory.set(READ_BYTES_MIN);
        self.has_grown = false;
    }

    /// Executes every complete command in the buffer.
    async fn execute(&mut self) -> io::Result<Result<(), ProtocolError>> {
        let received = self.buffer.len();
        loop {
            let parsed = self.parser.parse(&mut self.buffer, RESP_PIPELINE_COMMANDS_MAX);
            if !self.parser.has_commands() {
                if received > 2 * READ_BYTES_MAX && self.buffer.len() < received {
                    // What remains would keep the allocation of a long command alive.
                    self.buffer = BytesMut::from(self.buffer.as_ref());
                }
                return Ok(parsed);
            }
            let spent = std::mem::take(&mut self.batch);
            self.batch = self.parser.take(&mut self.buffer, spent);
            let needed = self.buffer.capacity()
                + self.batch.bytes() * REQUEST_COPIES
                + self.batch.command_count() * COMMAND_BYTES
                + self.batch.argument_count() * ARGUMENT_BYTES;
            if let Err(error) = self.input_memory.resize(needed).await {
                self.batch.release();
                return Ok(Err(error.into()));
            }
            self.pipeline.run(&self.batch, &mut self.socket).await?;
            self.has_grown |= needed > ALLOWANCE_BYTES || self.pipeline.has_large_buffers();
            self.batch.release();
            if let Some(error) = self.socket.overflow() {
                tracing::warn!(client = %self.registration.client.address, %error, "closing a connection");
                return Ok(Err(error));
            }
            if self.pipeline.ends()
                || parsed.is_err()
                || self.registration.client.stop.is_cancelled()
            {
                return Ok(parsed);
            }
        }
    }

    /// Grows the buffer for the next read. The announced length of an argument is not trusted until
    /// about half of it has arrived.
    async fn make_room(&mut self) -> Result<(), ProtocolError> {
        let read_bytes = self.read_size.bytes();
        if self.buffer.is_empty() && self.buffer.capacity() > READ_BYTES_MAX.max(2 * read_bytes) {
            self.buffer = BytesMut::new();
        }
        let room = self.buffer.capacity() - self.buffer.len();
        let more = if room <= read_bytes / 2 {
            let trusted = self.buffer.len().max(READ_BYTES_MAX);
            self.parser.wanted(&self.buffer).min(trusted).max(read_bytes)
        } else {
            0
        };
        let capacity = self.buffer.capacity().max(self.buffer.len() + more);
        let arguments = self.parser.argument_count() * ARGUMENT_BYTES;
        self.input_memory.resize(capacity + arguments).await?;
        self.buffer.reserve(more);
        Ok(())
    }

    fn check_size(&self) -> Result<(), ProtocolError> {
        let bytes = self.buffer.len();
        // A client that has not signed in gets no more than one read's worth.
        if bytes > QUERY_BYTES_MAX || (bytes > READ_BYTES_MAX && self.pipeline.is_stranger()) {
            return Err(ProtocolError::TooManyBytes);
        }
        Ok(())
    }
}
