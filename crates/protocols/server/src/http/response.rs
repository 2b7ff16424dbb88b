//! Charges a response to its request's account until the client has read it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use breccia_resources::memory::{ClientWait, Reservation};
use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use tokio::time::{Sleep, sleep};

use super::admission::RequestMemory;

/// How often a body that has failed checks whether its chunks have been sent.
const FLUSH_CHECK: Duration = Duration::from_millis(50);

/// The body of a response, whose chunks keep their memory reserved.
pub(crate) struct ChargedBody {
    body: Body,
    memory: RequestMemory,
    /// Covers the data that the handler has read, until it has been encoded into the first chunk.
    reads: Option<Arc<Reservation>>,
    /// Absent while the response is waiting for the body rather than for the client.
    wait: Option<ClientWait>,
    /// Each chunk holds a clone.
    chunks: Arc<()>,
    /// hyper discards buffered chunks when a body fails, and the last of them explains the failure.
    /// So the failure waits here until they have been sent.
    failure: Option<(axum::Error, Pin<Box<Sleep>>)>,
}

/// Bytes of a response. hyper drops them when they have been written to the socket.
pub(crate) struct Chunk {
    bytes: Bytes,
    memory: Reservation,
    _wait: ClientWait,
    _of_body: Arc<()>,
}

impl ChargedBody {
    pub(crate) fn new(body: Body, memory: RequestMemory, reads: Arc<Reservation>) -> Self {
        let wait = Some(memory.account().wait_for_client());
        Self { body, memory, reads: Some(reads), wait, chunks: Arc::default(), failure: None }
    }

    fn charge(&mut self, bytes: Bytes) -> Chunk {
        let account = self.memory.account();
        let memory = account.reservation();
        // The bytes exist already. If they overfill the pool, new requests wait.
        memory.set(bytes.len());
        self.reads = None;
        Chunk {
            bytes,
            memory,
            _wait: account.wait_for_client(),
            _of_body: Arc::clone(&self.chunks),
        }
    }

    fn poll_failure(&mut self, context: &mut Context<'_>) -> Poll<Option<axum::Error>> {
        while let Some((_, check)) = &mut self.failure
            && Arc::strong_count(&self.chunks) > 1
        {
            ready!(check.as_mut().poll(context));
            *check = Box::pin(sleep(FLUSH_CHECK));
        }
        Poll::Ready(self.failure.take().map(|(error, _)| error))
    }
}

impl http_body::Body for ChargedBody {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        if let Some(error) = ready!(self.poll_failure(context)) {
            return Poll::Ready(Some(Err(error)));
        }
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Err(error))) = polled {
            self.failure = Some((error, Box::pin(sleep(FLUSH_CHECK))));
            return self.poll_failure(context).map(|error| error.map(Err));
        }
        if polled.is_pending() {
            self.wait = None;
            self.memory.release_request();
        } else if self.wait.is_none() {
            self.wait = Some(self.memory.account().wait_for_client());
        }
        polled.map_ok(|frame| frame.map_data(|bytes| self.charge(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.failure.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ChargedBody {
    fn drop(&mut self) {
        self.memory.connection().on_response_end();
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.memory.account().on_transferred(count);
    }
}
