//! Compares the rows of a prepared transaction with what a shard has written since its snapshot.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::{Matcher, Request, Selection};
use breccia_router::LocalError;
use breccia_schema::committed_revision;
use breccia_shard::schema_rules::revision_in;
use breccia_shard::transactions::spills::{Spill, Spills};
use breccia_store::{HeldSnapshot, Pending, StoreError, Transaction, key, row};
use breccia_types::kv::KvWrite;
use breccia_types::table::{RowKind, TableRef, UNIQUE_ENTRIES_TABLE_ID};
use breccia_types::{RequestError, TableId, Timestamp};
use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::pin::Pin;
use super::reads::ShardReads;
use super::wire::{Validation, Verdict};
use crate::requests::local::{LocalExecutor, malformed};
use crate::storage::history::Writes;

/// How often a validation that waits for the log checks that the replica still exists.
const REPLICA_POLL: Duration = Duration::from_millis(50);

/// The rows of other transactions, and those that the validated one has locked.
struct Evidence {
    locked: BTreeSet<(TableId, Bytes)>,
    prepared: Vec<(TableId, Bytes, KvWrite)>,
    written: Writes,
    /// The spills of the validated transaction, and those of others that may commit before it.
    own_spills: Vec<Spill>,
    other_spills: Vec<Spill>,
}

/// The value that a write gives its row.
#[derive(Clone, Copy)]
enum NewValue<'a> {
    Put(&'a [u8]),
    Deleted,
    Unknown,
}

/// The reads of one shard, ready for testing writes.
struct Dependencies<'a> {
    reads: &'a ShardReads,
    matchers: BTreeMap<TableId, Vec<Matcher<'a>>>,
    snapshot: Arc<dyn HeldSnapshot>,
}

impl Pin {
    /// Waits until this replica has applied all commands before the validation's time. Timestamps
    /// increase along the log, so a follower can tell that as well as the leader.
    pub(crate) async fn validate(
        self: Arc<Self>,
        local: &LocalExecutor,
        validation: Validation,
    ) -> Result<Verdict, LocalError> {
        let data = &self.shard.data;
        loop {
            let mut advanced = pin!(data.history.advanced.notified());
            advanced.as_mut().enable();
            let is_current =
                local.shards.load().get(&data.id).is_some_and(|it| Arc::ptr_eq(&it.data, data));
            let has_ended = !is_current || data.is_sealed() || data.health.quarantined().is_some();
            if has_ended {
                return Ok(Verdict::Unknown);
            }
            if data.history.applied() >= validation.until {
                break;
            }
            let _ = timeout(REPLICA_POLL, advanced).await;
        }
        let Some(evidence) = self.evidence(&validation) else { return Ok(Verdict::Unknown) };
        let reads = validation.reads;
        let mut requests = Vec::new();
        for encoded in &reads.searches {
            requests.push(Request::decode(encoded.clone()).map_err(malformed)?);
        }
        let judge = move || -> Result<bool, StoreError> {
            let rows = reads.keys.iter().chain(&evidence.locked);
            Ok(self.has_conflict(&evidence, &reads, &requests)?
                || self.has_expired(rows, validation.until)?)
        };
        let found = spawn_blocking(judge).await.map_err(malformed)?;
        let found = found.map_err(|error| RequestError::Storage { reason: error.to_string() })?;
        Ok(if found { Verdict::Conflict } else { Verdict::Valid })
    }

    /// A write leaves the locks only after the history has it, so this order misses none.
    fn evidence(&self, validation: &Validation) -> Option<Evidence> {
        let mut locked = BTreeSet::new();
        let mut prepared = Vec::new();
        let locks = self.shard.data.locks().read();
        let spills = locks.spills().iter().filter(|it| it.prepared_at().is_some());
        let spills = spills.filter(|it| it.prepared_at() < Some(validation.until)).cloned();
        let (own_spills, other_spills) =
            spills.partition(|spill| spill.attempt() == Some(validation.attempt));
        for part in locks.parts() {
            if part.attempt == validation.attempt {
                // The prepare has already checked the unique values.
                let rows = part.keys().filter(|(table, _)| *table != UNIQUE_ENTRIES_TABLE_ID);
                locked.extend(rows.map(|(table, key)| (table, key.clone())));
            } else if part.prepared_at < validation.until && !validation.reads.is_empty() {
                let writes = part.writes();
                prepared.extend(writes.map(|(of, key, write)| (of, key.clone(), write.clone())));
            }
        }
        drop(locks);
        for row in &validation.referenced {
            locked.remove(row);
        }
        let written = self.mark.as_ref()?.writes()?;
        Some(Evidence { locked, prepared, written, own_spills, other_spills })
    }

