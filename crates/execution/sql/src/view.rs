//! The table functions `versions('t')`, `as_of('t', timestamp)`, `states('t')` and `members('t')`,
//! which provide views of a table other than its current rows.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use breccia_shard::reduce::Sight;
use breccia_types::redis::Database;
use breccia_types::{Table, TableKind, Timestamp, instant};
use datafusion::catalog::{TableFunction, TableFunctionArgs, TableFunctionImpl, TableProvider};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::Expr;

use crate::relation::Relation;
use crate::typed::TypedRelations;

/// The rows and columns of a table that a relation exposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum View {
    /// The current rows.
    #[default]
    Present,
    /// The rows as of a timestamp.
    AsOf(Timestamp),
    /// All versions.
    Versions,
    /// The current rows, with their raw states.
    States,
    /// The members of the collections in a Redis database.
    Members(Database),
}

impl View {
    /// Whether a table is of the kind that has this view.
    pub(crate) fn fits(self, table: &Table) -> bool {
        match self {
            Self::Present => true,
            Self::States => matches!(table.options.kind, TableKind::Monoid(_)),
            Self::Members(database) => table.id == database.table_id(),
            Self::AsOf(_) | Self::Versions => table.options.kind == TableKind::Versioned,
        }
    }

    /// The rows that a shard reads for this view.
    pub(crate) const fn sight(self) -> Sight {
        match self {
            Self::Present | Self::States | Self::Members(_) => Sight::Present,
            Self::AsOf(instant) => Sight::AsOf(instant),
            Self::Versions => Sight::Versions,
        }
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present => Ok(()),
            Self::AsOf(instant) => write!(f, ", as_of={}us", instant.as_micros()),
            Self::Versions => f.write_str(", versions"),
            Self::States => f.write_str(", states"),
            Self::Members(_) => f.write_str(", members"),
        }
    }
}

/// The table functions over these tables.
pub(crate) fn functions(
    tables: &Arc<BTreeMap<String, Arc<Table>>>,
    typed: &Arc<TypedRelations>,
) -> Vec<TableFunction> {
    let all = [Sort::Versions, Sort::AsOf, Sort::States, Sort::Members];
    let made = all.into_iter().map(|sort| {
        let function = ViewFunction { sort, tables: Arc::clone(tables), typed: Arc::clone(typed) };
        TableFunction::new(sort.name().to_owned(), Arc::new(function))
    });
    made.collect()
}

#[derive(Debug, Clone, Copy)]
enum Sort {
    Versions,
    AsOf,
    States,
    Members,
}

impl Sort {
    const fn name(self) -> &'static str {
        match self {
            Self::Versions => "versions",
            Self::AsOf => "as_of",
            Self::States => "states",
            Self::Members => "members",
        }
    }
}

#[derive(Debug)]
struct ViewFunction {
    sort: Sort,
    tables: Arc<BTreeMap<String, Arc<Table>>>,
    typed: Arc<TypedRelations>,
}

impl TableFunctionImpl for ViewFunction {
    fn call_with_args(&self, args: TableFunctionArgs<'_, '_>) -> Result<Arc<dyn TableProvider>> {
        let (view, name) = match (self.sort, args.exprs()) {
            (Sort::Versions, [table]) => (View::Versions, text(table)),
            (Sort::AsOf, [table, instant]) => (View::AsOf(self.instant(instant)?), text(table)),
            (Sort::States, [table]) => (View::States, text(table)),
            (Sort::Members, [table]) => (View::Members(Self::database(table)?), text(table)),
            (Sort::Members, _) => return plan_err!("members takes a table: members('redis')"),
            (Sort::AsOf, _) => {
                return plan_err!(
                    "as_of takes a table and a timestamp: as_of('prices', '2026-01-31T12:00:00Z')"
                );
            }
            (sort, _) => return plan_err!("{0} takes a table: {0}('prices')", sort.name()),
        };
        let Some(name) = name else {
            return plan_err!("{} takes the name of a table, as text", self.sort.name());
        };
        let Some(table) = self.tables.get(name) else {
            return plan_err!("table '{name}' not found");
        };
        if !view.fits(table) {
            let needed = match view {
                View::States => "monoid",
                View::Members(_) => "Redis",
                _ => "versioned",
            };
            let kind = table.options.kind.name();
            return plan_err!(
                "{} needs a {needed} table, but {name:?} is a {kind} table",
                self.sort.name()
            );
        }
        Ok(Arc::new(self.typed.apply(Relation::seen(Arc::clone(table), view))))
    }
}

impl ViewFunction {
    fn database(argument: &Expr) -> Result<Database> {
        match text(argument).and_then(Database::named) {
            Some(database) => Ok(database),
            None => plan_err!(
                "members takes the table of a Redis database: 'redis', or 'redis:0' to 'redis:15'"
            ),
        }
    }

    fn instant(&self, argument: &Expr) -> Result<Timestamp> {
        let micros = match argument {
            Expr::Literal(value, _) => match value {
                ScalarValue::TimestampNanosecond(Some(nanos), _) => Some(nanos.div_euclid(1_000)),
                ScalarValue::TimestampMicrosecond(Some(micros), _) => Some(*micros),
                ScalarValue::TimestampMillisecond(Some(millis), _) => millis.checked_mul(1_000),
                ScalarValue::TimestampSecond(Some(seconds), _) => seconds.checked_mul(1_000_000),
                ScalarValue::Utf8(Some(text)) => {
                    instant::parse(text).map(|written| written.instant.as_micros())
                }
                _ => None,
            },
            _ => None,
        };
        match micros {
            Some(micros) => Ok(Timestamp::from_micros(micros)),
            None => plan_err!(
                "{} takes a timestamp such as '2026-01-31T12:00:00Z' or now() - interval '1 day', \
                 not {argument}",
                self.sort.name()
            ),
        }
    }
}

fn text(argument: &Expr) -> Option<&str> {
    match argument {
        Expr::Literal(ScalarValue::Utf8(Some(text)), _) => Some(text),
        // A name without quotes.
        Expr::Column(column) if column.relation.is_none() => Some(&column.name),
        _ => None,
    }
}
