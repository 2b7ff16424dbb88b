//! Response streams.
//!
//! The leader of the key runs the function once, on one snapshot, and buffers a few pages of its
//! responses. The node that received the request fetches the pages one by one, as its client reads
//! them. If the leader fails, the stream fails too, and the client must call again.
//!
//! ```text
//! request  version u8 = 1 | 1 | id, 16 bytes | call     start, and return the first page
//!                         | 2 | id, 16 bytes            the next page
//!                         | 3 | id, 16 bytes            close the stream
//! page     version u8 = 1 | replies: count, bytes ... | flag [answer], at the end of the stream
//! ```

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use breccia_node::Lead;
use breccia_shard::reduce::Stop;
use breccia_shard::{DroppedTables, Route};
use breccia_store::Reader as Rows;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{RequestError, ShardId, Slot, Timestamp};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use crate::calls::{CallError, Caller, Calls, reply_of};
use crate::isolation::{Compartment, waiting};
use crate::limits::{
    PIECE_CALLS_MAX, READ_TIME_MAX, STREAM_IDLE_MAX, STREAM_TIME_MAX, STREAMS_MAX,
};
use crate::reads::{caught, unknown};
use crate::registry::{Method, Place, Registry};
use crate::snapshot::Snapshot;
use crate::view::{Failure, Scope};
use crate::wire::{Answer, Call};

const VERSION: u8 = 1;
const BEGIN: u8 = 1;
const NEXT: u8 = 2;
const END: u8 = 3;
/// The number of pages that are buffered ahead of the reader.
const PAGES_AHEAD: usize = 2;
/// The size of responses, in bytes, at which a page is full.
const PAGE_BYTES: usize = 128 << 10;
/// While a new stream waits for a slot, one that has not been read for this long ends.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// How long a new stream waits for a slot before it is rejected.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The time after which a page is sent even if it is not full.
const PAGE_TIME: Duration = Duration::from_millis(50);

type Id = [u8; 16];

/// The response streams of a shard that this node leads.
pub(crate) struct Streams {
    lead: Lead,
    registry: Arc<Registry>,
    open: Arc<Mutex<BTreeMap<Id, Arc<OpenStream>>>>,
}

/// An open response stream.
struct OpenStream {
    compartment: Arc<Compartment>,
    pages: tokio::sync::Mutex<mpsc::Receiver<Page>>,
    taken: Mutex<Instant>,
    /// Signals to the function that the stream has been abandoned.
    is_given_up: Arc<AtomicBool>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.is_given_up.store(true, Ordering::Relaxed);
    }
}

/// A batch of responses. The last page also has the result of the stream.
#[derive(Debug, Default, Clone)]
struct Page {
    replies: Vec<Bytes>,
    end: Option<Bytes>,
}

/// A request to the leader concerning one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StreamRequest {
    Begin(Call),
    Next,
    End,
}

/// Limits the streams of a method on a node, each of which has a thread.
pub(crate) struct Slots {
    free: Arc<Semaphore>,
    /// For each new stream that is waiting, whether a stalled stream has been ended for it.
    waiting: Mutex<Vec<Weak<AtomicBool>>>,
}

pub(crate) fn slots() -> Arc<Slots> {
    Arc::new(Slots { free: Arc::new(Semaphore::new(STREAMS_MAX)), waiting: Mutex::default() })
}

impl Slots {
    async fn take(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(slot);
        }
        let is_served = Arc::new(AtomicBool::new(false));
        {
            let mut waiting = self.waiting.lock();
            waiting.retain(|waiter| waiter.strong_count() > 0);
            waiting.push(Arc::downgrade(&is_served));
        }
        timeout(SLOT_WAIT_MAX, Arc::clone(&self.free).acquire_owned()).await.ok()?.ok()
    }

    /// Replaces the slot of a stream whose thread has crashed.
    pub(crate) fn add_one(&self) {
        self.free.add_permits(1);
    }

    /// Whether a stalled stream must end. One ends for each stream that is waiting.
    fn claim_eviction(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.iter().filter_map(Weak::upgrade).any(|waiter| !waiter.swap(true, Ordering::Relaxed))
    }
}

