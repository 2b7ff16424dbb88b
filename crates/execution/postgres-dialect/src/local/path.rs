//! Chooses the key or index by which a table's rows are found.

use super::bounds::{Bound, Test};
use super::index::have_same_keys;
use super::planner::{Demand, Top};
use crate::UserTable;
use crate::reading::Path;
use crate::tree::{Column, ColumnId};

/// A guess at the share of a table that a read touches, from none to all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// No user table is read.
    #[default]
    Nothing,
    Key,
    /// A leading column of the key or of an index equals some values.
    Equal,
    Range,
    /// The rows are read in the order of a limit.
    Ordered,
    /// The range has only one bound.
    Open,
    Whole,
}

#[derive(Clone, Copy)]
pub(super) struct Choice {
    pub(super) path: Path,
    pub(super) merit: Merit,
    pub(super) has_one_row_at_most: bool,
}

/// How well a path serves a demand, with the most important property first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Merit {
    is_unique: bool,
    equal_columns: usize,
    has_closed_range: bool,
    is_ordered: bool,
    has_range: bool,
}

struct Chooser<'a, 'q> {
    /// The columns of the table, by position.
    columns: &'a [Column],
    tests: &'a [Test<'q>],
    top: Option<&'a Top<'q>>,
}

impl Choice {
    pub(super) fn new(table: &UserTable, columns: &[Column], demand: &Demand<'_>) -> Self {
        let chooser = Chooser { columns, tests: &demand.tests, top: demand.top.as_ref() };
        let keys = [table.primary_key(), Vec::from_iter(table.position(UserTable::KEY))];
        let uniques = table.uniques().iter().enumerate().filter(|(_, it)| it.is_on_columns());
        let uniques =
            uniques.map(|(at, unique)| (Path::Unique(at), table.unique_positions(unique)));
        let mut identifying = keys.iter().map(|key| (Path::Key, key.clone())).chain(uniques);
        if let Some(choice) = identifying.find_map(|(path, key)| chooser.identify(path, &key)) {
            return choice;
        }
        let indexes = table.indexes.iter().enumerate().map(|(at, index)| {
            (Path::Index(at), index.columns.iter().map_while(|name| table.position(name)).collect())
        });
        let mut best =
            Self { path: Path::Whole, merit: Merit::default(), has_one_row_at_most: false };
        for (path, positions) in keys.into_iter().map(|key| (Path::KeyRange, key)).chain(indexes) {
            let merit = chooser.merit(&positions, path == Path::KeyRange);
            if merit > best.merit {
                best = Self { path, merit, ..best };
            }
        }
        best
    }
}

impl Merit {
    pub(super) fn reach(self) -> Reach {
        match self {
            Self { is_unique: true, .. } => Reach::Key,
            Self { equal_columns: 1.., .. } => Reach::Equal,
            Self { has_closed_range: true, .. } => Reach::Range,
            Self { is_ordered: true, .. } => Reach::Ordered,
            Self { has_range: true, .. } => Reach::Open,
            _ => Reach::Whole,
        }
    }
}

impl Chooser<'_, '_> {
    /// Returns the path if every one of these columns equals some values.
    fn identify(&self, path: Path, positions: &[usize]) -> Option<Choice> {
        let ids = self.ids(positions);
        let is_identified = !ids.is_empty() && ids.iter().all(|id| self.has(*id, &is_listed));
        let has_one_value = |id: &ColumnId| {
            self.tests.iter().any(|test| {
                matches!(test, Test::Column(column, Bound::Compare("=", value))
                    if column.id == *id && have_same_keys(column.ty, value.ty))
            })
        };
        is_identified.then(|| Choice {
            path,
            merit: Merit { is_unique: true, ..Merit::default() },
            has_one_row_at_most: ids.iter().all(has_one_value),
        })
    }

    fn merit(&self, positions: &[usize], is_key: bool) -> Merit {
        let ids = self.ids(positions);
        let is_equal = |bound: Bound<'_>| is_listed(bound) || matches!(bound, Bound::Null);
        let equal_columns = ids.iter().take_while(|id| self.has(**id, &is_equal)).count();
        let next = ids.get(equal_columns).copied();
        let has_bound = |direction: char| {
            next.is_some_and(|id| {
                self.has(id, &|bound| match bound {
                    Bound::Compare(operator, _) => {
                        operator == "=" || (operator != "<>" && operator.starts_with(direction))
                    }
                    Bound::Like(_) | Bound::StartsWith(_) => true,
                    _ => is_listed(bound),
                })
            })
        };
        let has_lower = has_bound('>');
        let has_upper = has_bound('<');
        let is_ordered = self.top.is_some_and(|top| match top.order.first() {
            Some(first) => ids.iter().take(equal_columns + 1).any(|id| *id == first.column.id),
            None => is_key || has_lower || has_upper,
        });
        let has_range = has_lower || has_upper;
        Merit {
            is_unique: false,
            equal_columns,
            has_closed_range: has_lower && has_upper,
            is_ordered,
            has_range,
        }
    }

    fn ids(&self, positions: &[usize]) -> Vec<ColumnId> {
        positions.iter().filter_map(|at| self.columns.get(*at)).map(|column| column.id).collect()
    }

    fn has(&self, column: ColumnId, accepts: &dyn Fn(Bound<'_>) -> bool) -> bool {
        self.tests.iter().any(|test| test.has(column, accepts))
    }
}

fn is_listed(bound: Bound<'_>) -> bool {
    matches!(bound, Bound::Compare("=", _) | Bound::In(_) | Bound::InRows(..) | Bound::Is(_))
}
