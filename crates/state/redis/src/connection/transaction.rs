//! MULTI, EXEC and WATCH: the commands that a connection has queued, and the keys that it watches.
//!
//! A transaction is one [command list](crate::batch), so it is applied whole, with nothing in
//! between. WATCH remembers a digest of a key's row, and EXEC sends it along as a guard, which
//! every replica compares.
//!
//! A digest does not show that a row was changed and changed back. WATCH therefore also
//! [marks](breccia_store::RowMarks) the row on the leader, and EXEC first checks that the mark is
//! still there.

use breccia_store::collection::{Body, Kind};
use breccia_store::{key, row};
use breccia_types::Slot;
use breccia_types::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX};
use breccia_types::redis::Database;
use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::arguments::{Arguments, Words};
use crate::batch::Guard;
use crate::command::{Command, Parsed};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::reply::Reply;
use crate::rows::{Entry, Outcome, Rows, Value, reject};
use crate::table::{Spec, commands, execute, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Transactions
    "multi" 1 [NO_SCRIPT LOADING STALE FAST ALLOW_BUSY] NO_KEYS
        parse(|_, _| transaction(TransactionCommand::Begin)),
        "1.2.0" "O(1)" "Begins a transaction.";
    "exec" 1 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| transaction(TransactionCommand::Execute)),
        "1.2.0" "Depends on the commands." "Executes the commands of a transaction atomically.";
    "discard" 1 [NO_SCRIPT LOADING STALE FAST ALLOW_BUSY] NO_KEYS
        parse(|_, _| transaction(TransactionCommand::Discard)),
        "2.0.0" "O(N)" "Discards a transaction.";
    "watch" -2 [NO_SCRIPT LOADING STALE FAST ALLOW_BUSY] ALL
        parse(|_, _| transaction(TransactionCommand::Watch)),
        "2.2.0" "O(N)" "Makes the next transaction fail if keys change.";
    "unwatch" 1 [NO_SCRIPT LOADING STALE FAST ALLOW_BUSY] NO_KEYS
        parse(|_, _| transaction(TransactionCommand::Unwatch)),
        "2.2.0" "O(1)" "Stops watching all keys.";
};

/// These commands are internal: clients cannot call them.
pub(crate) const INTERNAL: &[Spec] = commands! { Transactions
    "digests" -2 [READ] ALL execute(digests), "" "O(N)" "Returns the digests of the rows of keys.";
    "marks" -2 [READ] ALL execute(marks), "" "O(N)" "Marks the rows of keys, and returns the marks.";
};

/// The memory that an argument of a queued command takes apart from its content, in bytes.
const ARGUMENT_BYTES: usize = 32;

/// A command that controls a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionCommand {
    Begin,
    Execute,
    Discard,
    Watch,
    Unwatch,
}

const fn transaction(command: TransactionCommand) -> Parsed {
    Ok(Command::Transaction(command))
}

/// The state of a connection's transaction.
#[derive(Default)]
pub(crate) struct Transaction {
    /// The commands since MULTI; `None` outside a transaction.
    pub(crate) queue: Option<Vec<Queued>>,
    /// Whether a command was rejected when it was queued.
    pub(crate) is_aborted: bool,
    /// The watched keys.
    pub(crate) guards: Vec<Guard>,
    /// The mark that each of the watched keys had.
    pub(crate) marks: Vec<Reply>,
    /// The places of the watched keys. A transaction can be executed only if there is at most one.
    pub(crate) watched_in: Vec<(Database, Slot)>,
    /// The size of the commands and the watched keys.
    bytes: usize,
    arguments: usize,
}

/// A command of a transaction.
pub(crate) struct Queued {
    pub(crate) spec: &'static Spec,
    pub(crate) words: Words,
    /// Whether the command runs in the shard. Any other runs on the client's node afterward.
    pub(crate) is_in_shard: bool,
}

impl Transaction {
    /// Whether the client has sent MULTI.
    pub(crate) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Counts the arguments of a command that is queued, or of WATCH, toward the limits. Returns
    /// the memory that the transaction then takes.
    pub(crate) fn grow(&mut self, arguments: Arguments<'_>) -> Result<usize, ReplyError> {
        let (bytes, count) = (self.bytes + arguments.size(), self.arguments + arguments.len());
        let commands = self.queue.as_ref().map_or(0, Vec::len).max(self.guards.len());
        // Each argument is stored with its length.
        if bytes + 4 * count > BATCH_BYTES_MAX || commands >= BATCH_COMMANDS_MAX {
            return Err(ReplyError::Message(format!(
                "ERR a transaction can have at most {BATCH_COMMANDS_MAX} commands, as many watched \
                 keys, and {BATCH_BYTES_MAX} bytes"
            )));
        }
        (self.bytes, self.arguments) = (bytes, count);
        Ok(bytes + count * ARGUMENT_BYTES)
    }
}

/// `digests key...`
fn digests(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.array(arguments.len() - 1);
    arguments.from(1).try_for_each(|key| digest_of(rows, key).map(|digest| reply.bulk(&digest)))
}

/// `marks key...`
fn marks(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let Some(marks) = rows.transaction.marks() else {
        return reject("ERR keys cannot be watched on this node");
    };
    reply.array(arguments.len() - 1);
    for watched in arguments.from(1) {
        reply.bulk(&marks.mark(&key::row(rows.table().id, watched)).to_be_bytes());
    }
    Ok(())
}

/// The SHA-256 of a key's row, which is empty if the key does not exist. The row of a collection
/// changes with each of its members.
pub(crate) fn digest_of(rows: &Rows<'_, '_>, key: &[u8]) -> Outcome<Bytes> {
    let Some(Entry { value, expires_at }) = rows.entry(key)? else { return Ok(Bytes::new()) };
    let stored = match value {
        Value::String(value) => row::encode(&value, expires_at),
        Value::Collection(mut head) => {
            // The rank index is built in the background, which is not a change.
            if let (Kind::SortedSet, Body::Large(large)) = (head.kind, &mut head.body) {
                large.state.clear();
            }
            row::encode_collection(&head, expires_at)
        }
    };
    Ok(Sha256::digest(stored).to_vec().into())
}
