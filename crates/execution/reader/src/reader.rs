//! Answers the reads of one execution of a statement, in rounds.
//!
//! Each round reads the present states of its shards. If these do not form one snapshot with those
//! of earlier rounds, all reads are repeated in one round, and then over pinned states.

mod snapshot;
mod unique;

use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::limits::{SELECTED_BYTES_MAX, SELECTED_ROWS_MAX};
use breccia_lookup::{Refusal, Request, Selected, Selection, Skipper, Stamp};
use breccia_node::{Moment, Node, TransactionSnapshot};
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::reading::{
    Access, BYTES_MAX, Fetching, Path, ROWS_MAX, Read, Reader, Retreat,
};
use breccia_postgres_values::{Error, Result, Value};
use breccia_resources::memory::try_charge_read;
use breccia_types::access::Keys;
use breccia_types::{Partition, RequestError, Right, ShardId, Table, TableId};

use self::snapshot::Consistent;
use self::unique::Entries;
use crate::error_of;
use crate::overlay::Overlay;
use crate::plan::{Client, Plan};
use crate::prepared::Prepared;
use crate::route::distinct;

const _: () = assert!(ROWS_MAX <= SELECTED_ROWS_MAX && BYTES_MAX <= SELECTED_BYTES_MAX);

/// How long a query that allows partial results waits before the analytical engine takes over.
const PARTIAL_WITHIN: Duration = Duration::from_millis(500);

/// The [parts](Plan::parts) of all plans of a round. Every read can multiply out lists of values.
const PARTS_MAX: usize = 8 * ROWS_MAX;

/// The settings of one execution.
#[derive(Debug, Default)]
pub struct Options {
    /// The rows of the client's transaction.
    pub overlay: Option<Overlay>,
    /// Whether an unavailable shard leaves the query to the analytical engine, which can omit it.
    pub allows_partial: bool,
    /// Whether some tables may belong to the transaction alone, and so lack their unique entries.
    pub has_own_tables: bool,
    /// Whether a single read needs no snapshot, because each of its rows is locked and verified, and
    /// any row may be skipped.
    pub skips_locked: bool,
    /// The transaction for which leaders omit the locked rows of a table.
    pub skipper: Option<Skipper>,
}

struct NodeReader {
    node: Node,
    options: Options,
    /// Each table, and whether the user may read all its keys.
    tables: Vec<(Arc<Table>, bool)>,
    /// The instants of the present answers, in ascending order of their shards.
    stamps: Vec<(ShardId, Stamp)>,
    /// The shards that have not responded, which the statement does not wait for again.
    unavailable: Vec<(ShardId, RequestError)>,
    /// The entries of the unique values for which the present answers have no row.
    absences: Vec<Entries>,
    consistent: Consistent,
    /// The snapshot of a transaction above `read committed`.
    snapshot: Option<Arc<TransactionSnapshot>>,
    /// Whether a shard has changed between rounds, which is then likely to recur.
    is_contended: bool,
    uses_entries: bool,
    charged_bytes: usize,
}

/// Returns a reader with the permissions and the consistency of a node handle, whose catalog must be
/// current. Returns `None` if the statement needs the analytical engine, which also reports any
/// missing permission.
#[must_use]
pub fn open(
    mut node: Node,
    tables: &[Arc<UserTable>],
    options: Options,
) -> Option<Box<dyn Reader>> {
    node.cluster().is_upgraded().then_some(())?;
    let resolved = tables.iter().map(|table| resolve(&node, table)).collect::<Option<Vec<_>>>()?;
    let mut snapshot = None;
    let mut consistent = Consistent::default();
    if let Some(overlay) = &options.overlay {
        if resolved.iter().any(|(table, _)| overlay.has_spilled(table.id)) {
            node = node.scans().with_spills(overlay.spills());
            consistent.pin();
        }
        for (at, ((table, _), described)) in resolved.iter().zip(tables).enumerate() {
            let revision = described.schema.as_ref().map(|schema| schema.revision);
            let own = overlay.checked_snapshot_of(table, revision).ok()?;
            // One request cannot read both a snapshot and a private copy.
            (at == 0 || own.is_some() == snapshot.is_some()).then_some(())?;
            snapshot = own.cloned();
        }
    }
    Some(Box::new(NodeReader {
        tables: resolved,
        snapshot,
        stamps: Vec::new(),
        unavailable: Vec::new(),
        absences: Vec::new(),
        consistent,
        is_contended: false,
        uses_entries: !options.has_own_tables,
        charged_bytes: 0,
        node,
        options,
    }))
}