impl Route for Streams {
    const NAME: &'static str = "service-replies";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        match decode(request).map_err(RequestError::internal)? {
            (id, StreamRequest::Begin(call)) => {
                self.begin(id, call).await?;
                self.next(id).await
            }
            (id, StreamRequest::Next) => self.next(id).await,
            (id, StreamRequest::End) => {
                self.open.lock().remove(&id);
                Ok(Page::default().encode())
            }
        }
    }

    /// Starting a stream is safe to retry, but a lost page cannot be fetched again.
    fn may_repeat(request: &[u8]) -> bool {
        request.get(1) == Some(&BEGIN)
    }
}

fn lost(shard: ShardId) -> RequestError {
    let reason = "the stream ended because the leader changed, or because it was not read for too \
                  long; call the method again";
    RequestError::ShardUnavailable { shard, reason: reason.to_owned() }
}

impl Streams {
    pub(crate) fn new(lead: Lead, registry: Arc<Registry>) -> Self {
        Self { lead, registry, open: Arc::default() }
    }

    /// The next page of a stream.
    async fn next(&self, id: Id) -> Result<Bytes, RequestError> {
        let open = self.open.lock().get(&id).cloned();
        let open = open.ok_or_else(|| lost(self.lead.shard()))?;
        let mut pages = open.pages.lock().await;
        let page = tokio::select! {
            biased;
            page = pages.recv() => page.ok_or_else(|| lost(self.lead.shard()))?,
            reason = open.compartment.disabled() => {
                Page { replies: Vec::new(), end: Some(Answer::Failed(reason).encode()) }
            }
        };
        *open.taken.lock() = Instant::now();
        if page.end.is_some() {
            self.open.lock().remove(&id);
        }
        Ok(page.encode())
    }

    /// Starts a stream, whose function runs on its own thread.
    async fn begin(&self, id: Id, call: Call) -> Result<(), RequestError> {
        let shard = self.lead.shard();
        self.registry.wait_until_open().await;
        let compartment = self.registry.isolation.compartment((&call.service, &call.method));
        let compartment =
            Arc::clone(compartment.ok_or_else(|| unknown(&call.service, &call.method))?);
        let slots = Arc::clone(&compartment.streams);
        let slot = slots.take().await.ok_or(RequestError::Busy { shard })?;
        let rows = self.lead.rows().map_err(|_| lost(shard))?;
        let now = self.lead.node()?.clock().now();
        let (to, pages) = mpsc::channel(PAGES_AHEAD);
        let (registry, lead) = (Arc::clone(&self.registry), self.lead.clone());
        let is_given_up = Arc::new(AtomicBool::new(false));
        let stop = Stop {
            deadline: Instant::now() + STREAM_TIME_MAX,
            is_given_up: Arc::clone(&is_given_up),
        };
        self.registry.isolation.spawn(move || {
            // The slot is held until the thread finishes.
            let _slot = slot;
            let snapshot = rows.snapshot();
            let answer = run(&registry, (snapshot.as_ref(), now, &stop), &call, &to);
            let answer = answer.unwrap_or_else(|failure| match failure {
                Failure::Store(error) => Answer::Failed(lead.on_read_error(&error).to_string()),
                Failure::Dropped(table) => Answer::Failed(format!("table {table} was dropped")),
                Failure::Misuse(reason) => Answer::Failed(reason),
                Failure::GivenUp => {
                    Answer::Failed(format!("the stream ran for more than {STREAM_TIME_MAX:?}"))
                }
            });
            // The caller may be gone.
            let _ = to.blocking_send(Page { replies: Vec::new(), end: Some(answer.encode()) });
        })?;
        let (pages, taken) = (tokio::sync::Mutex::new(pages), Mutex::new(Instant::now()));
        self.open
            .lock()
            .insert(id, Arc::new(OpenStream { compartment, pages, taken, is_given_up }));
        tokio::spawn(watch(Arc::downgrade(&self.open), id, slots));
        Ok(())
    }
}

/// Ends a stream that is no longer read.
async fn watch(all: Weak<Mutex<BTreeMap<Id, Arc<OpenStream>>>>, id: Id, slots: Arc<Slots>) {
    loop {
        tokio::time::sleep(STALLED_AFTER / 4).await;
        let Some(all) = all.upgrade() else { return };
        let mut all = all.lock();
        let Some(open) = all.get(&id) else { return };
        let is_being_read = Arc::strong_count(open) > 1;
        let idle = if is_being_read { Duration::ZERO } else { open.taken.lock().elapsed() };
        // A function that has returned has given up its slot already.
        let has_slot = open.pages.try_lock().is_ok_and(|pages| !pages.is_closed());
        if idle >= STREAM_IDLE_MAX || (idle >= STALLED_AFTER && has_slot && slots.claim_eviction())
        {
            all.remove(&id);
            return;
        }
    }
}

