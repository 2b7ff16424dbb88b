//! The short path, which runs lookups by key and by index without DataFusion's planner.
//!
//! A statement is recognized (`syntax`) and compiled for its table (`statement`) once. Each
//! execution supplies its values (`bind`), and then either gets the listed keys or sends one
//! reduction to the shards (`indexed`).
//!
//! The short path reports no errors. Whenever it fails, or might differ from the full path, it
//! returns `None`, and the query starts again on the full path.

mod bind;
mod condition;
mod datum;
mod indexed;
mod selection;
mod statement;
mod syntax;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::Node;
use breccia_store::RowRef;
use breccia_types::access::Keys;
use breccia_types::reduce::{Coverage, Gaps, KeyRange, Misfits, Read, Scope};
use breccia_types::{AccessMode, Level, Right, Table};
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use futures::FutureExt;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::indexed::IndexedSelection;
use self::selection::{Collector, Match, Selection};
use self::statement::{Statement, Statements};
use crate::admission::Turns;
use crate::limits::{QUERIES_WAITING_MAX, SHORT_BYTES_MAX, SHORT_LOOKUPS_AT_ONCE, SHORT_TIME_MAX};
use crate::memory::{Memory, Role};
use crate::parameter::Parameter;
use crate::query::Asked;

/// The complete result of a query that has taken the short path.
#[derive(Debug)]
pub struct ShortAnswer {
    /// The rows, of which there may be none.
    pub batch: RecordBatch,
    /// The shards and rows that were read.
    pub coverage: Coverage,
    /// The size of the rows that the shards returned, in bytes.
    pub bytes_gathered: usize,
    pub(crate) table: Arc<Table>,
}

/// The state that the short queries of a node share.
#[derive(Debug)]
pub(crate) struct ShortPath {
    statements: Statements,
    lookup_turns: Turns,
    memory: Arc<Memory>,
}

/// How one execution finds its rows.
enum Route {
    Keys { selection: Selection, keys: Vec<Bytes> },
    Index { request: Box<IndexedSelection>, keys: KeyRange },
}

struct Found {
    matches: Vec<Match>,
    coverage: Coverage,
}

impl ShortPath {
    pub(crate) fn new(memory: Arc<Memory>) -> Self {
        let lookup_turns = Turns::new(SHORT_LOOKUPS_AT_ONCE, QUERIES_WAITING_MAX);
        Self { statements: Statements::default(), lookup_turns, memory }
    }

    /// Describes the route of the query in an `explain` statement, if it has one.
    pub(crate) fn explain(
        &self,
        node: &Node,
        sql: &str,
        parameters: &[Parameter],
        asked: &Asked,
    ) -> Option<String> {
        let statement = self.statements.get(node, sql)?;
        Some(match Route::choose(node, &statement, parameters, asked)? {
            Route::Keys { keys, .. } if keys.len() == 1 => "gets 1 key".to_owned(),
            Route::Keys { keys, .. } => format!("gets {} keys", keys.len()),
            Route::Index { request, .. } => format!("looks up the index {}", request.lookup.name()),
        })
    }

    /// See [`Sql::query_short`](crate::Sql::query_short).
    pub(crate) async fn run(
        &self,
        node: &Node,
        sql: &str,
        parameters: &[Parameter],
        asked: &mut Asked,
    ) -> Option<ShortAnswer> {
        let statement = self.statements.get(node, sql).filter(|it| !it.select.is_explain)?;
        let route = Route::choose(node, &statement, parameters, asked)?;
        let began = Instant::now();
        let within = SHORT_TIME_MAX.min(asked.within / 2);
        let answer = timeout_at(began + within, self.follow(node, &statement, route, within)).await;
        answer.ok().flatten().or_else(|| {
            tracing::debug!(table = %statement.table.name, "a query has left the short path");
            asked.within = asked.within.saturating_sub(began.elapsed());
            None
        })
    }

