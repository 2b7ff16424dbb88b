//! A table as a relation: its columns, and the scan that reads them.
//!
//! Every table has `_key` and `_value`, which hold its key and value as text. In a monoid table,
//! `_value` is the readable form of the state. A versioned table also has `_version`, the timestamp
//! of the latest version. The declared columns come before `_value`. The table of a Redis database
//! ends with `_type`, and a monoid table with the numeric columns that a query names.
//!
//! A typed table has the columns of its schema, followed by any others that a query names.

use std::fmt;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

pub(crate) use breccia_lookup::{KEY, VALUE, VERSION, declared_columns};
use breccia_lookup::{StateColumn, TYPE};
use breccia_schema::{Key, Schema as TableSchema};
use breccia_types::redis::Database;
use breccia_types::reduce::KeyRange;
use breccia_types::{Column, ColumnType, DecimalType, Table, TableKind};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};

use crate::keys;
use crate::leaf::{Leaf, Origin};
use crate::session::PARTITIONS;
use crate::view::View;

/// The type of timestamps, whose range is 290,000 years.
pub(crate) const INSTANT: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// The column of raw states, which only `states()` has.
const STATE: &str = "_state";
/// The column of the names of members, which only `members()` has.
const MEMBER: &str = "_member";
/// The column of scores, which only `members()` has.
const SCORE: &str = "_score";

/// A table as a relation.
#[derive(Debug, Clone)]
pub(crate) struct Relation {
    pub(crate) table: Arc<Table>,
    typed: Option<Arc<TableSchema>>,
    view: View,
    schema: SchemaRef,
    sources: Vec<Source>,
    alias: Option<String>,
}

/// Where a column's values come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The key.
    Key,
    /// The timestamp of the version.
    Version,
    /// The value.
    Value,
    /// The value of a monoid table as it is stored.
    State,
    /// A number in the state of a monoid table.
    Number(StateColumn),
    /// A member of the JSON value.
    Member(Column),
    /// The type of a Redis key.
    Type,
    /// The name of a member of a Redis collection.
    Name,
    /// The value of a member of a Redis collection, if it has one.
    Content,
    /// The score of a member of a sorted set.
    Score,
}

impl Relation {
    /// The current rows of a table.
    pub(crate) fn new(table: Arc<Table>) -> Self {
        let Self { table, view, mut sources, .. } = Self::seen(table, View::Present);
        let has_types = Database::of_table(table.id).is_some();
        if has_types && sources.iter().all(|source| source.name() != TYPE) {
            sources.push(Source::Type);
        }
        Self::of(table, view, sources)
    }

    /// The rows of a table in the given view.
    pub(crate) fn seen(table: Arc<Table>, view: View) -> Self {
        if let View::Members(_) = view {
            let sources = [Source::Key, Source::Type, Source::Name, Source::Content, Source::Score];
            return Self::of(table, view, sources.into());
        }
        let options = &table.options;
        let mut sources = vec![Source::Key];
        if options.kind == TableKind::Versioned {
            sources.push(Source::Version);
        }
        sources.extend(declared_columns(&table).cloned().map(Source::Member));
        sources.push(Source::Value);
        if view == View::States {
            sources.push(Source::State);
        }
        Self::of(table, view, sources)
    }

    /// Replaces the columns with those of a schema, followed by the hidden ones that are `named`.
    pub(crate) fn with_schema(self, schema: &Arc<TableSchema>, named: &[&str]) -> Self {
        let Self { table, view, sources, .. } = self;
        let others = sources.into_iter().filter(|source| match source {
            Source::Member(_) => false,
            Source::Key if schema.key == Key::Opaque => true,
            Source::Version if view == View::Versions => true,
            _ => named.contains(&source.name()),
        });
        let sources = schema.mirror().into_iter().map(Source::Member).chain(others).collect();
        Self { typed: Some(Arc::clone(schema)), ..Self::of(table, view, sources) }
    }

    /// Adds a typed column of a monoid table. Returns `None` if the table cannot have this column,
    /// or the relation already has it.
    pub(crate) fn with_state_column(&self, name: &str) -> Option<Self> {
        let column = StateColumn::named(&self.table, name)?;
        if self.sources.iter().any(|source| source.name() == name) {
            return None;
        }
        let mut sources = self.sources.clone();
        sources.push(Source::Number(column));
        Some(Self::of(Arc::clone(&self.table), self.view, sources))
    }

    /// Gives the scans this alias.
    pub(crate) fn with_alias(self, alias: Option<String>) -> Self {
        Self { alias, ..self }
    }

    /// The sources of the columns, in the order of `*`.
    pub(crate) fn into_sources(self) -> Vec<Source> {
        self.sources
    }

    fn of(table: Arc<Table>, view: View, sources: Vec<Source>) -> Self {
        let fields: Vec<_> = sources.iter().map(Source::field).collect();
        Self {
            table,
            typed: None,
            view,
            schema: Arc::new(Schema::new(fields)),
            sources,
            alias: None,
        }
    }

