//! Edits: the writes of SQL statements, which a shard evaluates against its current rows.

use std::sync::Arc;

use bytes::Bytes;

use crate::condition::RowTag;
use crate::kv::Expiry;
use crate::table::TableRef;
use crate::time::Timestamp;

/// The most bytes of keys and rows that the edits of one transaction can return.
pub const RETURNED_BYTES_MAX: usize = 8 << 20;

/// A write to one row that depends on the row's state. An edit, including its guard, sees the
/// earlier edits of its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// The table.
    pub table: TableRef,
    /// The row's key.
    pub key: Bytes,
    /// What happens to the row. It is sent once for consecutive edits that share the `Arc`.
    pub action: Arc<Action>,
    /// The value for [`IfAbsent::Insert`] and [`IfPresent::Replace`], and otherwise empty.
    pub row: Bytes,
    /// The encoded arguments that follow [`Action::arguments`] for this row. May be empty.
    pub arguments: Bytes,
    /// What must hold for the transaction to commit.
    pub guard: Guard,
}

/// The part of an edit that is the same for all rows of a statement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Action {
    /// The revision of the schema that the shard must have, or `None` for an untyped table.
    pub revision: Option<u64>,
    /// What happens if the row does not exist.
    pub if_absent: IfAbsent,
    /// What happens if the row exists and passes the filter.
    pub if_present: IfPresent,
    /// The encoded filter and assignments, or empty if there are none. They need a typed table.
    pub programs: Bytes,
    /// The encoded first arguments of the programs. May be empty.
    pub arguments: Bytes,
    /// The expiry of written rows, usually the table's default. With [`Expiry::Never`], a row that
    /// exists keeps its expiry.
    pub expiry: Expiry,
    /// What the result contains for each row that is changed.
    pub report: Report,
}

/// What an edit does if its row does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IfAbsent {
    /// The edit changes nothing.
    #[default]
    Skip,
    /// The edit stores [`Edit::row`].
    Insert,
}

/// What an edit does if its row exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IfPresent {
    /// The edit changes nothing.
    #[default]
    Skip,
    /// The transaction fails with a duplicate key (SQLSTATE 23505).
    Fail,
    /// The edit runs the assignments, all of which see the old row.
    Update,
    /// The edit stores [`Edit::row`].
    Replace,
    /// The edit deletes the row.
    Delete,
}

/// What an edit reports if it has inserted, updated or deleted its row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Report {
    /// Nothing, as for the deletion by which an update moves a row to another key.
    #[default]
    Nothing,
    /// The edit's position.
    Position,
    /// The edit's position and its row.
    Row,
}

/// A condition on which an edit was planned. Its failure leaves the request id unused, so that the
/// statement can be planned again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Guard {
    /// There is no condition.
    #[default]
    None,
    /// The row must have exactly this stored value, or must not exist.
    Value(Option<Bytes>),
    /// Whether the edit must change its row, or must not.
    Changes(bool),
    /// The row must have this value, whose entry the transaction points to it. Like the next guard,
    /// it must follow all writes to the row.
    Holds(UniqueValue),
    /// The row must not have this value. With [`IfPresent::Fail`], a failure is final, and is
    /// reported as a duplicate in the row whose key is in [`Edit::row`].
    Lacks(UniqueValue),
    /// The row must have had this tag before the transaction.
    Tag(RowTag),
    /// The row must exist. An edit with this guard only reads its row, and shares it with others.
    Exists,
}

/// What a row has in the columns of one unique constraint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UniqueValue {
    /// The id of the constraint within its table.
    pub constraint: u32,
    /// A digest that is the same for values that SQL considers equal.
    pub digest: [u8; 16],
}

/// The report of an edit that has changed its row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The position of the edit in the call that committed, which a retry may not share.
    pub index: u32,
    /// With [`Report::Row`], the row's key, and otherwise empty.
    pub key: Bytes,
    /// With [`Report::Row`], the value that was stored or deleted, and otherwise empty.
    pub row: Bytes,
}

/// The response to edits that have all taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edited {
    /// The timestamp of the commit.
    pub at: Timestamp,
    /// The reports in the order of the edits. Their number is the statement's row count.
    pub changed: Vec<Changed>,
}

impl Edit {
    /// Returns an edit without a row, arguments of its own or a guard.
    #[must_use]
    pub const fn new(table: TableRef, key: Bytes, action: Arc<Action>) -> Self {
        Self { table, key, action, row: Bytes::new(), arguments: Bytes::new(), guard: Guard::None }
    }

    /// Returns the size of the edit without its action, for limits and flow control.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        let expected = match &self.guard {
            Guard::Value(Some(value)) => value.len(),
            Guard::Holds(_) | Guard::Lacks(_) => size_of::<UniqueValue>(),
            _ => 0,
        };
        self.key.len() + self.row.len() + self.arguments.len() + expected
    }

    /// Whether the result or an error can reveal more of the row than that it exists.
    #[must_use]
    pub fn reads(&self) -> bool {
        !self.action.programs.is_empty()
            || self.action.if_present == IfPresent::Update
            || self.action.report == Report::Row
            || matches!(self.guard, Guard::Value(Some(_)))
    }
}

impl Action {
    /// Returns the size of the programs and their arguments.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.programs.len() + self.arguments.len()
    }

    /// Whether the action inserts its row or fails.
    #[must_use]
    pub const fn only_inserts(&self) -> bool {
        matches!((self.if_absent, self.if_present), (IfAbsent::Insert, IfPresent::Fail))
    }

    /// Whether the action can store a value.
    #[must_use]
    pub const fn stores(&self) -> bool {
        matches!(self.if_absent, IfAbsent::Insert)
            || matches!(self.if_present, IfPresent::Update | IfPresent::Replace)
    }
}

impl Edited {
    /// Returns the row count of a statement that has only a [summary](Changed::summary).
    #[must_use]
    pub fn summarized_count(&self) -> Option<u64> {
        let summary = self.changed.first().filter(|first| first.index == u32::MAX)?;
        summary.key.first_chunk().copied().map(u64::from_be_bytes)
    }
}

impl Changed {
    /// Returns the only report of a statement that has too many rows to list them. The `nonce`
    /// distinguishes the calls that have the same request id.
    #[must_use]
    pub fn summary(count: u64, nonce: u64) -> Self {
        let bytes = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        Self { index: u32::MAX, key: bytes(count), row: bytes(nonce) }
    }

    /// Returns what the report counts toward [`RETURNED_BYTES_MAX`].
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.key.len() + self.row.len()
    }
}
