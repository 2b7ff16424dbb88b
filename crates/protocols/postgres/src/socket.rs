//! A client's socket and its buffers. Every wait of a connection passes through here, so that
//! every wait can be interrupted.
//!
//! Like PostgreSQL, the node stops reading while a client does not read, which drivers expect.

use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_resources::memory::{Account, Reservation};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::backend::Stream;
use crate::interrupts::Interrupts;
use crate::limits::{ALLOWANCE_BYTES, CLOSE_TIMEOUT, LOOKAHEAD_TIMEOUT, UNREAD_TIMEOUT};
use crate::memory;
use crate::metrics::Metrics;
use crate::request::{Frame, Phase};
use crate::response::Responses;

/// The size of each buffer of an idle connection.
const BUFFER_BYTES: usize = 4 << 10;
/// The size of the input buffer during `copy … from stdin`.
const COPY_BUFFER_BYTES: usize = 128 << 10;
/// Responses are sent once this many bytes have accumulated.
const FLUSH_BYTES: usize = 32 << 10;
/// How long input is discarded after a fatal error. Closing a socket with unread input resets the
/// connection, and the client might never see the error.
const LINGER: Duration = Duration::from_millis(100);

pub(crate) struct Socket {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) responses: Responses,
    pub(crate) interrupts: Interrupts,
    /// The number of reads so far.
    pub(crate) reads: u64,
    input: BytesMut,
    /// Empty while the input buffer has its usual size.
    input_memory: Reservation,
    output_memory: Reservation,
    metrics: Metrics,
}

impl Socket {
    pub(crate) fn new(
        stream: Box<dyn Stream>,
        account: &Account,
        metrics: Metrics,
        interrupts: Interrupts,
    ) -> Self {
        Self {
            stream,
            responses: Responses::default(),
            interrupts,
            reads: 0,
            input: BytesMut::with_capacity(BUFFER_BYTES),
            input_memory: account.reservation(),
            output_memory: account.reservation(),
            metrics,
        }
    }

    pub(crate) fn account(&self) -> &Account {
        self.input_memory.account()
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Returns the next message, or `None` if the client has disconnected. Pending responses are
    /// sent before any wait.
    pub(crate) async fn receive(&mut self, phase: Phase) -> Result<Option<Frame>> {
        loop {
            if let Some(frame) = Frame::split(&mut self.input, phase)? {
                self.interrupts.check()?;
                return Ok(Some(frame));
            }
            self.flush().await?;
            self.resize_input(if phase == Phase::Copy { COPY_BUFFER_BYTES } else { BUFFER_BYTES })
                .await?;
            if !self.read().await? {
                return Ok(None);
            }
            // A cancellation that came too late for its statement must not hit the next one.
            if phase != Phase::Copy {
                self.interrupts.cancels.take();
            }
        }
    }

    /// Whether a Sync has arrived, and is the next message apart from a Flush.
    pub(crate) fn is_sync_next(&self) -> bool {
        self.input.starts_with(b"S") || self.input.starts_with(b"H\0\0\0\x04S")
    }

    /// Waits a limited time for more input. A client must send some before it expects a response.
    pub(crate) async fn look_ahead(&mut self) -> Result<()> {
        self.resize_input(BUFFER_BYTES).await?;
        timeout(LOOKAHEAD_TIMEOUT, self.read()).await.unwrap_or(Ok(true)).map(drop)
    }

    /// The buffer grows with the bytes that have arrived, not with the length that they announce.
    async fn resize_input(&mut self, usual_bytes: usize) -> Result<()> {
        let length = self.input.len();
        let is_oversized = length < usual_bytes / 2
            && self.input_memory.bytes() > 2 * (usual_bytes - BUFFER_BYTES);
        if !is_oversized && self.input.try_reclaim(usual_bytes / 2) {
            return Ok(());
        }
        let capacity = usual_bytes.max(2 * length);
        // A message is in memory twice while it is decoded.
        let bytes = 2 * (capacity - BUFFER_BYTES);
        let mut resized = pin!(self.input_memory.resize(bytes));
        poll_fn(|context| {
            loop {
                if let Poll::Ready(result) = resized.as_mut().poll(context) {
                    return Poll::Ready(result.map_err(memory::exhausted));
                }
                ready!(self.interrupts.poll(context, false))?;
            }
        })
        .await?;
        let previous = std::mem::replace(&mut self.input, BytesMut::with_capacity(capacity));
        self.input.extend_from_slice(&previous);
        Ok(())
    }

    async fn read(&mut self) -> Result<bool> {
        let holds_memory = self.account().bytes() > ALLOWANCE_BYTES;
        let _wait = holds_memory.then(|| self.account().wait_for_client());
        poll_fn(|context| {
            loop {
                if let Poll::Ready(is_open) = self.poll_read(context) {
                    return Poll::Ready(Ok(is_open));
                }
                ready!(self.interrupts.poll(context, holds_memory))?;
                self.check_stall()?;
            }
        })
        .await
    }

    /// Appends input, and returns whether the connection is still open.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let bytes = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context)).unwrap_or(0);
        self.reads += 1;
        self.metrics.on_received(bytes);
        self.account().on_transferred(bytes);
        Poll::Ready(bytes > 0)
    }

