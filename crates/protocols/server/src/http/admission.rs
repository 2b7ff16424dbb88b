//! Admits requests and their bodies as far as the node's memory allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Extensions, Version};
use axum::response::{IntoResponse, Response};
use breccia_node::Identity;
use breccia_resources::memory::{Account, MemoryExhausted, REQUEST_COPIES, Reservation};
use futures::StreamExt;
use futures::stream::try_unfold;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::app::App;
use super::connection::Activity;
use super::grpc;
use super::limits::{SCANS_OPEN_MAX, STREAM_WINDOW_BYTES, WAITING_BYTES_MAX};
use super::rest::Problem;

/// Memory that a request in flight takes apart from its body and its response, in bytes.
const REQUEST_BYTES: usize = 8 << 10;
/// Bytes of an unread HTTP/1.1 body that hyper may buffer.
const HTTP1_UNREAD_BYTES: u32 = 256 << 10;
/// Bytes that a request without a body holds while it waits.
const BODILESS_BYTES: u32 = 16 << 10;
/// How many reductions whose state can be large run at a time.
const LARGE_REDUCTIONS_MAX: usize = 8;
/// Monitoring must work when the node is overloaded, so these paths never wait.
const ALWAYS_ADMITTED: [&str; 3] = ["/health/", "/grpc.health.v1.Health/", "/metrics"];

/// The node cannot take a request now. The client should retry later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub(crate) enum Overload {
    #[error(transparent)]
    Memory(#[from] MemoryExhausted),
    #[error("{SCANS_OPEN_MAX} reductions are already running; retry later")]
    Reductions,
}

/// The limits that all requests of a server share, in addition to the node's memory pool.
#[derive(Debug)]
pub(crate) struct Admission {
    /// A permit for each byte that requests may hold while they wait for memory.
    waiting_bytes: Semaphore,
    reductions: Arc<Semaphore>,
    /// Reductions whose state can be large take turns.
    pub(super) large_reductions: Semaphore,
}

/// Permission to run a reduction, until it is dropped.
#[derive(Debug)]
pub(crate) struct ReductionPermit(
    #[expect(dead_code, reason = "held, not read")] OwnedSemaphorePermit,
);

/// The memory of one request. Clones belong to the same request.
#[derive(Debug, Clone)]
pub(crate) struct RequestMemory(Arc<RequestState>);

#[derive(Debug)]
struct RequestState {
    request: Reservation,
    body: Reservation,
    /// Whether the body was cut off because no memory became available.
    is_rejected: AtomicBool,
    connection: Arc<Activity>,
}

/// The bytes of a request's body that are in memory. A handler that reads its body as a stream
/// releases them as it goes.
#[derive(Debug, Clone)]
pub(crate) struct HeldBody(Option<RequestMemory>);

impl Default for Admission {
    fn default() -> Self {
        Self {
            waiting_bytes: Semaphore::new(WAITING_BYTES_MAX),
            reductions: Arc::new(Semaphore::new(SCANS_OPEN_MAX)),
            large_reductions: Semaphore::new(LARGE_REDUCTIONS_MAX),
        }
    }
}

impl Admission {
    /// Admits one more reduction.
    pub(crate) fn start_reduction(&self) -> Result<ReductionPermit, Overload> {
        let permit = Arc::clone(&self.reductions).try_acquire_owned();
        permit.map(ReductionPermit).map_err(|_| Overload::Reductions)
    }

    /// Reserves memory for a call of `bytes` that arrived on a stream of calls.
    pub(crate) async fn admit_call(
        &self,
        account: &Account,
        bytes: usize,
    ) -> Result<Reservation, Overload> {
        let reservation = account.reservation();
        let held = u32::try_from(bytes).unwrap_or(u32::MAX).saturating_add(BODILESS_BYTES);
        self.grow(&reservation, REQUEST_BYTES + bytes * REQUEST_COPIES, held).await?;
        Ok(reservation)
    }

    /// Grows a reservation. A request that waits for memory holds up to `unread_bytes` of input
    /// outside the pool, so only a limited number may wait.
    async fn grow(
        &self,
        reservation: &Reservation,
        bytes: usize,
        unread_bytes: u32,
    ) -> Result<(), MemoryExhausted> {
        if reservation.try_grow(bytes) {
            return Ok(());
        }
        let _waiting =
            self.waiting_bytes.try_acquire_many(unread_bytes).or(Err(MemoryExhausted))?;
        reservation.grow(bytes).await
    }
}

impl RequestMemory {
    pub(crate) fn new(account: &Account, connection: Arc<Activity>) -> Self {
        let (request, body) = (account.reservation(), account.reservation());
        Self(Arc::new(RequestState { request, body, is_rejected: false.into(), connection }))
    }

    /// The account of the request with these extensions, or a new one if it has none.
    pub(crate) fn account_of(extensions: &Extensions, app: &App) -> Account {
        match extensions.get::<Self>() {
            Some(memory) => memory.account().clone(),
            None => Account::new(app.node.request_memory(), 0),
        }
    }

