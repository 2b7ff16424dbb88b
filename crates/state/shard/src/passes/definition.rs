//! What a phase of a pass does, and to which rows.
//!
//! ```text
//! definition   version u8 = 1 | table view | flag [ttl] | flag [revision varint]
//!              | from bytes | flag [to bytes] | work
//! work         1, check
//!              2, rewrite
//!              3, programs | flag [filter] | count, assignment ... | values
//!              4, computed | source bytes | count, input varint ... | count, target varint ...
//!              5, claim
//! ```

use std::time::Duration;

use breccia_schema::{Assignment, Program, Schema, Value, put_values, take_values};
use breccia_store::StoreError;
use breccia_types::table::RowKind;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Table, TableView};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const CHECK: u8 = 1;
const REWRITE: u8 = 2;
const PROGRAMS: u8 = 3;
const COMPUTED: u8 = 4;
const CLAIM: u8 = 5;

/// Everything that a shard needs to run a phase, apart from the table's schema.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    /// The table.
    pub table: TableView,
    /// The table's time to live, which an update restarts.
    pub ttl: Option<Duration>,
    /// The revision that the table's schema must have, or `None` for an untyped table.
    pub revision: Option<u64>,
    /// The keys to visit.
    pub range: PassRange,
    /// What happens to each row.
    pub work: Work,
}

/// The rows with `from <= key < to`. The default is the whole table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PassRange {
    /// The inclusive lower bound.
    pub from: Bytes,
    /// The exclusive upper bound, or `None` for no bound.
    pub to: Option<Bytes>,
}

/// What a phase does with each row.
#[derive(Debug, Clone, PartialEq)]
pub enum Work {
    /// Verifies every version against the schema and its restriction.
    Check,
    /// Stores the result of the schema's rewrite in place of every version.
    Rewrite,
    /// Updates or deletes the row.
    Edit(BulkEdit),
    /// Changes no row. The leader claims the entries of a page's unique values before the page.
    Claim,
}

/// A non-atomic update or deletion. An edit that assigns no column deletes its rows.
#[derive(Debug, Clone, PartialEq)]
pub enum BulkEdit {
    /// Every replica evaluates programs. A filter or an assignment needs a typed table.
    Programs {
        /// The condition that a row must meet.
        filter: Option<Program>,
        /// The assignments, all of which see the old row.
        assignments: Vec<Assignment>,
        /// The arguments of the programs.
        arguments: Vec<Value>,
    },
    /// The leader's [`RowEvaluator`](super::RowEvaluator) selects the rows and computes the values.
    Computed {
        /// The statement, in the evaluator's encoding.
        source: Bytes,
        /// The positions of all columns that the statement reads. A result is stored only if they
        /// are unchanged. In an untyped table, the whole value must be unchanged.
        inputs: Vec<usize>,
        /// The positions of the assigned columns.
        targets: Vec<usize>,
    },
}

/// The kind of a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PassKind {
    /// A non-atomic update.
    Update,
    /// A non-atomic deletion.
    Delete,
    /// The phase of a schema change that verifies the rows.
    Check,
    /// The phase of a schema change that rewrites the rows. It cannot be canceled.
    Rewrite,
}

impl PassKind {
    /// Returns `update`, `delete`, `check` or `rewrite`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Check => "check",
            Self::Rewrite => "rewrite",
        }
    }

    /// Whether the phase is an update or a deletion, and not part of a schema change.
    #[must_use]
    pub const fn is_edit(self) -> bool {
        matches!(self, Self::Update | Self::Delete)
    }
}

impl Definition {
    /// Defines a phase over all rows of a table.
    #[must_use]
    pub fn new(table: &Table, revision: Option<u64>, work: Work) -> Self {
        let range = PassRange::default();
        Self { table: table.view(), ttl: table.options.ttl, revision, range, work }
    }