    fn check_stall(&self) -> Result<()> {
        if self.account().must_yield() {
            return Err(failure("the client stalled while other requests needed its memory"));
        }
        Ok(())
    }

    /// Waits for work, unless the statement is interrupted or the client disconnects.
    pub(crate) async fn wait<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = pin!(work);
        let mut has_ticked = false;
        poll_fn(|context| {
            loop {
                if let Poll::Ready(result) = work.as_mut().poll(context) {
                    return Poll::Ready(result);
                }
                ready!(self.interrupts.poll(context, true))?;
                // The first tick can come at once, and short statements do not pay for a read.
                if std::mem::replace(&mut has_ticked, true)
                    && self.input.try_reclaim(1)
                    && self.poll_read(context) == Poll::Ready(false)
                {
                    return Poll::Ready(Err(failure("the client has disconnected")));
                }
            }
        })
        .await
    }

    /// Reserves memory, waiting for it if necessary.
    pub(crate) async fn reserve(&mut self, bytes: usize) -> Result<Reservation> {
        let reservation = self.account().reservation();
        self.wait(memory::grow(&reservation, bytes)).await?;
        Ok(reservation)
    }

    /// Reserves memory for a statement or a portal. Small unnamed ones, which cannot accumulate,
    /// are always granted, so that a connection at its limit can still roll back or deallocate.
    pub(crate) async fn reserve_for(&mut self, name: &str, bytes: usize) -> Result<Reservation> {
        if !name.is_empty() || bytes > BUFFER_BYTES {
            return self.reserve(bytes).await;
        }
        let reservation = self.account().reservation();
        reservation.set(bytes);
        Ok(reservation)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.responses.bytes.len() >= FLUSH_BYTES
    }

    /// Sends the pending responses. After an interruption, the next call sends the rest.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        let length = self.responses.bytes.len();
        if length == 0 {
            return Ok(());
        }
        let mut wait = None;
        let mut blocked_since = None;
        poll_fn(|context| {
            loop {
                let unsent = self.responses.bytes.len();
                if let Poll::Ready(result) = self.poll_write(context) {
                    return Poll::Ready(result.map_err(failure));
                }
                if self.responses.bytes.len() < unsent {
                    blocked_since = None;
                }
                self.output_memory.set(length.max(self.output_memory.bytes()));
                wait.get_or_insert_with(|| self.account().wait_for_client());
                ready!(self.interrupts.poll(context, true))?;
                self.check_stall()?;
                if blocked_since.get_or_insert_with(Instant::now).elapsed() > UNREAD_TIMEOUT {
                    return Poll::Ready(Err(failure("the client does not read its responses")));
                }
            }
        })
        .await?;
        self.output_memory.set(0);
        // Reclaiming succeeds only if the allocation is that large.
        if self.responses.bytes.try_reclaim(2 * BUFFER_BYTES) {
            self.responses = Responses::default();
        }
        Ok(())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.responses.bytes.is_empty() {
            let bytes =
                ready!(Pin::new(&mut self.stream).poll_write(context, &self.responses.bytes))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.responses.bytes.advance(bytes);
            self.metrics.on_sent(bytes);
            self.account().on_transferred(bytes);
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Tries to send the pending responses and a fatal error, and closes the connection.
    pub(crate) async fn close(&mut self, error: Option<Error>) {
        self.input = BytesMut::new();
        self.input_memory.set(0);
        let closing = async {
            if let Some(error) = &error {
                self.metrics.on_error();
                self.responses.error("FATAL", error).map_err(io::Error::other)?;
            }
            poll_fn(|context| self.poll_write(context)).await?;
            self.stream.shutdown().await?;
            if error.is_some() {
                timeout(LINGER, tokio::io::copy(&mut self.stream, &mut tokio::io::sink()))
                    .await??;
            }
            io::Result::Ok(())
        };
        let _best_effort = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

pub(crate) fn failure(cause: impl Display) -> Error {
    Error::new(SqlState::CONNECTION_FAILURE, cause.to_string())
}
