//! The plans that `explain` shows, which are the same tree for every executor.

mod expressions;
mod json;
mod text;

#[cfg(test)]
mod tests;

use std::time::Duration;

use breccia_postgres_values::{Modifier, Type, Value};
use breccia_types::sql_name::SqlName;

pub(crate) use expressions::expression;
pub use expressions::{ITEMS_MAX, aggregate, clipped, conjunction, sort_key, window};

use crate::tree::Output;

/// The options of an `explain` statement that affect its output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Whether the statement runs, and its measurements are shown.
    pub analyzes: bool,
    /// The form of the output.
    pub format: Format,
    /// Whether estimated rows are shown. This is the option `costs`.
    pub has_estimates: bool,
    /// Whether the time of a run is shown. This is the option `summary`.
    pub has_summary: bool,
}

/// The forms of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A `text` row for each line.
    Text,
    /// One `json` value, in PostgreSQL's shape.
    Json,
}

/// A statement's plan.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The last step.
    pub plan: Node,
    /// The executor of the statement's query.
    pub executor: Executor,
    /// The time that the statement took, if it has run.
    pub elapsed: Option<Duration>,
}

/// The executors of queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Executor {
    /// The row executor.
    Rows,
    /// The analytical engine.
    Analytical,
}

/// A step of a plan. Its terms are PostgreSQL's wherever PostgreSQL has such a step.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The `Node Type`, such as `Hash Join` or `Index Scan`.
    pub kind: &'static str,
    /// The `Join Type` of a join, such as `Inner`.
    pub join_type: Option<&'static str>,
    /// The `Operation` of a write, such as `Update`.
    pub operation: Option<&'static str>,
    /// The name by which the expressions of its ancestors refer to the step, such as `SubPlan 1`.
    pub subplan: Option<String>,
    /// The source or destination of the rows.
    pub target: Option<Target>,
    /// The index or primary key that a scan uses.
    pub index: Option<String>,
    /// The number of rows that are expected for one run of the step, if that is known.
    pub estimated_rows: Option<u64>,
    /// The number of shards that the step would ask, or has asked in all of its runs.
    pub shards: Option<usize>,
    /// The measurements, if the statement has run and the step is measured.
    pub actual: Option<Actual>,
    /// Further properties, by their names.
    pub details: Vec<(&'static str, Detail)>,
    /// The inputs, followed by any subplans.
    pub children: Vec<Node>,
}

/// The object that a step reads or writes.
#[derive(Clone, Debug)]
pub struct Target {
    /// The JSON field for the name: `Relation Name`, `CTE Name` or `Function Name`.
    pub field: &'static str,
    /// The object's own name.
    pub name: String,
    /// The name that the statement gives it.
    pub alias: Option<String>,
}

/// The measurements of a step, summed over all of its runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Actual {
    /// The rows that the step has returned.
    pub rows: u64,
    /// The number of runs.
    pub loops: u64,
    /// The rows that the shards have read for a scan.
    pub rows_read: Option<u64>,
}

/// The value of a step's property.
#[derive(Clone, Debug)]
pub enum Detail {
    /// An expression or a phrase.
    Text(String),
    /// Several expressions or phrases.
    List(Vec<String>),
    /// A count.
    Number(u64),
}

impl Default for Options {
    fn default() -> Self {
        Self { analyzes: false, format: Format::Text, has_estimates: true, has_summary: true }
    }
}

impl Options {
    /// Returns the only column of the output.
    #[must_use]
    pub fn column(self) -> Output {
        let ty = if self.format == Format::Json { Type::JSON } else { Type::TEXT };
        Output { name: "QUERY PLAN".to_owned(), ty, modifier: Modifier::NONE, origin: None }
    }
}

impl Explanation {
    /// Returns the output of `explain`, in rows of [`Options::column`].
    #[must_use]
    pub fn rows(&self, options: Options) -> Vec<Vec<Value>> {
        let texts = match options.format {
            Format::Text => text::lines(self, options),
            Format::Json => vec![json::document(self, options)],
        };
        texts.into_iter().map(|text| vec![text.into()]).collect()
    }

    fn milliseconds(&self, options: Options) -> Option<f64> {
        let elapsed = self.elapsed.filter(|_| options.has_summary)?;
        Some((elapsed.as_secs_f64() * 1e6).round() / 1e3)
    }
}

impl Executor {
    const fn name(self) -> &'static str {
        match self {
            Self::Rows => "rows",
            Self::Analytical => "analytical",
        }
    }
}

impl Node {
    /// Creates a step without properties.
    #[must_use]
    pub fn new(kind: &'static str, children: Vec<Self>) -> Self {
        Self { kind, children, ..Self::default() }
    }

    /// Adds a property that is an expression or a phrase, if there is one.
    pub fn add_text(&mut self, name: &'static str, text: impl Into<Option<String>>) {
        self.details.extend(text.into().map(|text| (name, Detail::Text(text))));
    }

    /// Adds a property that is a list, unless it is empty.
    pub fn add_list(&mut self, name: &'static str, items: Vec<String>) {
        self.details.extend((!items.is_empty()).then_some((name, Detail::List(items))));
    }

    /// Adds a property that is a count, if there is one.
    pub fn add_number(&mut self, name: &'static str, number: Option<impl TryInto<u64>>) {
        let number = number.and_then(|number| number.try_into().ok());
        self.details.extend(number.map(|number| (name, Detail::Number(number))));
    }
}

impl Target {
    /// Refers to a table.
    #[must_use]
    pub fn table(name: &str, alias: Option<&str>) -> Self {
        Self {
            field: "Relation Name",
            name: SqlName::of(name).name.into_owned(),
            alias: alias.map(str::to_owned),
        }
    }

    /// The name by which expressions refer to the object.
    #[must_use]
    pub fn visible_name(&self) -> &str {
        self.alias.as_ref().unwrap_or(&self.name)
    }
}

impl Actual {
    /// PostgreSQL reports the average of the runs, with two decimal places.
    fn rows_per_loop(self) -> serde_json::Value {
        let loops = self.loops.max(1);
        if self.rows.is_multiple_of(loops) {
            return (self.rows / loops).into();
        }
        ((self.rows as f64 * 100.0 / loops as f64).round() / 100.0).into()
    }
}
