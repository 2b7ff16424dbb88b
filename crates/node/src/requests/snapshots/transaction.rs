//! The snapshot of all tables that a transaction reads above `read committed`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use breccia_lookup::{Refusal, Reply, Request};
use breccia_ring::slot_of;
use breccia_router::{Consistency, without_margin};
use breccia_shard::unique::{ENTRIES, EntryId};
use breccia_types::edit::{Edited, Guard, UniqueValue};
use breccia_types::kv::Row;
use breccia_types::redis::Database;
use breccia_types::reduce::{KeyRange, Scope};
use breccia_types::table::RowKind;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, Table, TableId};
use bytes::Bytes;
use parking_lot::Mutex;

use super::Snapshots;
use super::exports::Export;
use super::reads::ReadSet;
use super::rows::RowView;
use super::validation::SnapshotValidator;
use super::wire::SnapshotRequest;
use crate::base::context;
use crate::node::Node;
use crate::requests::spills::OwnSpills;
use crate::transactions::{TableStep, Transactions};

/// The id and the schema's revision of each table, by its name.
pub(super) type Tables = BTreeMap<String, (TableId, Option<u64>)>;

/// One snapshot of all shards, against which a commit can be validated.
#[doc(hidden)]
pub struct TransactionSnapshot {
    pub(super) snapshots: Arc<Snapshots>,
    /// The tables from just before the snapshot was taken.
    pub(super) tables: Arc<Tables>,
    has_read: Arc<AtomicBool>,
    /// `None` unless the transaction is serializable.
    reads: Option<Arc<Mutex<ReadSet>>>,
    /// The registration under which other transactions can import the snapshot.
    pub(super) export: OnceLock<Export>,
}

impl TransactionSnapshot {
    /// Takes a snapshot that has the permissions of a node handle.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if any shard is.
    pub async fn take(node: &Node, is_serializable: bool) -> Result<Self, RequestError> {
        let node = node.reading(Consistency::Linearizable);
        let state = node.inner.shared.view.known_state()?;
        let live = state.tables.values().map(Arc::as_ref);
        let all = live.chain(state.previous.values().map(|it| &it.table));
        let describe = |table: &Table| {
            (table.name.clone(), (table.id, state.schema(table.id).map(|it| it.revision)))
        };
        let tables = all.clone().map(describe).collect();
        let versioned = all.filter(|table| table.options.kind.row_kind() == RowKind::Versioned);
        let request =
            SnapshotRequest::TakeAll(versioned.map(|it| it.id).collect(), context::lock_timeout());
        let carrier = [Arc::clone(&node.inner.redis)];
        let taken =
            Snapshots::take_with(&node, &carrier, request, &node.all_shards(), &scope()).await;
        let snapshots = taken.map_err(|error| node.access().reasons().of(error))?;
        Ok(Self::new(snapshots, tables, is_serializable))
    }

    pub(super) fn new(snapshots: Snapshots, tables: Tables, is_serializable: bool) -> Self {
        Self {
            snapshots: Arc::new(snapshots),
            tables: Arc::new(tables),
            has_read: Arc::default(),
            reads: is_serializable.then(Arc::default),
            export: OnceLock::new(),
        }
    }

    /// Returns the same snapshot with the transaction's spills laid over it. Its reads count for this
    /// one, which alone can be exported or validated.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if a holder lacks the snapshot or the spills.
    pub async fn with_spills(&self, own: OwnSpills) -> Result<Self, RequestError> {
        let node = &self.snapshots.node;
        let mut snapshots = Snapshots::empty(node);
        self.snapshots.reads.send_replace(());
        let sharing = snapshots.share(self.snapshots.leases.values().copied().collect(), own);
        sharing.await.map_err(|error| node.access().reasons().of(error))?;
        Ok(Self {
            snapshots: Arc::new(snapshots),
            tables: Arc::clone(&self.tables),
            has_read: Arc::clone(&self.has_read),
            reads: self.reads.clone(),
            export: OnceLock::new(),
        })
    }

    /// Whether a table had this name and this revision of its schema when the snapshot was taken.
    /// No other table may be read.
    #[must_use]
    pub fn has(&self, table: TableId, name: &str, revision: Option<u64>) -> bool {
        Database::of_table(table).is_some() || self.tables.get(name) == Some(&(table, revision))
    }

