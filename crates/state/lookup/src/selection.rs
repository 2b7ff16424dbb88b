//! The request by which a small statement reads rows from a node, and its reply.

mod collector;
mod execute;
mod filter;
mod matcher;
mod pending;
mod wire;

use std::cmp::Ordering;
use std::sync::Arc;

use breccia_postgres_values::{Type, Value, order};
use breccia_schema::Schema;
use breccia_types::kv::Direction;
use breccia_types::lock::RowMode;
use breccia_types::reduce::KeyRange;
use breccia_types::validity::Validity;
use breccia_types::{LogIndex, ServiceId, ShardId, TableId, TableView, Timestamp};
use bytes::Bytes;

pub use self::execute::{Snapshot, execute};
pub use self::filter::Filter;
pub use self::matcher::Matcher;
pub use self::pending::Pending;
pub use self::wire::{decode_reply, encode_reply};
use crate::{Choice, Field};

/// The service under which the router forwards a [`Request`]. It has no commands.
pub const SERVICE_ID: ServiceId = ServiceId::new(14);

/// Selections that read each shard from one snapshot.
#[derive(Debug, Clone)]
pub struct Request {
    /// The shards in ascending order, each with its stamp if the statement has read it before. The
    /// parts of a search that name other shards are ignored.
    pub shards: Vec<(ShardId, Option<Stamp>)>,
    /// The selections.
    pub selections: Arc<[Selection]>,
}

/// The instant at which a shard was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The last log entry with commands that the shard had applied.
    pub applied: LogIndex,
    /// The timestamp of that entry, which tells it from one in the log of a diverged replica.
    pub applied_at: Timestamp,
    /// The time that determined which rows had expired. Later reads keep it while `applied` holds.
    pub now: Timestamp,
}

/// A request for some rows of one table.
#[derive(Debug)]
pub struct Selection {
    /// The number that its [`Answer`] repeats.
    pub id: usize,
    /// The table, the columns and the order.
    pub shape: Arc<Shape>,
    /// Where the rows are.
    pub search: Search,
    /// The condition that every returned row meets.
    pub filter: Filter,
    /// The number of rows that suffice, if they are the first in the order of the shape.
    pub limit: Option<usize>,
    /// The transaction for which a leader may omit locked rows.
    pub skipper: Option<Skipper>,
}

/// A transaction that searches a table with `skip locked`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Skipper {
    /// The table.
    pub table: TableId,
    /// The id under which the transaction holds its own locks.
    pub owner: u64,
    /// The mode in which it will lock the rows.
    pub mode: RowMode,
}

/// The part of a selection that is the same in every execution of a statement.
#[derive(Debug)]
pub struct Shape {
    /// The table whose rows are read.
    pub table: TableView,
    /// The table that the statement names. It differs from `table` for unique entries.
    pub owner: TableId,
    /// The revision that the owner's schema must have in each shard, or `None` if it is untyped.
    pub revision: Option<u64>,
    /// The schema, if some rows may still have the form of an earlier one.
    pub rewritten: Option<Arc<Schema>>,
    /// The values of each row.
    pub fields: Arc<[Field]>,
    /// The sort keys. The row's key breaks ties.
    pub order: Vec<FieldOrder>,
}

/// A sort key.
#[derive(Debug, Clone, Copy)]
pub struct FieldOrder {
    /// The position of the field.
    pub field: usize,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

/// The means by which shards find rows.
#[derive(Debug)]
pub enum Search {
    /// Distinct keys, whose pending writes the read waits for.
    Keys(Vec<(ShardId, Bytes)>),
    /// Ranges that do not overlap within a shard.
    Ranges {
        /// The ranges.
        ranges: Vec<(ShardId, KeyRange)>,
        /// The direction in which the keys have the order of the limit, if there is one.
        direction: Option<Direction>,
        /// Whether the search relies on the table being small.
        expects_small: bool,
    },
    /// The entries of an index.
    Index {
        /// The lookups.
        choice: Choice,
        /// The keys that the client may read.
        keys: KeyRange,
        /// The shards that can have such keys.
        shards: Vec<ShardId>,
    },
}

/// The outcome of a [`Request`].
pub type Reply = Result<Selected, Refusal>;

/// The rows that some shards have returned.
#[derive(Debug, Default, PartialEq)]
pub struct Selected {
    /// The shards that were read. A node omits those that it cannot serve.
    pub stamps: Vec<(ShardId, Stamp)>,
    /// The answers to the selections that concern these shards.
    pub answers: Vec<Answer>,
    /// What the leaders know about these states.
    pub validity: Validity,
}

/// The rows of one selection in the shards of one node.
#[derive(Debug, PartialEq)]
pub struct Answer {
    /// The id of the selection.
    pub id: usize,
    /// The rows, in any order.
    pub rows: Vec<Row>,
    /// The number of rows that were read, including those that are not returned.
    pub rows_read: usize,
}

/// A row that has passed the filter.
#[derive(Debug, PartialEq)]
pub struct Row {
    /// The stored key.
    pub key: Bytes,
    /// A value for each field.
    pub values: Vec<Value>,
}

/// The reason why a statement must run in the analytical engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The request needs too much work, or its result is too large.
    TooLarge,
    /// This table was expected to be small.
    NotSmall(TableId),
    /// A row does not fit, a shard has another schema or lacks an index, or a read has failed.
    Unsupported,
}

impl Shape {
    /// Sorts rows by the order, and then by their keys.
    pub fn sort(&self, rows: &mut [Row]) {
        rows.sort_by(|left, right| {
            let mut orderings = self.order.iter().map(|key| self.compare(*key, left, right));
            orderings.find(|ordering| ordering.is_ne()).unwrap_or_else(|| left.key.cmp(&right.key))
        });
    }

    fn compare(&self, key: FieldOrder, left: &Row, right: &Row) -> Ordering {
        let Some((left, right)) = left.values.get(key.field).zip(right.values.get(key.field))
        else {
            return Ordering::Equal;
        };
        let ty = self.fields.get(key.field).map_or(Type::TEXT, Field::ty);
        let ordering = order::compare(left, right, ty);
        // Null is the greatest value.
        let has_null = left.is_null() || right.is_null();
        let is_reversed = if has_null { key.nulls_first } else { key.is_descending };
        if is_reversed { ordering.reverse() } else { ordering }
    }
}

impl Search {
    /// The shards that the search names, some of them perhaps repeatedly.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..).map_while(move |at| match self {
            Self::Keys(keys) => keys.get(at).map(|(shard, _)| *shard),
            Self::Ranges { ranges, .. } => ranges.get(at).map(|(shard, _)| *shard),
            Self::Index { shards, .. } => shards.get(at).copied(),
        })
    }
}

impl Selected {
    /// Adds the rows of other shards.
    pub fn append(&mut self, mut other: Self) {
        if self.stamps.is_empty() {
            *self = other;
        } else {
            self.stamps.append(&mut other.stamps);
            self.answers.append(&mut other.answers);
            self.validity = self.validity.and(other.validity);
        }
    }

    /// The memory that the values of the rows take.
    pub fn bytes(&self) -> usize {
        self.answers.iter().flat_map(|answer| &answer.rows).map(Row::bytes).sum()
    }
}

impl Row {
    /// The memory that the values take.
    pub fn bytes(&self) -> usize {
        self.values.iter().map(Value::size_bytes).sum()
    }
}