    async fn follow(
        &self,
        node: &Node,
        statement: &Statement,
        route: Route,
        within: Duration,
    ) -> Option<ShortAnswer> {
        let table = Arc::clone(&statement.table);
        // Like any query, this one sees all earlier changes of columns, made through any node.
        if !node.knows_current_tables() {
            node.tables().await.ok()?;
        }
        let current = node.settled_table(&table.name)?;
        if !Arc::ptr_eq(&current, &table) && current != table {
            return None;
        }
        let offset = route.selection().offset;
        let Found { matches, coverage } = match route {
            Route::Keys { selection, keys } => get(node, &table, &selection, &keys).await?,
            Route::Index { request, keys } => {
                let scope = Scope { keys, within, ..Scope::default() };
                // The box keeps the future of a get small.
                self.look_up(node, &table, &request, &scope).boxed().await?
            }
        };
        let batch = statement.batch(matches.get(offset..).unwrap_or_default())?;
        Some(ShortAnswer { batch, coverage, bytes_gathered: Match::bytes_of(&matches), table })
    }

    async fn look_up(
        &self,
        node: &Node,
        table: &Table,
        request: &IndexedSelection,
        scope: &Scope,
    ) -> Option<Found> {
        let _turn = self.lookup_turns.take(scope.within).await.ok()?;
        let account = self.memory.account(Role::Query, scope.within);
        let _memory = account.reserve(SHORT_BYTES_MAX).await.ok()?;
        let meter = Arc::default();
        let (matches, coverage) = node.reduce_with(table, request, scope, &meter).await.ok()?;
        Some(Found { matches: matches?, coverage })
    }
}

impl Route {
    fn choose(
        node: &Node,
        statement: &Statement,
        parameters: &[Parameter],
        asked: &Asked,
    ) -> Option<Self> {
        let table = &statement.table;
        let has_format = !matches!(node.row_formats().of(table.id), Ok(None));
        if has_format || asked.gaps == Gaps::Allow || node.cluster_level() < Level::TABLE_INDEXES {
            return None;
        }
        let selection = bind::bind(statement, parameters, node.clock())?;
        // The reads check permissions themselves, but a denial there would be audited twice.
        let user = node.signed_in().filter(|_| node.access_mode() != AccessMode::Open);
        let may_read =
            |keys: Keys<'_>| user.as_ref().is_none_or(|it| it.may(Right::Read, &table.name, keys));
        if let Some(keys) = selection.listed_keys() {
            let is_allowed = !keys.is_empty() && keys.iter().all(|key| may_read(Keys::One(key)));
            return is_allowed.then_some(Self::Keys { selection, keys });
        }
        let keys = selection.key_range();
        if asked.misfits == Misfits::Refuse || !may_read(Keys::from(&keys)) {
            return None;
        }
        let request = IndexedSelection::choose(selection, table, &node.indexes_of(table.id))?;
        Some(Self::Index { request: Box::new(request), keys })
    }

    fn selection(&self) -> &Selection {
        match self {
            Self::Keys { selection, .. } => selection,
            Self::Index { request, .. } => &request.selection,
        }
    }
}

/// Reads rows by key. Those of one shard come from one snapshot.
async fn get(node: &Node, table: &Table, selection: &Selection, keys: &[Bytes]) -> Option<Found> {
    let rows = match keys {
        [key] => vec![node.get(table, key).await.ok()?],
        _ => node.multi_get_all(table, keys, SHORT_BYTES_MAX).await.ok()?,
    };
    let mut collector = Collector::new(selection);
    let mut read = Read::default();
    for row in rows.iter().flatten() {
        collector.push(RowRef { key: &row.key, value: &row.value, version: row.version }).ok()?;
        read.rows += 1;
        read.bytes += (row.key.len() + row.value.len()) as u64;
    }
    let shards = keys.iter().flat_map(|key| node.shards_of(table, &KeyRange::only(key.clone())));
    let shards_asked = if keys.len() == 1 { 1 } else { BTreeSet::from_iter(shards).len() };
    let coverage = Coverage { shards_asked, missing: Vec::new(), read };
    Some(Found { matches: collector.finish()?, coverage })
}
