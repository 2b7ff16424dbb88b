//! A transaction, which locks the rows that its statements write, and keeps their new values in a
//! buffer or in spills until it commits.

mod locks;
mod snapshot;
mod spill;
mod statement;
mod suspects;
mod trial;
mod watch;

mod commit;
mod log;
mod neighbors;

mod definitions;
mod publish;

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_node::{Node, OwnSpills, Releasing, RowLocks, TransactionSnapshot};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_reader::overlay::Overlay;
use breccia_resources::memory::{Account, Reservation};
use breccia_shard::edits::TOO_MUCH_RETURNED;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::{Table, TableId};
use parking_lot::Mutex;

pub(crate) use self::commit::conflict;
use self::definitions::Definitions;
pub(crate) use self::locks::mode_of;
use self::log::{ENTRY_BYTES, Log};
pub(crate) use self::publish::STORE_SIZE;
use self::spill::SpilledTable;
use self::suspects::Suspects;
pub(crate) use self::suspects::{Event, Suspect};
use crate::Statements;
use crate::request::grow;

/// The uncommitted work of one client, which runs one statement at a time. After an error, the
/// client must roll back to a mark that precedes the statement, or drop the transaction.
pub struct Transaction {
    node: Node,
    isolation: Isolation,
    pub(crate) locks: RowLocks,
    buffer: Mutex<Buffer>,
    definitions: Mutex<Definitions>,
    memory: Reservation,
}

#[derive(Default)]
struct Buffer {
    logs: BTreeMap<TableId, Log>,
    /// The latest rows of the logs.
    overlay: Overlay,
    /// The tables of which the shards have some writes.
    spilled: BTreeMap<TableId, SpilledTable>,
    /// The marks to which the transaction can roll back, in ascending order.
    savepoints: Vec<u64>,
    /// The snapshot above `read committed`. That of `overlay` also has `snapshot_spills`.
    snapshot: Option<Arc<TransactionSnapshot>>,
    snapshot_spills: OwnSpills,
    /// The tables in which rows may be locked.
    locked_tables: BTreeMap<TableId, Arc<Table>>,
    releases: Vec<Releasing>,
    clock: u64,
    /// Whether `on conflict` has relied on a unique value being free.
    has_arbitrated: bool,
    suspects: Suspects,
    /// The tables that foreign keys have locked or changed, which needs no permission.
    trusted: Vec<TableId>,
}

/// What edits count toward the limits of a transaction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) steps: usize,
    pub(crate) bytes: usize,
}

impl Statements {
    /// Starts a transaction whose memory is charged to `account`.
    #[must_use]
    pub fn begin(&self, isolation: Isolation, account: &Account) -> Arc<Transaction> {
        Arc::new(Transaction::new(&self.node, isolation, account))
    }
}

impl Transaction {
    pub(crate) fn new(node: &Node, isolation: Isolation, account: &Account) -> Self {
        Self {
            node: node.clone(),
            isolation,
            locks: node.transactions().row_locks(),
            buffer: Mutex::default(),
            definitions: Mutex::default(),
            memory: account.reservation(),
        }
    }

    /// Returns the present rows, for a query. Later statements do not change the result.
    #[must_use]
    pub fn overlay(&self) -> Overlay {
        self.follow_rewrites();
        let names = self.names();
        let buffer = &*self.buffer.lock();
        self.memory.set(self.memory_bytes(buffer));
        buffer.overlay.clone().with_names(names)
    }

    /// Whether any edit of a table is buffered or spilled.
    #[must_use]
    pub fn has_written(&self, table: TableId) -> bool {
        let buffer = self.buffer.lock();
        buffer.logs.contains_key(&table) || buffer.spilled.contains_key(&table)
    }

    fn written_tables(&self) -> Vec<TableId> {
        let buffer = self.buffer.lock();
        buffer.logs.keys().chain(buffer.spilled.keys()).copied().collect()
    }

    pub(crate) fn size(&self) -> Size {
        self.buffer.lock().size()
    }

    /// Returns the stamp of the latest change, or zero.
    #[must_use]
    pub fn mark(&self) -> u64 {
        self.buffer.lock().clock
    }

    /// Returns the stamp for a new change.
    pub(crate) fn tick(&self) -> u64 {
        let mut buffer = self.buffer.lock();
        buffer.clock += 1;
        buffer.clock
    }

    /// Undoes the changes after a [savepoint](Transaction::savepoint), or all for zero. The locks
    /// since then are released.
    pub fn roll_back_to(&self, mark: u64) -> Result<()> {
        self.definitions.lock().roll_back_to(mark)?;
        self.undo(mark);
        Ok(())
    }

    /// Undoes the writes after a mark, and releases the locks since then.
    pub(crate) fn undo(&self, mark: u64) {
        self.release_locks_after(mark);
        self.undo_edits(mark);
        self.release_savepoints(mark);
    }

    fn undo_edits(&self, mark: u64) {
        let buffer = &mut *self.buffer.lock();
        buffer.logs.retain(|_, log| {
            log.truncate(mark, &mut buffer.overlay);
            !log.is_empty()
        });
        buffer.suspects.undo(mark);
        self.memory.set(self.memory_bytes(buffer));
    }

    /// Forgets the edits of a table. The rows that it has not spilled stay locked.
    pub(crate) fn discard(&self, table: TableId) {
        self.keep_releasing(self.locks.discard_spill(table));
        self.clear_log(table);
    }

    fn clear_log(&self, table: TableId) {
        self.note_spills();
        let buffer = &mut *self.buffer.lock();
        buffer.logs.remove(&table);
        buffer.overlay.clear(table);
        self.memory.set(self.memory_bytes(buffer));
    }

    /// Waits for the memory of the buffer, and for `extra_bytes`.
    async fn reserve(&self, extra_bytes: usize) -> Result<()> {
        let bytes = self.memory_bytes(&self.buffer.lock()) + extra_bytes;
        grow(&self.memory, bytes.saturating_sub(self.memory.bytes())).await
    }

    /// An entry can hold both an old and a new row.
    fn memory_bytes(&self, buffer: &Buffer) -> usize {
        let Size { steps, bytes } = buffer.size();
        let read_bytes = buffer.overlay.snapshot().map_or(0, |snapshot| snapshot.bytes());
        steps * ENTRY_BYTES + 2 * bytes + self.locks.bytes() + read_bytes + buffer.suspects.bytes()
    }
}

impl Buffer {
    fn size(&self) -> Size {
        self.logs.values().map(Log::size).fold(Size::default(), Size::plus)
    }
}

impl Size {
    const fn reaches(self, limit: Self) -> bool {
        self.steps >= limit.steps || self.bytes >= limit.bytes
    }

    const fn plus(self, other: Self) -> Self {
        Self { steps: self.steps + other.steps, bytes: self.bytes + other.bytes }
    }
}

/// The error of a step that exceeds the buffer. A write then continues in smaller ones, if it can.
pub(crate) fn outgrown() -> Error {
    let message = format!(
        "the statement needs more than {TRANSACTION_COMMANDS_MAX} rows or {} MiB at once",
        TRANSACTION_BYTES_MAX >> 20
    );
    Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
        .with_hint("List fewer rows in VALUES, or lock fewer rows with queries.")
}

pub(crate) fn is_outgrown(error: &Error) -> bool {
    error.state() == SqlState::PROGRAM_LIMIT_EXCEEDED
        && (error.message() == outgrown().message()
            || error.message().starts_with(TOO_MUCH_RETURNED))
}