/// Runs the function and sends its responses. Returns the result of the stream.
fn run(
    registry: &Registry,
    (shard, now, stop): (&dyn Rows, Timestamp, &Stop),
    call: &Call,
    to: &mpsc::Sender<Page>,
) -> Result<Answer, Failure> {
    let known = registry.services.get(call.service.as_str());
    let placed = known.and_then(|known| known.place(&call.method, &call.request));
    let partition = match placed {
        Some(Ok(Place::Stream(partition))) => partition,
        Some(Err(status)) => return Ok(Answer::Refused(status)),
        _ => return Ok(Answer::Failed("the leader does not have this method".to_owned())),
    };
    let opened = registry.opened(&call.service);
    let Some(Method::Stream { run }) = opened.and_then(|opened| opened.method(&call.method)) else {
        return Ok(Answer::Failed("the leader does not have this method".to_owned()));
    };
    let scope = Scope::Partition(partition.as_bytes().to_vec());
    let dropped = DroppedTables::read(shard).map_err(Failure::Store)?;
    let view = Snapshot::new((shard, dropped), now, scope).until(stop);
    let (mut page, mut bytes, mut begun) = (Page::default(), 0, Instant::now());
    let mut take = |reply: Bytes| {
        bytes += reply.len();
        page.replies.push(reply);
        let is_full = page.replies.len() >= PIECE_CALLS_MAX || bytes >= PAGE_BYTES;
        if !is_full && begun.elapsed() < PAGE_TIME {
            return true;
        }
        (bytes, begun) = (0, Instant::now());
        waiting(|| to.blocking_send(std::mem::take(&mut page)).is_ok())
    };
    let running = || run(&view, call.request.clone(), &mut take).map(|()| Bytes::new());
    let observed = registry.observe((&call.service, &call.method), call.trace);
    let answer = registry.isolation.run_read(call, partition.as_bytes(), READ_TIME_MAX, || {
        observed.run(|| call.by.run(|| caught(running)))
    });
    if !page.replies.is_empty() {
        // The caller may be gone.
        let _ = to.blocking_send(page);
    }
    view.into_failure().map_or(Ok(answer), Err)
}

fn encode(id: Id, asked: &StreamRequest) -> Bytes {
    let mut out = vec![VERSION];
    let mut to = Writer::new(&mut out);
    to.put_u8(match asked {
        StreamRequest::Begin(_) => BEGIN,
        StreamRequest::Next => NEXT,
        StreamRequest::End => END,
    });
    to.put_array(&id);
    if let StreamRequest::Begin(call) = asked {
        call.put(&mut to);
    }
    out.into()
}

/// Reads what [`encode`] wrote.
fn decode(request: Bytes) -> Result<(Id, StreamRequest), DecodeError> {
    let mut from = Reader::versioned(request, VERSION)?;
    let (kind, id) = (from.take_u8()?, from.take_array()?);
    let asked = match kind {
        BEGIN => StreamRequest::Begin(Call::take(&mut from)?),
        NEXT => StreamRequest::Next,
        END => StreamRequest::End,
        tag => return Err(from.unknown("stream request", tag)),
    };
    from.finish()?;
    Ok((id, asked))
}

impl Page {
    fn encode(&self) -> Bytes {
        let bytes: usize = self.replies.iter().map(|reply| 8 + reply.len()).sum();
        let mut out = Vec::with_capacity(bytes + 16);
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        to.put_many(&self.replies, |to, reply| to.put_bytes(reply));
        to.put_option(self.end.as_ref(), |to, end| to.put_bytes(end));
        out.into()
    }

    fn decode(page: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(page, VERSION)?;
        let replies = from.take_many(1, Reader::take_bytes)?;
        let end = from.take_option(Reader::take_bytes)?;
        from.finish()?;
        Ok(Self { replies, end })
    }
}

/// Fetches the pages of a stream. Dropping it closes the stream.
struct Pages {
    calls: Calls,
    slot: Slot,
    id: Id,
    what: (String, String),
    within: Duration,
    is_over: bool,
}