    /// Whether the transaction, or one that shares the snapshot, may have read any rows.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.has_read.load(Ordering::Relaxed) || self.export.get().is_some()
    }

    /// The memory that the recorded reads take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.reads.as_ref().map_or(0, |reads| reads.lock().bytes)
    }

    /// The states of the shards. A reader must call [`TransactionSnapshot::record`] first.
    #[must_use]
    pub fn states(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Records that the transaction depends on all rows with these keys.
    pub fn record(&self, table: &Table, ranges: &[KeyRange]) {
        self.add(|reads| {
            for keys in ranges {
                for shard in self.snapshots.shards_of(table, keys) {
                    reads.add_range(shard, table.id, keys);
                }
            }
        });
    }

    /// Records that the transaction depends on which rows have these unique values.
    pub fn record_unique(&self, table: TableId, values: &[UniqueValue]) {
        self.add(|reads| {
            for &value in values {
                let key = EntryId { table, value }.key();
                let shard = self.snapshots.shard_of(slot_of(ENTRIES.partition, &key));
                reads.add_key(shard, ENTRIES.table.id, &key);
            }
        });
    }

    /// Answers and records selections. No permission is checked.
    ///
    /// # Errors
    /// As [`Snapshots::select`].
    pub async fn select(&self, request: &Request) -> Reply {
        if !request.shards.iter().all(|(shard, _)| self.snapshots.leases.contains_key(shard)) {
            return Err(Refusal::Unsupported);
        }
        self.add(|reads| reads.add_request(request));
        self.snapshots.select(&self.snapshots.node.inner.redis, request, &scope()).await
    }

    /// Reads and records the rows with some stored keys, with the permissions of a node handle.
    ///
    /// # Errors
    /// As [`Node::multi_get_all`].
    pub async fn get(
        &self,
        node: &Node,
        table: &Table,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<Row>>, RequestError> {
        self.add(|reads| {
            for key in keys {
                let shard = self.snapshots.shard_of(slot_of(table.options.partition, key));
                reads.add_key(shard, table.id, key);
            }
        });
        let view = RowView::Transaction(Arc::clone(&self.snapshots));
        let node = Node { view: Some(Arc::new(view)), ..node.clone() };
        node.multi_get_all(table, keys, bytes_max).await
    }

    /// Commits steps or spills, of which there must be some, unless another commit since the snapshot has
    /// written one of their rows, or changed a result of a serializable transaction.
    ///
    /// # Errors
    /// [`RequestError::GuardFailed`] for such a conflict, or as
    /// [`Transactions::edit`](crate::Transactions::edit).
    pub async fn commit(
        &self,
        transactions: Transactions<'_>,
        steps: Vec<TableStep>,
    ) -> Result<Edited, RequestError> {
        let mut reads = self.reads.as_ref().map(|it| it.lock().shards.clone()).unwrap_or_default();
        let mut referenced = BTreeMap::<_, Vec<_>>::new();
        for TableStep { table, step } in &steps {
            let Some(key) = step.key() else { continue };
            let shard = self.snapshots.shard_of(slot_of(table.options.partition, key));
            if matches!(step, Step::Edit(edit) if edit.guard == Guard::Exists) {
                referenced.entry(shard).or_default().push((table.id, key.clone()));
            } else if let Some(own) = reads.get_mut(&shard) {
                own.keys.remove(&(table.id, key.clone()));
            }
        }
        reads.retain(|_, own| !own.is_empty());
        let snapshots = Arc::clone(&self.snapshots);
        let validator = SnapshotValidator { snapshots, reads, referenced };
        transactions.edit_validated(steps, Arc::new(validator)).await
    }

    fn add(&self, add: impl FnOnce(&mut ReadSet)) {
        self.has_read.store(true, Ordering::Relaxed);
        if let Some(reads) = &self.reads {
            add(&mut reads.lock());
        }
    }
}

impl fmt::Debug for TransactionSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionSnapshot").finish_non_exhaustive()
    }
}

/// The scope of a request that may take the rest of its caller's time.
pub(super) fn scope() -> Scope {
    Scope { within: without_margin(context::time_left()), ..Scope::default() }
}