    pub(crate) fn account(&self) -> &Account {
        self.0.request.account()
    }

    /// Releases the fixed charge of the request, and that of a short body. A stream can stay idle
    /// for hours, and cannot be evicted then.
    pub(crate) fn release_request(&self) {
        self.0.request.set(0);
        if self.0.body.bytes() <= REQUEST_BYTES {
            self.0.body.set(0);
        }
    }

    pub(crate) fn connection(&self) -> &Activity {
        &self.0.connection
    }
}

impl HeldBody {
    /// Returns the body of the request with these extensions.
    pub(crate) fn of(extensions: &Extensions) -> Self {
        Self(extensions.get().cloned())
    }

    /// How many bytes of the body have been read and not released.
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |memory| memory.0.body.bytes() / REQUEST_COPIES)
    }

    /// Declares that the handler has finished with all bytes that it has read.
    pub(crate) fn release(&self) {
        self.retain(0);
    }

    /// Declares that the handler has finished with all but the last `bytes` that it has read.
    pub(crate) fn retain(&self, bytes: usize) {
        if let Some(memory) = &self.0 {
            memory.0.body.set(bytes * REQUEST_COPIES);
        }
    }

    /// Why the body was cut off, if that happened for lack of memory.
    pub(crate) fn overload(&self) -> Option<Overload> {
        let is_rejected = self.0.as_ref()?.0.is_rejected.load(Ordering::Relaxed);
        is_rejected.then_some(MemoryExhausted.into())
    }
}

/// Reserves memory for a request, and for its body as that arrives. Responds with `busy` if none
/// becomes available.
pub(crate) async fn admit<F: Future<Output = Response>>(
    app: &App,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let Some(memory) = request.extensions().get::<RequestMemory>().cloned() else {
        return next(request).await;
    };
    if request.extensions().get::<Identity>().is_some() {
        memory.connection().on_signed_in();
    }
    let is_grpc = grpc::is_grpc(request.headers());
    let busy = |overload: Overload| {
        if is_grpc {
            grpc::busy(overload).into_http()
        } else {
            Problem::from(overload).into_response()
        }
    };
    let has_body = !request.body().is_end_stream();
    let unread_bytes = match request.version() {
        _ if !has_body => BODILESS_BYTES,
        Version::HTTP_2 => STREAM_WINDOW_BYTES,
        _ => HTTP1_UNREAD_BYTES,
    };
    let path = request.uri().path();
    if !ALWAYS_ADMITTED.iter().any(|always| path.starts_with(always))
        && let Err(error) = app.admission.grow(&memory.0.request, REQUEST_BYTES, unread_bytes).await
    {
        return busy(error.into());
    }
    if !has_body {
        return next(request).await;
    }
    let admission = Arc::clone(&app.admission);
    let request = request.map(|body| charge(body, memory.clone(), admission, unread_bytes));
    let response = next(request).await;
    HeldBody(Some(memory)).overload().map_or(response, busy)
}

fn charge(body: Body, memory: RequestMemory, admission: Arc<Admission>, unread_bytes: u32) -> Body {
    let state = (body.into_data_stream(), memory, admission);
    Body::from_stream(try_unfold(state, move |(mut pieces, memory, admission)| async move {
        let wait = memory.account().wait_for_client();
        let Some(piece) = pieces.next().await.transpose()? else { return Ok(None) };
        drop(wait);
        memory.account().on_transferred(piece.len());
        let bytes = piece.len() * REQUEST_COPIES;
        if let Err(error) = admission.grow(&memory.0.body, bytes, unread_bytes).await {
            memory.0.is_rejected.store(true, Ordering::Relaxed);
            return Err(axum::Error::new(error));
        }
        Ok(Some((piece, (pieces, memory, admission))))
    }))
}

#[cfg(test)]
mod tests {
    use breccia_resources::memory::MemoryPool;
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_is_rejected_at_once_when_too_many_are_waiting() {
        let (admission, pool) = (Admission::default(), MemoryPool::new(1 << 20));
        let reservations: Vec<_> = (0..3).map(|_| Account::new(&pool, 0).reservation()).collect();
        let all = u32::try_from(WAITING_BYTES_MAX).expect("less than 4 GiB");
        let grow = |number: usize| Box::pin(admission.grow(&reservations[number], 8 << 20, all));
        assert_eq!(grow(0).now_or_never(), Some(Ok(())));
        let mut waiting = grow(1);
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert_eq!(grow(2).now_or_never(), Some(Err(MemoryExhausted)));
        reservations[0].set(0);
        assert_eq!(waiting.await, Ok(()));
    }

    #[test]
    fn one_reduction_too_many_is_rejected_until_another_ends() {
        let admission = Admission::default();
        let mut open: Vec<_> =
            (0..SCANS_OPEN_MAX).map(|_| admission.start_reduction().expect("admitted")).collect();
        assert!(admission.start_reduction().is_err());
        open.pop();
        assert!(admission.start_reduction().is_ok());
    }
}
