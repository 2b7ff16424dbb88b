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
mod typed;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::Node;
use breccia_store::RowRef;
use breccia_types::access::Keys;
use breccia_types::reduce::{Coverage, Gaps, KeyRange, Read, Scope};
use breccia_types::{Right, Table};
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use futures::FutureExt;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::indexed::IndexedSelection;
use self::selection::{Collector, Match, Selection};
use self::statement::{Statement, Statements};
use crate::admission::Turns;
use crate::limits::{
    QUERIES_WAITING_MAX, SHORT_BYTES_MAX, SHORT_LOOKUPS_AT_ONCE, SHORT_ROWS_MAX, SHORT_TIME_MAX,
};
use crate::memory::{Memory, Role};
use crate::overlay::{Overlay, row_of};
use crate::parameter::Parameter;
use crate::query::Asked;
use crate::ranges::{KeySet, hull};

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
            Route::Index { request, .. } => match &request.lookup {
                Some(lookup) => format!("looks up the index {}", lookup.name()),
                None => "reads a range of the primary key".to_owned(),
            },
        })
    }

    /// See [`Sql::query_short`](crate::Sql::query_short).
    pub(crate) async fn run(
        &self,
        node: &Node,
        overlay: Option<&Overlay>,
        sql: &str,
        parameters: &[Parameter],
        asked: &mut Asked,
    ) -> Option<ShortAnswer> {
        let statement = self.statements.get(node, sql).filter(|it| !it.select.is_explain)?;
        let route = Route::choose(node, &statement, parameters, asked)?;
        let began = Instant::now();
        let within = SHORT_TIME_MAX.min(asked.within / 2);
        let following = self.follow(node, overlay, &statement, route, within);
        let answer = timeout_at(began + within, following).await;
        answer.ok().flatten().or_else(|| {
            tracing::debug!(table = %statement.table.name, "a query has left the short path");
            asked.within = asked.within.saturating_sub(began.elapsed());
            None
        })
    }

    async fn follow(
        &self,
        node: &Node,
        overlay: Option<&Overlay>,
        statement: &Statement,
        route: Route,
        within: Duration,
    ) -> Option<ShortAnswer> {
        let table = Arc::clone(&statement.table);
        if !node.catalog().has_lease() {
            node.catalog().confirm_tables(Gaps::Refuse).boxed().await.ok()?;
        }
        let current = node.catalog().settled_table(&table.name)?;
        if !Arc::ptr_eq(&current, &table) && current != table {
            return None;
        }
        let offset = route.selection().offset;
        let Found { matches, coverage } = match route {
            Route::Keys { selection, keys } => {
                get(node, overlay, statement, &selection, &keys).await?
            }
            Route::Index { request, keys } => {
                if overlay.is_some_and(|overlay| overlay.affects(table.id, &KeySet::of(&keys))) {
                    return None;
                }
                let scope = Scope { keys, within, ..Scope::default() };
                // The box keeps the future of a get small.
                self.look_up(node, &table, &request, &scope).boxed().await?
            }
        };
        if !statement.has_current_schema(node) {
            return None;
        }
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
        let _turn = self.lookup_turns.take(Some(scope.within)).await.ok()?;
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
        if has_format || asked.gaps == Gaps::Allow {
            return None;
        }
        let selection = bind::bind(statement, parameters, node.clock())?;
        // The reads check permissions themselves, but a denial there would be audited twice.
        let user = node.access().signed_in();
        let may_read =
            |keys: Keys<'_>| user.as_ref().is_none_or(|it| it.may(Right::Read, &table.name, keys));
        let typed = statement.typed.as_ref();
        let by_key = typed.and_then(|typed| {
            typed.key.as_ref()?.access(
                &selection.condition(),
                selection.wanted().as_ref(),
                SHORT_BYTES_MAX,
            )
        });
        if let Some(keys) = selection.listed_keys().or_else(|| by_key.as_ref()?.keys.single_keys())
        {
            let is_allowed = (1..=SHORT_ROWS_MAX).contains(&keys.len())
                && keys.iter().all(|key| may_read(Keys::One(key)));
            return is_allowed.then_some(Self::Keys { selection, keys });
        }
        let mut keys = selection.key_range();
        if let Some(by_key) = &by_key {
            keys = hull(&by_key.keys.and(&KeySet::of(&keys)).ranges());
        }
        if typed.is_some_and(|typed| typed.rewriter.is_some()) || !may_read(Keys::from(&keys)) {
            return None;
        }
        let indexes = node.catalog().indexes_of(table.id);
        let request = IndexedSelection::choose(selection, statement, &indexes, by_key)?;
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
async fn get(
    node: &Node,
    overlay: Option<&Overlay>,
    statement: &Statement,
    selection: &Selection,
    keys: &[Bytes],
) -> Option<Found> {
    let table = &*statement.table;
    let is_stored = |key: &Bytes| overlay.is_none_or(|it| it.get(table.id, key).is_none());
    let stored: Cow<'_, [Bytes]> = if keys.iter().all(is_stored) {
        Cow::Borrowed(keys)
    } else {
        keys.iter().filter(|key| is_stored(key)).cloned().collect()
    };
    let mut rows = match (&*stored, overlay) {
        ([], _) => Vec::new(),
        (keys, Some(overlay)) if overlay.is_repeatable() => {
            overlay.reads().read(node, &statement.table, keys).boxed().await.ok()?
        }
        ([key], _) => vec![node.get(table, key).await.ok()?],
        (keys, _) => node.multi_get_all(table, keys, SHORT_BYTES_MAX).await.ok()?,
    };
    if let Some(typed) = &statement.typed {
        // A get also accepts the short spelling of a key, but `_key` does not equal that.
        for (row, key) in rows.iter_mut().zip(stored.iter()) {
            row.take_if(|row| row.key != *key);
        }
        typed.prepare(node, &mut rows).await?;
    }
    if let Some(overlay) = overlay {
        let schema = statement.typed.as_ref().map(|typed| &*typed.schema);
        for key in keys {
            let Some(buffered) = overlay.get(table.id, key) else { continue };
            overlay.read_back(&statement.table, schema, key, buffered).ok()?;
            rows.push(row_of(key, buffered.value.as_ref()));
        }
    }
    let mut collector = Collector::new(selection);
    let mut read = Read::default();
    for row in rows.iter().flatten() {
        collector.push(RowRef { key: &row.key, value: &row.value, version: row.version })?;
        read.rows += 1;
        read.bytes += (row.key.len() + row.value.len()) as u64;
    }
    let shards = keys
        .iter()
        .flat_map(|key| node.reductions().shards_of(table, &KeyRange::only(key.clone())));
    let shards_asked = if keys.len() == 1 { 1 } else { BTreeSet::from_iter(shards).len() };
    let coverage = Coverage { shards_asked, missing: Vec::new(), read };
    Some(Found { matches: collector.finish()?, coverage })
}
