//! Sends [loads](breccia_shard::loads): many rows that this node has checked, as one command.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_ring::slot_of;
use breccia_shard::loads::{Load, Loaded, LoadedRow};
use breccia_shard::typed::RowCodec;
use breccia_shard::unique::ENTRIES;
use breccia_types::access::Keys;
use breccia_types::kv::KvWrite;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{
    Command, Level, Partition, RequestError, RequestId, Right, ShardId, Slot, Table,
};
use bytes::Bytes;

use super::check::{check_key, check_value};
use crate::base::outcome::applied;
use crate::node::Node;

/// A part is one command, for which the other writes of its shard wait.
const PART_BYTES: usize = 256 << 10;
/// Fewer rows of an import are as fast with a command for each.
const IMPORTED_ROWS_MIN: usize = 16;

/// Stores new rows in a plain typed table, or the entries of their unique values.
#[derive(Clone)]
pub struct Loader {
    node: Node,
    table: TableRef,
    partition: Partition,
    revision: Option<u64>,
}

/// The rows of a [`Loader`] for one shard. Sending a part again does not store it twice.
pub struct LoadPart {
    /// The position of each of the part's rows among those that were divided.
    pub positions: Vec<usize>,
    shard: ShardId,
    /// The slot of one of the rows, by which a retry finds its outcome after a split.
    slot: Slot,
    command: Command,
}

impl Loader {
    /// Prepares to store rows that fit this revision of a table's schema.
    #[must_use]
    pub fn of_rows(node: &Node, table: &Table, revision: u64) -> Self {
        let partition = table.options.partition;
        Self { node: node.clone(), table: table.to_ref(), partition, revision: Some(revision) }
    }

    /// Prepares to store entries, in a table that has none that are stale and no other writer.
    #[must_use]
    pub fn of_entries(node: &Node) -> Self {
        Self {
            node: node.clone(),
            table: ENTRIES.table,
            partition: ENTRIES.partition,
            revision: None,
        }
    }

    /// Checks rows against the caller's permissions and the limits.
    ///
    /// # Errors
    /// What [`Node::write`] would report for a put of one of the rows.
    pub fn admit(&self, table: &Table, rows: &[LoadedRow]) -> Result<(), RequestError> {
        let access = self.node.access();
        let user = access.signed_in();
        let may_write_all =
            user.is_none_or(|it| it.prefixes(Right::Write, &table.name).contains(&""));
        if may_write_all {
            access.check_keys(Right::Write, table, Keys::ALL)?;
        }
        rows.iter().try_for_each(|row| {
            if !may_write_all {
                access.check_keys(Right::Write, table, Keys::One(&row.key))?;
            }
            check_key(&row.key).and_then(|()| check_value(&row.value))
        })
    }

    /// Divides the rows at these positions by shard. Of rows with the same key, the later is reported.
    #[must_use]
    pub fn divide(&self, rows: &[LoadedRow], positions: &[usize]) -> Vec<LoadPart> {
        let placement = self.node.placement();
        let mut by_shard: BTreeMap<ShardId, Vec<(usize, &LoadedRow)>> = BTreeMap::new();
        for (at, row) in positions.iter().filter_map(|&at| Some((at, rows.get(at)?))) {
            let shard = placement.shard_of(slot_of(self.partition, &row.key));
            by_shard.entry(shard).or_default().push((at, row));
        }
        let mut parts = Vec::new();
        for (shard, mut rows) in by_shard {
            rows.sort_by(|(_, one), (_, other)| one.key.cmp(&other.key));
            let mut bytes = 0;
            let fits = |(_, row): &&(usize, &LoadedRow), bytes: &mut usize| {
                *bytes += row.key.len() + row.value.len();
                *bytes <= PART_BYTES
            };
            let mut rest = rows.as_slice();
            while let Some(own) =
                rest.split_off(..rest.iter().take_while(|it| fits(it, &mut bytes)).count().max(1))
            {
                parts.push(self.part(shard, own));
                bytes = 0;
            }
        }
        parts
    }

    fn part(&self, shard: ShardId, rows: &[(usize, &LoadedRow)]) -> LoadPart {
        let load = Load { shard, table: self.table, revision: self.revision, replaces: false };
        let first = rows.first().map(|(_, row)| &*row.key).unwrap_or_default();
        let id = RequestId::new(rand::random());
        LoadPart {
            positions: rows.iter().map(|(at, _)| *at).collect(),
            shard,
            slot: slot_of(self.partition, first),
            command: load.command(rows.iter().map(|(_, row)| *row), Some(id)),
        }
    }

    /// Stores all rows of a part, or none.
    ///
    /// # Errors
    /// Any error of writing to the shard.
    pub async fn send(&self, part: &LoadPart) -> Result<Loaded, RequestError> {
        let commands = (vec![part.command.clone()], vec![Some(part.slot)]);
        let outcomes = self.node.write_shard(self.node.shard_of(part.slot), commands).await?;
        let reply = applied(part.shard, outcomes.into_iter().next())?;
        Loaded::decode(reply).map_err(RequestError::internal)
    }
}

/// Returns the load for the writes of an import to one shard, if all are puts that fit their typed
/// table. Its replicas then need not check and encode them.
pub(super) fn of_import<'w>(
    node: &Node,
    table: &Table,
    shard: ShardId,
    writes: impl ExactSizeIterator<Item = &'w KvWrite>,
) -> Option<Command> {
    let state = node.inner.shared.view.state().filter(|state| state.level >= Level::SPILLS)?;
    let schema = state.schema(table.id).filter(|it| it.change.is_none() && !it.has_uniques())?;
    schema.check_direct_write().ok()?;
    if writes.len() < IMPORTED_ROWS_MIN || table.to_ref().kind != RowKind::Plain {
        return None;
    }
    let mut codec = RowCodec::new(Arc::clone(schema));
    let mut rows = Vec::with_capacity(writes.len());
    for write in writes {
        let KvWrite::Put { key, value, expiry, .. } = write else { return None };
        let packed = codec.admit_sent(key, value).ok()?;
        let value = packed.map_or_else(|| value.clone(), Bytes::from);
        rows.push(LoadedRow { key: key.clone(), value, expiry: *expiry });
    }
    rows.sort_by(|one, other| one.key.cmp(&other.key));
    let load =
        Load { shard, table: table.to_ref(), revision: Some(schema.revision), replaces: true };
    let is_distinct = rows.is_sorted_by(|one, other| one.key < other.key);
    is_distinct.then(|| load.command(rows.iter(), None))
}