    fn has_conflict(
        &self,
        Evidence { locked, prepared, written, own_spills, other_spills }: &Evidence,
        reads: &ShardReads,
        requests: &[Request],
    ) -> Result<bool, StoreError> {
        let selections = requests.iter().flat_map(|request| request.selections.iter());
        let mut dependencies = Dependencies::new(reads, selections.clone(), self.read().rows);
        let mut tables = dependencies.tables();
        if self.misses_spill(other_spills, &tables)? {
            return Ok(true);
        }
        tables.extend(own_spills.iter().map(|spill| spill.table.id));
        tables.extend(locked.iter().map(|(table, _)| *table));
        let is_replaced = |table: &TableId| self.shard.data.check_table(*table).is_err();
        if tables.iter().any(|table| written.tables.contains(table) || is_replaced(table)) {
            return Ok(true);
        }
        if written.batches.is_empty() && prepared.is_empty() {
            return Ok(false);
        }
        let engine = self.shard.data.engine();
        for Selection { shape, .. } in selections {
            // A filter would not find the members of rows in the form of another schema.
            if revision_in(engine.as_ref(), shape.owner)?.map(committed_revision) != shape.revision
            {
                return Ok(true);
            }
        }
        for (raw, pending) in written.batches.iter().flat_map(|batch| &batch.rows) {
            let Some(table) = key::table_of(raw).filter(|it| tables.contains(it)) else { continue };
            let Some(key) = self.key_of(table, raw) else { return Ok(true) };
            let row = (table, Bytes::from(key.into_owned()));
            for spill in own_spills.iter().filter(|spill| spill.table.id == table) {
                if spill.write_of(table, &row.1, &|raw| engine.get(raw))?.is_some() {
                    return Ok(true);
                }
            }
            if locked.contains(&row) || dependencies.include(&row, NewValue::stored(pending)?)? {
                return Ok(true);
            }
        }
        for (table, key, write) in prepared {
            if dependencies.include(&(*table, key.clone()), NewValue::of(write))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether one of these spills writes to one of these tables, but is not part of the snapshot.
    /// The history has its rows only once they are drained.
    fn misses_spill(
        &self,
        spills: &[Spill],
        tables: &BTreeSet<TableId>,
    ) -> Result<bool, StoreError> {
        let mut spills =
            spills.iter().filter(|spill| tables.iter().any(|it| spill.covers(*it))).peekable();
        if spills.peek().is_none() {
            return Ok(false);
        }
        let pinned = Spills::read(self.read().rows.reader())?;
        Ok(spills.any(|spill| pinned.get(spill.id).is_none_or(|it| it.decided_at().is_none())))
    }

    /// Whether one of these rows of the snapshot expires before `until`, which no history shows.
    fn has_expired<'r>(
        &self,
        rows: impl Iterator<Item = &'r (TableId, Bytes)>,
        until: Timestamp,
    ) -> Result<bool, StoreError> {
        let snapshot = self.read().rows;
        let mut stored = Transaction::new(snapshot.reader());
        stored.begin(snapshot.now());
        for (id, key) in rows {
            let kind = if self.is_versioned(*id) { RowKind::Versioned } else { RowKind::Plain };
            let row = stored.get(TableRef::new(*id, kind), key)?;
            if row.and_then(|row| row.expires_at).is_some_and(|at| at < until) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn key_of<'r>(&self, table: TableId, raw: &'r [u8]) -> Option<Cow<'r, [u8]>> {
        if self.is_versioned(table) {
            key::key_of_versions(key::split_version(raw)?.0).map(Cow::Owned)
        } else {
            key::key_of_row(raw).map(Cow::Borrowed)
        }
    }
}

impl<'a> NewValue<'a> {
    fn stored(pending: &'a Pending) -> Result<Self, StoreError> {
        Ok(match pending {
            Pending::Put(stored) => {
                stored.get(row::decode_head(stored)?.bytes..).map_or(Self::Unknown, Self::Put)
            }
            Pending::Delete => Self::Deleted,
            Pending::Merge(_) => Self::Unknown,
        })
    }

    fn of(write: &'a KvWrite) -> Self {
        match write {
            KvWrite::Put { value, .. } => Self::Put(value),
            KvWrite::Delete { .. } => Self::Deleted,
            _ => Self::Unknown,
        }
    }
}

impl<'a> Dependencies<'a> {
    fn new(
        reads: &'a ShardReads,
        selections: impl Iterator<Item = &'a Selection>,
        snapshot: Arc<dyn HeldSnapshot>,
    ) -> Self {
        let mut matchers = BTreeMap::<_, Vec<_>>::new();
        for selection in selections {
            matchers.entry(selection.shape.table.id).or_default().push(Matcher::new(selection));
        }
        Self { reads, matchers, snapshot }
    }

    fn tables(&self) -> BTreeSet<TableId> {
        let keyed = self.reads.keys.iter().map(|(table, _)| *table);
        let ranged = self.reads.ranges.iter().map(|(table, _)| *table);
        keyed.chain(ranged).chain(self.matchers.keys().copied()).collect()
    }

    /// Whether a write could change the result of a read. A search depends on it only if the row
    /// passes the filter with the new value, or with that of the snapshot.
    fn include(&mut self, row: &(TableId, Bytes), new: NewValue<'_>) -> Result<bool, StoreError> {
        let (table, key) = row;
        if self.reads.keys.contains(row)
            || self.reads.ranges.iter().any(|(of, keys)| of == table && keys.contains(key))
        {
            return Ok(true);
        }
        let Some(matchers) = self.matchers.get_mut(table) else { return Ok(false) };
        let mut matchers = Vec::from_iter(matchers.iter_mut().filter(|it| it.covers(key)));
        if matchers.is_empty() {
            return Ok(false);
        }
        if matches!(new, NewValue::Unknown) || !matchers.iter().all(|it| it.can_test()) {
            return Ok(true);
        }
        let mut passes = |value: &[u8]| matchers.iter_mut().any(|it| it.may_pass(key, value));
        if matches!(new, NewValue::Put(value) if passes(value)) {
            return Ok(true);
        }
        let Some(old) = self.snapshot.reader().get(&key::row(*table, key))? else {
            return Ok(false);
        };
        Ok(row::decode(old, Timestamp::MIN)?.is_some_and(|old| passes(&old.value)))
    }
}