    /// Returns the kind of the phase.
    #[must_use]
    pub fn kind(&self) -> PassKind {
        let assigned = match &self.work {
            Work::Check | Work::Claim => return PassKind::Check,
            Work::Rewrite => return PassKind::Rewrite,
            Work::Edit(BulkEdit::Programs { assignments, .. }) => assignments.len(),
            Work::Edit(BulkEdit::Computed { targets, .. }) => targets.len(),
        };
        if assigned == 0 { PassKind::Delete } else { PassKind::Update }
    }

    /// Whether the phase can run only in a typed table.
    #[must_use]
    pub fn needs_schema(&self) -> bool {
        self.kind() != PassKind::Delete
            || matches!(self.work, Work::Edit(BulkEdit::Programs { filter: Some(_), .. }))
    }

    /// Whether the phase assigns a column of a unique constraint, which only a transaction can do.
    #[must_use]
    pub fn assigns_unique(&self, schema: &Schema) -> bool {
        match &self.work {
            Work::Edit(BulkEdit::Programs { assignments, .. }) => {
                assignments.iter().any(|it| schema.is_in_unique(it.column))
            }
            Work::Edit(BulkEdit::Computed { targets, .. }) => {
                targets.iter().any(|column| schema.is_in_unique(*column))
            }
            _ => false,
        }
    }

    /// Whether the phase stores rows or versions, so that it must pause while a disk is full.
    #[must_use]
    pub fn needs_space(&self) -> bool {
        match self.kind() {
            PassKind::Check => false,
            PassKind::Delete => self.table.kind == RowKind::Versioned,
            PassKind::Update | PassKind::Rewrite => true,
        }
    }

    /// Encodes the definition.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut encoded = vec![VERSION];
        let mut to = Writer::new(&mut encoded);
        self.table.put(&mut to);
        to.put_option(self.ttl, Writer::put_duration);
        to.put_option(self.revision, Writer::put_varint);
        to.put_bytes(&self.range.from);
        to.put_option(self.range.to.as_deref(), Writer::put_bytes);
        match &self.work {
            Work::Check => to.put_u8(CHECK),
            Work::Claim => to.put_u8(CLAIM),
            Work::Rewrite => to.put_u8(REWRITE),
            Work::Edit(BulkEdit::Programs { filter, assignments, arguments }) => {
                to.put_u8(PROGRAMS);
                to.put_option(filter.as_ref(), |to, filter| filter.put(to));
                to.put_many(assignments, |to, assignment| assignment.put(to));
                put_values(&mut to, arguments);
            }
            Work::Edit(BulkEdit::Computed { source, inputs, targets }) => {
                to.put_u8(COMPUTED);
                to.put_bytes(source);
                to.put_many(inputs, |to, column| to.put_count(*column));
                to.put_many(targets, |to, column| to.put_count(*column));
            }
        }
        encoded.into()
    }

    /// Decodes what [`Definition::encode`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(encoded, VERSION)?;
        let table = TableView::take(&mut from)?;
        let ttl = from.take_option(Reader::take_duration)?;
        let revision = from.take_option(Reader::take_varint)?;
        let range =
            PassRange { from: from.take_bytes()?, to: from.take_option(Reader::take_bytes)? };
        let work = match from.take_u8()? {
            CHECK => Work::Check,
            CLAIM => Work::Claim,
            REWRITE => Work::Rewrite,
            PROGRAMS => Work::Edit(BulkEdit::Programs {
                filter: from.take_option(Program::take)?,
                assignments: from.take_many(1, Assignment::take)?,
                arguments: take_values(&mut from)?,
            }),
            COMPUTED => Work::Edit(BulkEdit::Computed {
                source: from.take_bytes()?,
                inputs: from.take_many(1, Reader::take_number)?,
                targets: from.take_many(1, Reader::take_number)?,
            }),
            tag => return Err(from.unknown("work of a pass", tag)),
        };
        from.finish()?;
        Ok(Self { table, ttl, revision, range, work })
    }

    pub(super) fn of_record(stored: Bytes) -> Result<Self, StoreError> {
        let found = stored.first().copied().unwrap_or_default();
        let what = "the definition of a pass";
        Self::decode(stored).map_err(|_| StoreError::UnknownFormat { what, found, known: VERSION })
    }
}