fn resolve(node: &Node, described: &UserTable) -> Option<(Arc<Table>, bool)> {
    let table = node.catalog().settled_table(&described.name)?;
    let is_supported = table.id.get() == described.id
        && match &described.schema {
            Some(schema) => schema.is_enforced(),
            None => matches!(node.row_formats().of(table.id), Ok(None)),
        };
    let reads_all = node.access().may_read(&table.name, Keys::ALL);
    let reads_some = || {
        node.access()
            .signed_in()
            .is_some_and(|it| !it.prefixes(Right::Read, &table.name).is_empty())
    };
    (is_supported && (reads_all || reads_some())).then_some((table, reads_all))
}

impl Reader for NodeReader {
    fn may_be_small(&self, table: &UserTable) -> bool {
        self.node.scans().may_be_small(TableId::new(table.id))
    }

    fn fetch<'a>(&'a mut self, reads: &'a mut [Read]) -> Fetching<'a> {
        Box::pin(async move {
            let mut starts_over =
                self.is_contended || !reads.iter().any(|read| matches!(read.found, Some(Ok(_))));
            loop {
                if starts_over {
                    self.forget(reads);
                }
                match self.round(reads).await {
                    Ok(true) => return self.charge(reads),
                    Err(retreat) if !self.consistent.is_outgrown() => return Err(retreat),
                    _ => {}
                }
                self.is_contended = !self.consistent.is_pinning();
                starts_over = true;
            }
        })
    }

    fn shards(&self, access: &Access) -> usize {
        let all = self.node.placement().shards().count();
        let key = access.table.primary_key();
        // A read that is not ordered by the first column of a longer key has a value for it.
        let has_prefix = key.len() > 1 && access.order.first().map(|it| &it.column) != key.first();
        match access.path {
            Path::Key => 1,
            Path::Unique(_) => all.min(2),
            Path::KeyRange if has_prefix && access.table.partition != Partition::WholeKey => 1,
            Path::KeyRange | Path::Index(_) | Path::Whole => all,
        }
    }
}

impl NodeReader {
    fn forget(&mut self, reads: &mut [Read]) {
        self.stamps.clear();
        self.consistent.start_over();
        self.absences.clear();
        for read in reads {
            read.found.take_if(|found| found.is_ok());
        }
    }

    /// Answers the open reads. Returns `false` if the answers are not of one snapshot.
    async fn round(&mut self, reads: &mut [Read]) -> Result<bool, Retreat> {
        let mut plans = self.plan(reads)?;
        // The rarer cases are boxed, so that the future of every read does not grow.
        let mut entries = Vec::new();
        if plans.iter().any(|plan| !plan.entries.is_empty()) {
            entries = Box::pin(self.follow_entries(&mut plans)).await?;
        }
        // A row must not be older than the entry that names it.
        let has_entries = !(entries.is_empty() && self.absences.is_empty());
        let moment = if has_entries { Moment::Present } else { Moment::Stamped };
        let selections = selections(&mut plans, self.options.skipper);
        let Selected { stamps, answers, .. } = self.select(selections, moment).await?;
        let has_read_rows = !stamps.is_empty();
        let needs_snapshot = !(self.options.skips_locked && reads.len() == 1);
        if !self.observe(stamps)? || (needs_snapshot && !self.consistent.check(&self.node)) {
            return Ok(false);
        }
        for answer in answers {
            plans.get_mut(answer.id).ok_or(Retreat::Unsupported)?.accept(answer);
        }
        entries.retain(|it: &Entries| plans.get(it.plan).is_some_and(Plan::misses_value));
        self.absences.append(&mut entries);
        if has_read_rows
            && self.snapshot.is_none()
            && !self.absences.is_empty()
            && !Box::pin(self.confirm_absences()).await?
        {
            self.uses_entries = false;
            return Ok(false);
        }
        for mut plan in plans {
            plan.error = plan.error.take().or_else(|| self.failure_of(&plan.shards));
            let read = reads.get_mut(plan.position).ok_or(Retreat::Unsupported)?;
            read.found = Some(plan.finish());
        }
        Ok(true)
    }