    /// The leaf of a plan, which reads these columns of the keys that can match the filters.
    pub(crate) fn leaf(
        &self,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let all = || (0..self.sources.len()).collect();
        let projection = projection.map_or_else(all, <[usize]>::to_vec);
        let schema = Arc::new(self.schema.project(&projection)?);
        let sources = projection.iter().filter_map(|at| self.sources.get(*at).cloned()).collect();
        let table = Arc::clone(&self.table);
        let (view, keys) = (self.view, keys::range_of(filters));
        let alias = self.alias.clone();
        let scan = Scan { table, typed: self.typed.clone(), view, sources, keys, limit, alias };
        Ok(Leaf::of(scan, schema, PARTITIONS))
    }
}

impl Source {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Key => KEY,
            Self::Version => VERSION,
            Self::Value | Self::Content => VALUE,
            Self::State => STATE,
            Self::Type => TYPE,
            Self::Name => MEMBER,
            Self::Score => SCORE,
            Self::Number(column) => &column.name,
            Self::Member(column) => &column.name,
        }
    }

    pub(crate) fn field(&self) -> Field {
        match self {
            Self::Key => Field::new(KEY, DataType::Utf8, false),
            Self::Version => Field::new(VERSION, INSTANT, false),
            Self::Value => Field::new(VALUE, DataType::Utf8, false),
            Self::State => Field::new(STATE, DataType::Binary, false),
            Self::Type | Self::Name => Field::new(self.name(), DataType::Utf8, false),
            Self::Content => Field::new(VALUE, DataType::Utf8, true),
            Self::Score => Field::new(SCORE, DataType::Float64, true),
            Self::Member(Column { name, column_type, .. })
            | Self::Number(StateColumn { name, column_type, .. }) => {
                let data_type = match *column_type {
                    ColumnType::Boolean => DataType::Boolean,
                    ColumnType::Integer => DataType::Int64,
                    ColumnType::Float => DataType::Float64,
                    ColumnType::Timestamp => INSTANT,
                    ColumnType::Date => DataType::Date32,
                    ColumnType::Decimal(decimal) => decimal_type(decimal),
                    ColumnType::Text | ColumnType::Json => DataType::Utf8,
                };
                // A row that is written later may omit a column that all imported rows had.
                Field::new(name, data_type, true)
            }
        }
    }
}

/// Returns the Arrow type of a decimal column.
pub(crate) const fn decimal_type(decimal: DecimalType) -> DataType {
    DataType::Decimal128(decimal.precision(), decimal.scale().cast_signed())
}

impl TableProvider for Relation {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        // The stored keys of a service differ from their text and sort differently, so only single
        // keys can be looked up.
        let bounds_keys = match self.table.options.partition.has_components() {
            true => keys::names_key,
            false => keys::bounds_keys,
        };
        let pushed = |filter: &&Expr| match bounds_keys(filter) {
            // The bounds may be wider than the filter.
            true => TableProviderFilterPushDown::Inexact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(pushed).collect())
    }

    // Not an `async fn`: the compiler would prove again that the future is `Send`, through every
    // type that an expression can hold, which takes seconds.
    fn scan<'life0, 'life1, 'life2, 'life3, 'async_trait>(
        &'life0 self,
        _state: &'life1 dyn Session,
        projection: Option<&'life2 [usize]>,
        filters: &'life3 [Expr],
        limit: Option<usize>,
    ) -> Pin<Box<dyn Future<Output = Result<Arc<dyn ExecutionPlan>>> + Send + 'async_trait>>
    where
        'life0: 'async_trait,
        'life1: 'async_trait,
        'life2: 'async_trait,
        'life3: 'async_trait,
        Self: 'async_trait,
    {
        Box::pin(ready(self.leaf(projection, filters, limit)))
    }
}

/// A table scan, which is the leaf of every stage. When the stage runs, the rows of a shard replace
/// it.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    pub(crate) table: Arc<Table>,
    /// The schema for which the scan of a typed table was planned.
    pub(crate) typed: Option<Arc<TableSchema>>,
    pub(crate) view: View,
    /// Where each column comes from.
    pub(crate) sources: Vec<Source>,
    /// The keys that can match the query.
    pub(crate) keys: KeyRange,
    /// The number of rows after which the scan of a shard can stop.
    pub(crate) limit: Option<usize>,
    /// The client's name for the table, on the node that plans a translated query.
    pub(crate) alias: Option<String>,
}

impl Scan {
    /// The declared columns that the scan reads.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Column> {
        self.sources.iter().filter_map(|source| match source {
            Source::Member(column) => Some(column),
            _ => None,
        })
    }

    /// Whether `_key` is the stored key. The keys of services are stored as other bytes, in another
    /// order, so only single keys can be looked up.
    pub(crate) fn has_plain_keys(&self) -> bool {
        !self.table.options.partition.has_components()
    }
}

impl fmt::Display for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.sources.iter().map(Source::name).collect();
        write!(f, "table={}, columns=[{}]{}", self.table.name, names.join(", "), self.view)?;
        keys::describe(&self.keys, f)?;
        match self.limit {
            Some(limit) => write!(f, ", limit={limit}"),
            None => Ok(()),
        }
    }
}

impl Origin for Scan {
    const NAME: &'static str = "Scan";

    fn rows(
        &self,
        _: &SchemaRef,
        _: usize,
        _: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        internal_err!("the scan of {} is not part of any stage", self.table.name)
    }
}
