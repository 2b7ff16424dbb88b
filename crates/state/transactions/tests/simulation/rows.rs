//! The few rows for which all clients compete, and the operations on them.

use std::sync::LazyLock;

use breccia_monoid::{Monoid, Number, Presented};
use breccia_ring::slot_of;
use breccia_shard::transactions::PlacedStep;
use breccia_types::id::SLOT_COUNT;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::transaction::Step;
use breccia_types::{Partition, Slot, TableId};
use bytes::Bytes;

use crate::statements;

/// The number of rows in each table. Their slots ascend, and each initial shard has two of them.
pub(crate) const KEYS: usize = 6;
/// The only row of a table of sums that changes without an opposite change in another row.
pub(crate) const UNBALANCED: usize = KEYS - 1;

static NAMES: LazyLock<Vec<Bytes>> = LazyLock::new(|| {
    let band = |key: &Bytes| {
        usize::from(slot_of(Partition::WholeKey, key).get()) * KEYS / usize::from(SLOT_COUNT)
    };
    let candidates = || (0..1000).map(|number| Bytes::from(format!("key{number}")));
    (0..KEYS).map(|key| candidates().find(|it| band(it) == key).unwrap()).collect()
});
static SUM: LazyLock<Monoid> = LazyLock::new(|| "sum:i64".parse().unwrap());

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Table {
    /// Balances, which only transfers change.
    Accounts = 16,
    /// Arbitrary values.
    Flags,
    /// Sums with a feed, whose merges exclude each other.
    Totals,
    /// Sums without a feed, whose merges share their locks.
    Counts,
    /// Typed rows, which only edits change.
    Stock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) table: Table,
    pub(crate) key: usize,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    Check(Option<i64>),
    Set(Option<i64>),
    Swap { expected: Option<i64>, new: i64 },
    Add(i64),
    Insert(i64),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Operation {
    pub(crate) row: Row,
    pub(crate) action: Action,
}

impl Table {
    pub(crate) const ALL: [Self; 5] =
        [Self::Accounts, Self::Flags, Self::Totals, Self::Counts, Self::Stock];
    pub(crate) const UNTYPED: [Self; 4] = [Self::Accounts, Self::Flags, Self::Totals, Self::Counts];
    pub(crate) const WITH_FEED: [Self; 4] =
        [Self::Accounts, Self::Flags, Self::Totals, Self::Stock];

    pub(crate) const fn id(self) -> TableId {
        TableId::new(self as u32)
    }

    pub(crate) const fn to_ref(self) -> TableRef {
        let has_sums = matches!(self, Self::Totals | Self::Counts);
        TableRef::new(self.id(), if has_sums { RowKind::Monoid } else { RowKind::Plain })
    }

    pub(crate) const fn row(self, key: usize) -> Row {
        Row { table: self, key }
    }

    pub(crate) fn decode(self, value: &[u8]) -> i64 {
        if self == Self::Stock {
            let number = str::from_utf8(value).unwrap().trim_start_matches(r#"{"n":"#);
            return number.trim_end_matches('}').parse().unwrap();
        }
        if self.to_ref().kind == RowKind::Plain {
            return i64::from_be_bytes(value.try_into().unwrap());
        }
        let Ok(Presented::Sum(Number::Integer(sum))) = SUM.present(value) else { panic!("no sum") };
        sum.try_into().unwrap()
    }
}

impl Row {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Table::ALL.into_iter().flat_map(|table| (0..KEYS).map(move |key| table.row(key)))
    }

    pub(crate) fn name(self) -> &'static Bytes {
        &NAMES[self.key]
    }

    pub(crate) fn slot(self) -> Slot {
        slot_of(Partition::WholeKey, self.name())
    }

    pub(crate) const fn check(self, expected: Option<i64>) -> Operation {
        Operation { row: self, action: Action::Check(expected) }
    }

    pub(crate) const fn set(self, value: Option<i64>) -> Operation {
        Operation { row: self, action: Action::Set(value) }
    }

    pub(crate) const fn swap(self, expected: Option<i64>, new: i64) -> Operation {
        Operation { row: self, action: Action::Swap { expected, new } }
    }

    pub(crate) const fn merge(self, amount: i64) -> Operation {
        Operation { row: self, action: Action::Add(amount) }
    }
}

impl Operation {
    pub(crate) fn placed(self, index: u32) -> PlacedStep {
        PlacedStep { index, slot: self.row.slot(), step: self.step() }
    }

    pub(crate) fn step(self) -> Step {
        if self.row.table == Table::Stock {
            return Step::Edit(statements::edit_of(self));
        }
        let table = self.row.table.to_ref();
        let key = self.row.name().clone();
        let expiry = Expiry::Never;
        let encode = |value: i64| Bytes::copy_from_slice(&value.to_be_bytes());
        Step::Write(match self.action {
            Action::Check(value) => return Step::Check { table, key, expected: value.map(encode) },
            Action::Set(None) => KvWrite::Delete { table, key, expiry, version: None },
            Action::Set(Some(value)) => {
                KvWrite::Put { table, key, value: encode(value), expiry, version: None }
            }
            Action::Swap { expected, new } => {
                let expected = expected.map(encode);
                KvWrite::CompareAndSet { table, key, expected, new: Some(encode(new)), expiry }
            }
            Action::Insert(_) => panic!("only statements insert"),
            Action::Add(amount) => {
                let operand = SUM.parse_operand(amount.to_string().as_bytes()).unwrap().into();
                KvWrite::Merge { table, key, operand, expiry }
            }
        })
    }
}