    fn plan(&self, reads: &[Read]) -> Result<Vec<Plan>, Retreat> {
        let open = reads.iter().enumerate().filter(|(_, read)| read.found.is_none());
        let mut parts = 0;
        let plan = |(position, read): (usize, &Read)| {
            let found =
                self.tables.iter().find(|(table, _)| table.id.get() == read.access.table.id);
            let (table, reads_all) = found.ok_or(Retreat::Unsupported)?;
            let prepared =
                Prepared::of(&read.access, table, &self.node).ok_or(Retreat::Unsupported)?;
            let client = Client {
                node: &self.node,
                overlay: self.options.overlay.as_ref(),
                reads_all: *reads_all,
                uses_entries: self.uses_entries,
            };
            let plan = Plan::new(position, read, prepared, client)?;
            parts += plan.parts();
            (parts <= PARTS_MAX).then_some(plan).ok_or(Retreat::TooLarge)
        };
        open.map(plan).collect()
    }

    async fn select(
        &mut self,
        selections: Vec<Selection>,
        moment: Moment,
    ) -> Result<Selected, Retreat> {
        let mut shards = distinct(selections.iter().flat_map(|it| it.search.shards()));
        shards.retain(|shard| self.unavailable.iter().all(|(failed, _)| failed != shard));
        let shards = Vec::from_iter(shards.into_iter().map(|shard| (shard, self.stamp_of(shard))));
        let request = Request { shards, selections: selections.into() };
        let within = self.options.allows_partial.then_some(PARTIAL_WITHIN);
        let reply = if let Some(snapshot) = &self.snapshot {
            Box::pin(snapshot.select(&request)).await
        } else if self.consistent.is_pinning() {
            Box::pin(self.select_pinned(&request, within)).await
        } else {
            self.consistent.begin();
            let reply =
                self.node.scans().select(request, moment, within, &mut self.unavailable).await;
            reply.inspect(|selected| self.consistent.add(selected))
        };
        match reply {
            Ok(_) if within.is_some() && !self.unavailable.is_empty() => Err(Retreat::Unsupported),
            Ok(selected) => Ok(selected),
            Err(Refusal::TooLarge | Refusal::NotSmall(_)) => Err(Retreat::TooLarge),
            Err(Refusal::Unsupported) => Err(Retreat::Unsupported),
        }
    }

    fn stamp_of(&self, shard: ShardId) -> Option<Stamp> {
        let at = self.stamps.binary_search_by_key(&shard, |(shard, _)| *shard).ok()?;
        self.stamps.get(at).map(|(_, stamp)| *stamp)
    }

    /// Records the instants of a round. Returns `false` if a shard was read at another one before.
    fn observe(&mut self, mut stamps: Vec<(ShardId, Stamp)>) -> Result<bool, Retreat> {
        if stamps.iter().any(|(shard, stamp)| self.stamp_of(*shard).is_some_and(|it| it != *stamp))
        {
            return Ok(false);
        }
        stamps.append(&mut self.stamps);
        stamps.sort_unstable_by_key(|(shard, _)| *shard);
        stamps.dedup();
        self.stamps = stamps;
        if self.stamps.len() > 1 {
            // The statement may have read a shard before a split, and its child afterward.
            let placement = self.node.placement();
            if self.stamps.iter().any(|(shard, _)| placement.has_ended(*shard)) {
                return Err(Retreat::Unsupported);
            }
        }
        Ok(true)
    }

    fn failure_of(&self, shards: &[ShardId]) -> Option<Error> {
        let failed = self.unavailable.iter().find(|(shard, _)| shards.contains(shard));
        failed.map(|(_, error)| error_of(error))
    }

    /// Checks the size of all answers, and charges their memory to the current request.
    fn charge(&mut self, reads: &[Read]) -> Result<(), Retreat> {
        let rows = reads
            .iter()
            .filter_map(|read| read.found.as_ref()?.as_ref().ok())
            .flat_map(|it| &it.rows);
        let bytes: usize = rows.clone().flatten().map(Value::size_bytes).sum();
        if rows.count() > ROWS_MAX || bytes > BYTES_MAX {
            return Err(Retreat::TooLarge);
        }
        // The analytical engine can wait for memory.
        if !try_charge_read(bytes.saturating_sub(self.charged_bytes)) {
            return Err(Retreat::Unsupported);
        }
        self.charged_bytes = self.charged_bytes.max(bytes);
        Ok(())
    }
}

/// The id of a selection is the position of its plan.
fn selections(plans: &mut [Plan], skipper: Option<Skipper>) -> Vec<Selection> {
    plans.iter_mut().enumerate().filter_map(|(id, plan)| plan.selection(id, skipper)).collect()
}