impl Drop for Pages {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current();
        if let (false, Ok(runtime)) = (self.is_over, runtime) {
            let (calls, slot, asked) =
                (self.calls.clone(), self.slot, encode(self.id, &StreamRequest::End));
            let deadline = tokio::time::Instant::now() + self.within;
            runtime.spawn(async move {
                // If this request is lost, the stream times out.
                let _ = calls.node().route_until::<Streams>(slot, asked, deadline).await;
            });
        }
    }
}

impl Pages {
    async fn fetch(&self, asked: &StreamRequest) -> Result<Page, CallError> {
        let deadline = tokio::time::Instant::now() + self.within;
        let asked = encode(self.id, asked);
        let page = self.calls.node().route_until::<Streams>(self.slot, asked, deadline).await;
        let page = page.map_err(|error| match error {
            RequestError::OutcomeUnknown { shard, .. } => lost(shard),
            error => error,
        })?;
        Ok(Page::decode(page).map_err(RequestError::internal)?)
    }

    /// Returns the items that the client receives from a page, and whether the page is the last.
    fn open(&self, Page { replies, end }: Page) -> (Vec<Result<Bytes, CallError>>, bool) {
        let is_last = end.is_some();
        let what = (self.what.0.as_str(), self.what.1.as_str());
        let failure = end.and_then(|end| reply_of(end, what).err());
        (replies.into_iter().map(Ok).chain(failure.map(Err)).collect(), is_last)
    }
}

impl Calls {
    /// Calls a method that returns a stream of responses. All responses come from one snapshot,
    /// unless the method is a watch. A watch ends only with an error, or when it is dropped.
    ///
    /// # Errors
    /// [`CallError`] if the call fails before its first response. A later error is the last item of
    /// the stream.
    pub async fn call_stream(
        &self,
        (service, method): (&str, &str),
        request: Bytes,
        caller: Caller,
    ) -> Result<BoxStream<'static, Result<Bytes, CallError>>, CallError> {
        let what = (service.to_owned(), method.to_owned());
        let unknown = || CallError::unknown((service, method));
        let placed = self.callable((service, method))?.place(method, &request);
        let partition = match placed.ok_or_else(unknown)?.map_err(CallError::Refused)? {
            Place::Stream(partition) => partition,
            Place::Watch(partition) => {
                return self.watch((service, method), partition.slot(), request, caller).await;
            }
            _ => return Err(unknown()),
        };
        let call = Call {
            service: what.0.clone(),
            method: what.1.clone(),
            request,
            name: None,
            by: self.by.clone(),
            trace: self.trace,
        };
        let (slot, id, within) = (partition.slot(), rand::random(), caller.within());
        let mut pages = Pages { calls: self.clone(), slot, id, what, within, is_over: false };
        let first = pages.fetch(&StreamRequest::Begin(call)).await?;
        if let (true, Some(end)) = (first.replies.is_empty(), &first.end) {
            pages.is_over = true;
            reply_of(end.clone(), (service, method))?;
        }
        let replies = stream::unfold(Some((pages, Some(first))), |state| async {
            let (mut pages, page) = state?;
            let page = match page {
                Some(page) => Ok(page),
                None => pages.fetch(&StreamRequest::Next).await,
            };
            let (replies, is_last) = match page {
                Ok(page) => {
                    let (replies, is_last) = pages.open(page);
                    pages.is_over = is_last;
                    (replies, is_last)
                }
                Err(error) => (vec![Err(error)], true),
            };
            Some((stream::iter(replies), (!is_last).then_some((pages, None))))
        });
        Ok(replies.flatten().boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_pages_read_what_they_wrote() {
        let (service, method) = ("a.B".to_owned(), "C".to_owned());
        let call = Call {
            service,
            method,
            request: "q".into(),
            name: None,
            by: crate::CalledBy::Service,
            trace: None,
        };
        for asked in [StreamRequest::Begin(call), StreamRequest::Next, StreamRequest::End] {
            let encoded = encode([7; 16], &asked);
            assert_eq!(Streams::may_repeat(&encoded), matches!(asked, StreamRequest::Begin(_)));
            assert_eq!(decode(encoded), Ok(([7; 16], asked)));
        }
        for end in [None, Some(Bytes::from_static(b"end"))] {
            let page = Page { replies: vec!["a".into(), Bytes::new()], end };
            let read = Page::decode(page.encode()).expect("a page");
            assert_eq!((read.replies, read.end), (page.replies, page.end));
        }
    }
}
