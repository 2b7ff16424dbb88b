//! Keeps the results of reads within the node's memory budget.

use breccia_resources::memory::{Account, MemoryPool, Reservation, read_within};
use breccia_resources::read_window::{ReadPermit, ReadWindow};
use breccia_router::LocalError;
use breccia_types::kv::{Row, Scanned};
use breccia_types::read::{KvReadReply, ReadOperation};
use breccia_types::{RequestError, ShardId};
use bytes::Bytes;

/// The total bytes of responses that may wait to be sent to other nodes, in addition to one larger
/// response.
const PEER_RESPONSE_BYTES: usize = 32 << 20;
/// A response to another node is not charged if it has at most this many bytes.
const PEER_RESPONSE_ALLOWANCE: usize = 16 << 10;

/// Limits the reads of this node's replicas.
#[derive(Clone)]
pub(crate) struct ReadLimits {
    /// Scans have a window of their own, so that slow ones do not hold up reads by key.
    by_key: ReadWindow,
    scans: ReadWindow,
    /// Separate from the pool for clients: two nodes whose clients had filled their pools would
    /// otherwise wait for each other.
    peer_responses: MemoryPool,
}

/// A response that keeps its memory reserved until the transport has sent it.
struct ChargedResponse {
    bytes: Bytes,
    _memory: Reservation,
}

impl ReadLimits {
    pub(crate) fn new(threads: usize) -> Self {
        let width = threads.max(2);
        Self {
            by_key: ReadWindow::new(width),
            scans: ReadWindow::new(width),
            peer_responses: MemoryPool::new(PEER_RESPONSE_BYTES),
        }
    }

    /// Waits until a read may go to storage. Counts need no permit, because they return no rows.
    pub(crate) async fn enter(&self, operation: &ReadOperation) -> Option<ReadPermit> {
        match operation {
            ReadOperation::Count | ReadOperation::CountSlot { .. } => None,
            ReadOperation::Get { .. } | ReadOperation::MultiGet { .. } => {
                Some(self.by_key.enter().await)
            }
            _ => Some(self.scans.enter().await),
        }
    }

    /// Waits until the selections of a small statement may be read.
    pub(crate) async fn enter_selections(&self) -> ReadPermit {
        self.by_key.enter().await
    }

    /// Waits until a page of a change feed may be read, or some entries replayed.
    pub(crate) async fn enter_log(&self) -> ReadPermit {
        self.scans.enter().await
    }

    /// Runs a read for another node, and encodes its result, whose size `bytes_of` returns.
    pub(crate) async fn respond<T, F: Future<Output = Result<T, LocalError>>>(
        &self,
        shard: ShardId,
        read: impl Fn() -> F,
        bytes_of: fn(&T) -> usize,
        encode: fn(&T) -> Bytes,
    ) -> Result<Bytes, LocalError> {
        let memory = Account::new(&self.peer_responses, PEER_RESPONSE_ALLOWANCE).reservation();
        let reply = read_within(&memory, read, bytes_of).await;
        let bytes = encode(&reply.or(Err(RequestError::Busy { shard }))??);
        if bytes.len() <= PEER_RESPONSE_ALLOWANCE {
            return Ok(bytes);
        }
        memory.set(bytes.len());
        Ok(Bytes::from_owner(ChargedResponse { bytes, _memory: memory }))
    }
}

impl AsRef<[u8]> for ChargedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The memory that the result of a read takes, in bytes.
pub(crate) fn reply_bytes(reply: &KvReadReply) -> usize {
    fn of_rows<'a, R: Scanned + 'a>(rows: impl IntoIterator<Item = &'a R>) -> usize {
        rows.into_iter().map(|row| row.bytes() + size_of::<Row>()).sum()
    }
    match reply {
        KvReadReply::Row(row) => of_rows(row),
        KvReadReply::Rows(rows) => of_rows(rows.iter().flatten()),
        KvReadReply::Page(page) => of_rows(&page.rows),
        KvReadReply::VersionPage(page) => of_rows(&page.rows),
        KvReadReply::Versions(versions) => {
            let values = versions.iter().filter_map(|version| version.value.as_ref());
            size_of_val(versions.as_slice()) + values.map(Bytes::len).sum::<usize>()
        }
        KvReadReply::Count(_) | KvReadReply::Key(_) => 0,
    }
}
