//! The memory that all queries on a node share.
//!
//! Every query, and every stage while it runs on a shard, has an [`Account`]. Whatever it keeps in
//! memory is covered by a [`Charge`] to that account. When the memory is used up, results that
//! are not being read are canceled; if that is not enough, the request waits.

mod ledger;
mod pool;
pub(crate) mod scratch;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use breccia_functions::Modules;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::limits::{Limits, MEMORY_WAIT_MAX, PAGE_BYTES, PAGE_BYTES_MIN};
use crate::per_node::PerNode;
use ledger::Ledger;
pub(crate) use ledger::{Refusal, Role};
pub(crate) use pool::Pool;

/// How often a waiting request tries again. Results become eligible for cancellation through the
/// passage of time alone, so there is no event to wait for.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The memory for queries of one node.
#[derive(Debug)]
pub(crate) struct Memory(Mutex<Ledger>);

static NODES: PerNode<Memory> = PerNode::new();

impl Memory {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Ledger::new(capacity))))
    }

    /// The memory of the node that has these modules.
    pub(crate) fn of(modules: &Arc<Modules>) -> Arc<Self> {
        NODES.get(modules, || Self::new(Limits::default().shared_bytes()))
    }

    pub(crate) fn set_capacity(&self, capacity: usize) {
        self.0.lock().capacity = capacity;
    }

    /// Opens an account whose requests wait for memory for at most `timeout` each.
    pub(crate) fn account(self: &Arc<Self>, role: Role, timeout: Duration) -> Arc<Account> {
        let cancelled = CancellationToken::new();
        let id = self.0.lock().open(role, cancelled.clone());
        let (memory, timeout) = (Arc::clone(self), timeout.min(MEMORY_WAIT_MAX));
        Arc::new(Account {
            id,
            memory,
            timeout,
            cancelled,
            is_given_up: OnceLock::new(),
            refusal: Mutex::default(),
        })
    }
}

/// The memory of one query or stage.
#[derive(Debug)]
pub(crate) struct Account {
    id: u64,
    memory: Arc<Memory>,
    timeout: Duration,
    /// Set when the query must stop: its memory is needed, or its client is gone.
    pub(crate) cancelled: CancellationToken,
    /// For a stage, the flag that its caller sets when it stops waiting.
    is_given_up: OnceLock<Arc<AtomicBool>>,
    /// DataFusion replaces or ignores some errors, so the cause is kept here.
    refusal: Mutex<Option<Refusal>>,
}

impl Account {
    /// A charge of zero bytes.
    pub(crate) fn empty(self: &Arc<Self>) -> Charge {
        Charge { account: Arc::clone(self), bytes: 0 }
    }

    /// Reserves memory. Blocks the thread while it waits.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Result<Charge> {
        let mut charge = self.empty();
        charge.resize(bytes)?;
        Ok(charge)
    }

    /// Reserves memory without blocking the thread.
    pub(crate) async fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Charge> {
        let mut since = Instant::now();
        loop {
            match self.try_take(bytes) {
                Ok(()) => return Ok(Charge { account: Arc::clone(self), bytes }),
                // A query that reads ahead for a slow client loses nothing by waiting.
                Err(Refusal::Busy) if self.ledger().is_unread(self.id) => since = Instant::now(),
                Err(Refusal::Busy) if since.elapsed() < self.timeout => {}
                Err(refusal) => return Err(self.refuse(refusal)),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// How large the next page should be. Pages shrink as memory fills up, so that hundreds of
    /// results can be open at once.
    pub(crate) fn page_bytes(&self) -> usize {
        let ledger = self.ledger();
        ((ledger.capacity / 2).saturating_sub(ledger.used()) / 32).clamp(PAGE_BYTES_MIN, PAGE_BYTES)
    }

    /// Records whether the query is waiting for its client to read.
    pub(crate) fn set_unread(&self, is_unread: bool) {
        self.ledger().set_unread(self.id, is_unread, Instant::now());
    }

    /// Makes a stage count as canceled once its caller sets this flag.
    pub(crate) fn cancel_on(&self, is_given_up: &Arc<AtomicBool>) {
        self.is_given_up.get_or_init(|| Arc::clone(is_given_up));
    }

    /// Whether the query or stage must stop.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
            || self.is_given_up.get().is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    /// Why memory was last refused, if it was.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        *self.refusal.lock()
    }

    /// Whether this error was caused by other queries, so that a retry can succeed.
    pub(crate) fn is_busy(&self, error: &DataFusionError) -> bool {
        matches!(error.find_root(), DataFusionError::ResourcesExhausted(_))
            && self.refusal() == Some(Refusal::Busy)
    }

    fn take(&self, bytes: usize) -> Result<()> {
        let taken = match self.try_take(bytes) {
            // The queries that will release memory may be scheduled on this very thread.
            Err(Refusal::Busy) => tokio::task::block_in_place(|| self.wait_for(bytes)),
            taken => taken,
        };
        taken.map_err(|refusal| self.refuse(refusal))
    }

    fn wait_for(&self, bytes: usize) -> Result<(), Refusal> {
        let since = Instant::now();
        let mut taken = Err(Refusal::Busy);
        while taken == Err(Refusal::Busy)
            && since.elapsed() < self.timeout
            && !self.cancelled.is_cancelled()
            && self.ledger().block(self.id, bytes)
        {
            std::thread::sleep(RETRY_INTERVAL);
            taken = self.try_take(bytes);
        }
        self.ledger().unblock(self.id);
        taken
    }

    fn try_take(&self, bytes: usize) -> Result<(), Refusal> {
        self.ledger().take(self.id, bytes, Instant::now)
    }

    fn refuse(&self, refusal: Refusal) -> DataFusionError {
        *self.refusal.lock() = Some(refusal);
        refusal.into()
    }

    fn ledger(&self) -> parking_lot::MutexGuard<'_, Ledger> {
        self.memory.0.lock()
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.ledger().close(self.id);
    }
}

impl From<Refusal> for DataFusionError {
    fn from(refusal: Refusal) -> Self {
        Self::ResourcesExhausted(match refusal {
            Refusal::Busy => "other queries are using the node's memory".to_owned(),
            Refusal::TooLarge { needed, limit } => {
                format!("it would use {needed} bytes at once, and at most {limit} are allowed")
            }
        })
    }
}

/// Reserved bytes, which are released when this is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

impl Charge {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the query that is charged has been canceled.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.account.is_cancelled()
    }

    /// Fails once the query is canceled. Operators call this between batches, because a task that
    /// is fed from memory never yields, and so cannot be aborted.
    pub(crate) fn check_cancelled(&self) -> Result<()> {
        if self.is_cancelled() {
            return datafusion::common::exec_err!("the query was canceled");
        }
        Ok(())
    }

    /// Changes the size. Blocks the thread while it waits for more memory.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<()> {
        if bytes > self.bytes {
            self.account.take(bytes - self.bytes)?;
            self.bytes = bytes;
        }
        self.shrink_to(bytes);
        Ok(())
    }

    /// Changes the size if that is possible without waiting.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes && self.account.try_take(bytes - self.bytes).is_ok() {
            self.bytes = bytes;
        }
        self.shrink_to(bytes);
        self.bytes == bytes
    }

    /// Releases what is reserved beyond `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.account.ledger().release(self.account.id, self.bytes - bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
