//! Imports into a service's tables.
//!
//! Each row is a call to a built-in write function in the lane of its key. It is therefore ordered
//! with the service's own calls, and committed together with its index entries.
//!
//! ```text
//! request   version u8 = 1 | table name | the write, as in the log
//! reply     empty, or the byte 1 if the write has a condition that does not hold
//! ```

mod text;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::RequestContext;
use breccia_ring::key::first_component;
use breccia_ring::slot_of;
use breccia_shard::commit::CallName;
use breccia_shard::{RowFormats, kv};
use breccia_types::kv::{Expiry, KvWrite, Scan};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{RequestError, RequestId, ShardId, Slot, Table, TableKind};
use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::Result;
use crate::called_by::CalledBy;
use crate::calls::Calls;
use crate::lanes::{BUILT_IN, IMPORT};
use crate::limits::{PIECE_BYTES, PIECE_CALLS_MAX};
use crate::registry::Registry;
use crate::table::Declared;
use crate::transaction::Transaction;
use crate::wire::{Answer, Call};
use text::TextForm;

pub use text::Exact;

const VERSION: u8 = 1;
const CONDITION_FAILED: &[u8] = &[1];
/// The interval between checks of whether the node's services are open.
const OPEN_CHECKED_EVERY: Duration = Duration::from_millis(20);

/// An import into one table of a service. See [`Calls::import`].
pub struct ServiceImport {
    calls: Calls,
    table: Arc<Table>,
    declared: Arc<Declared>,
    form: TextForm,
}

/// A row that has been checked against its table's types. A row that is passed to
/// [`ServiceImport::write`] again within a minute is not applied a second time.
#[derive(Debug, Clone)]
pub struct ImportedRow {
    slot: Slot,
    call: Call,
}

impl ImportedRow {
    /// The slot of the row's key.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        self.slot
    }
}

/// The outcome of a row, with the row's position in its batch.
type Outcome = (usize, Result<(), RequestError>);

impl Calls {
    /// Starts an import into a table of one of this node's services. No permission is checked.
    ///
    /// The table is checked for rows only here. A row that the service writes during the import is
    /// replaced by a later imported row with the same key.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table is an index, if it has rows and
    /// `may_overwrite` is not set, or if this node's services do not declare it. Otherwise, any
    /// error of reading the table.
    pub async fn import(
        &self,
        table: Arc<Table>,
        may_overwrite: bool,
    ) -> Result<ServiceImport, RequestError> {
        let name = &table.name;
        let Some(declared) = self.declaration(&table).await? else {
            let owner = self
                .node()
                .services()
                .service_of(&table)
                .unwrap_or_else(|| "no service".to_owned());
            return Err(invalid(
                "table",
                format!(
                    "{name:?} belongs to {owner}, but this node has not opened it and cannot check \
                     its rows; use a node whose release declares the table"
                ),
            ));
        };
        let problem = if let Some(indexed) = declared.indexed_table() {
            format!("{name:?} is an index; import into {indexed:?}, which also updates the index")
        } else if !may_overwrite && self.has_rows(&table).await? {
            format!(
                "{name:?} belongs to the service {} and is not empty; to replace the rows that \
                 have the same keys, use --overwrite",
                declared.service
            )
        } else {
            let form = self.text_form(&declared, Exact::Rows);
            return Ok(ServiceImport { calls: self.clone(), table, declared, form });
        };
        Err(invalid("table", problem))
    }

    /// Returns formats that show a table's rows as an import can restore them. If this node's
    /// services do not declare the table, the formats leave its rows as they are stored.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if the table's service is not open in time.
    pub async fn exact_formats(
        &self,
        table: &Table,
        exact: Exact,
    ) -> Result<RowFormats, RequestError> {
        let formats = RowFormats::default();
        if let Some(declared) = self.declaration(table).await? {
            formats.set(table.id, Arc::new(self.text_form(&declared, exact)));
        }
        Ok(formats)
    }

    /// Returns this node's declaration of a table, waiting for the table's service to open.
    async fn declaration(&self, table: &Table) -> Result<Option<Arc<Declared>>, RequestError> {
        let (registry, owner) = (self.registry(), self.node().services().service_of(table));
        if !owner.is_some_and(|owner| registry.services.contains_key(owner.as_str())) {
            return Ok(None);
        }
        let deadline = Instant::now() + REQUEST_DEADLINE_DEFAULT;
        while !registry.is_open() {
            if Instant::now() >= deadline {
                return Err(unavailable("this node is still opening the service".to_owned()));
            }
            sleep(OPEN_CHECKED_EVERY).await;
        }
        let is_same = |it: &&Arc<Declared>| it.table().is_ok_and(|open| open.id == table.id);
        Ok(registry.table(&table.name).filter(is_same).cloned())
    }

    fn text_form(&self, declared: &Declared, exact: Exact) -> TextForm {
        let described = declared.schema.describe(self.registry().pool(declared.service));
        let message = described.message().cloned();
        TextForm::new(described, message, exact)
    }

    /// Whether a table has any row or, if it is versioned, any version.
    async fn has_rows(&self, table: &Table) -> Result<bool, RequestError> {
        let mut scan = Scan { limit: 1, ..Scan::default() };
        loop {
            let (rows, cursor) = if table.options.kind == TableKind::Versioned {
                let page = self.node().scan_versions(table, scan.clone()).await?;
                (page.rows.len(), page.cursor)
            } else {
                let page = self.node().scan(table, scan.clone()).await?;
                (page.rows.len(), page.cursor)
            };
            if rows > 0 || cursor.is_none() {
                return Ok(rows > 0);
            }
            scan.cursor = cursor;
        }
    }
}

impl ServiceImport {
    /// Checks a put or a deletion. Its key and its value can each be stored bytes or text. The
    /// write can have a condition.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the key or the value does not match the table's types,
    /// or the write is of another kind; otherwise as [`Node::write`](breccia_node::Node::write)
    /// for an invalid command.
    pub fn prepare(&self, mut write: KvWrite) -> Result<ImportedRow, RequestError> {
        let row = match &mut write {
            KvWrite::Conditional { write, .. } => write.as_mut(),
            write => write,
        };
        if let KvWrite::Put { value, .. } = row {
            let checked = self.form.stored_value(value).and_then(|stored| {
                self.declared.check_value(&stored)?;
                Ok(stored)
            });
            *value = checked.map_err(|reason| invalid("value", reason))?;
        }
        let (KvWrite::Put { key, .. } | KvWrite::Delete { key, .. }) = row else {
            let reason = "rows of a service's table can be replaced, but not merged";
            return Err(invalid("mode", reason.to_owned()));
        };
        *key = self.form.stored_key(key).map_err(|reason| invalid("key", reason.to_owned()))?;
        let slot = slot_of(self.table.options.partition, key);
        self.calls.node().catalog().check_imported(&self.table, &write)?;

        let mut request = vec![VERSION];
        let mut to = Writer::new(&mut request);
        to.put_bytes(self.table.name.as_bytes());
        to.put_bytes(&kv::codec::encode_write(&write));
        // The ID starts with the time, because rows with ascending keys are written faster.
        let now = self.calls.node().clock().now().as_micros().cast_unsigned();
        let id = u128::from(now) << 64 | u128::from(rand::random::<u64>());
        let call = Call {
            trace: None,
            service: BUILT_IN.to_owned(),
            method: IMPORT.to_owned(),
            name: Some(CallName::new(RequestId::new(id.to_be_bytes()), &request).briefly()),
            request: request.into(),
            by: CalledBy::Anonymous,
        };
        Ok(ImportedRow { slot, call })
    }

    /// Writes rows, and returns one result for each, in order. The rows are not atomic as a group,
    /// but rows with the same key are applied in order.
    pub async fn write(&self, rows: Vec<ImportedRow>) -> Vec<Result<(), RequestError>> {
        let placement = self.calls.node().placement();
        let mut shards: BTreeMap<ShardId, Vec<(usize, ImportedRow)>> = BTreeMap::new();
        for (at, row) in rows.into_iter().enumerate() {
            shards.entry(placement.shard_of(row.slot)).or_default().push((at, row));
        }
        let writing = shards.into_values().map(|rows| self.write_shard(rows));
        let mut outcomes = join_all(writing).await.concat();
        outcomes.sort_by_key(|(at, _)| *at);
        outcomes.into_iter().map(|(_, result)| result).collect()
    }

    /// Writes the rows of one shard in consecutive batches. If a batch fails, the later ones are
    /// not sent, so that a retry cannot replace a row with an earlier one.
    async fn write_shard(&self, rows: Vec<(usize, ImportedRow)>) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(rows.len());
        let mut rows = rows.into_iter().peekable();
        while rows.peek().is_some() {
            let (mut positions, mut calls, mut bytes) = (Vec::new(), Vec::new(), 0);
            let mut slots = Vec::new();
            while calls.len() < PIECE_CALLS_MAX && bytes < PIECE_BYTES {
                let Some((at, row)) = rows.next() else { break };
                bytes += row.call.bytes();
                positions.push(at);
                slots.push(row.slot);
                calls.push(row.call);
            }
            let usual = Instant::now() + REQUEST_DEADLINE_DEFAULT;
            let deadline = RequestContext::current().deadline().map_or(usual, |at| at.min(usual));
            match self.calls.write(&slots, &calls, deadline).await {
                Ok(answers) => {
                    let mut answers = answers.into_iter();
                    let outcome = |at| (at, result_of(answers.next().unwrap_or_default()));
                    outcomes.extend(positions.into_iter().map(outcome));
                }
                Err(error) => {
                    let failed = positions.into_iter().chain(rows.by_ref().map(|(at, _)| at));
                    outcomes.extend(failed.map(|at| (at, Err(error.clone()))));
                }
            }
        }
        outcomes
    }
}

fn result_of(answer: Bytes) -> Result<(), RequestError> {
    match Answer::decode(answer).map_err(RequestError::internal)? {
        Answer::Reply(reply) if reply == CONDITION_FAILED => {
            Err(RequestError::GuardFailed { index: 0 })
        }
        Answer::Reply(_) => Ok(()),
        Answer::Refused(status) if status.code() == Code::Unavailable => {
            Err(unavailable(status.message().to_owned()))
        }
        Answer::Refused(status) => Err(invalid("row", status.message().to_owned())),
        Answer::Failed(reason) => {
            Err(invalid("row", format!("cannot write or index it: {reason}")))
        }
    }
}

/// Returns the partition key of the row in a request.
pub(crate) fn place(request: &Bytes) -> Result<Vec<u8>> {
    let (_, write) = decode(request.clone())?;
    Ok(first_component(write.key().ok_or_else(not_a_row)?).into())
}

/// Writes the row in a request. The leader may run another release than the node that prepared the
/// row, so it checks the value again.
pub(crate) fn run(registry: &Registry, tx: &mut Transaction<'_>, request: Bytes) -> Result<Bytes> {
    let (name, write) = decode(request)?;
    let is_same =
        |it: &&Arc<Declared>| it.table().is_ok_and(|it| write.table() == Some(it.to_ref()));
    let declared = registry.table(&name).filter(is_same).ok_or_else(|| {
        Status::failed_precondition(format!(
            "the leader of its shard has not opened the table {name:?}; import the row again when \
             all nodes run a release that declares the table"
        ))
    })?;
    let write = match write {
        KvWrite::Conditional { condition, write } => {
            if !tx.satisfies(&condition, &write)? {
                return Ok(Bytes::from_static(CONDITION_FAILED));
            }
            *write
        }
        write => write,
    };
    let (key, value) = match &write {
        KvWrite::Put { key, value, expiry, .. } => {
            declared.check_value(value).map_err(Status::invalid_argument)?;
            // The expiry is absolute, because replicas apply the write later.
            let expiry = match *expiry {
                Expiry::After(time) => Expiry::At(tx.timestamp().saturating_add(time)),
                expiry => expiry,
            };
            (key.clone(), Some((value.clone(), expiry)))
        }
        KvWrite::Delete { key, .. } => (key.clone(), None),
        _ => return Err(not_a_row()),
    };
    let table = declared.table()?;
    match (&table.options.kind, &write) {
        (TableKind::Plain, _) => declared.write_encoded(tx, &key, value)?,
        (
            TableKind::Versioned,
            KvWrite::Put { version: None, .. } | KvWrite::Delete { version: None, .. },
        ) => {
            let version = tx.next_instant(table, &key)?;
            tx.write(table, &key, write.at_version(version));
        }
        _ => tx.write(table, &key, write),
    }
    Ok(Bytes::new())
}

fn decode(request: Bytes) -> Result<(String, KvWrite)> {
    let read = || -> Result<_, DecodeError> {
        let mut from = Reader::versioned(request, VERSION)?;
        let (name, write) = (from.take_text()?, kv::codec::decode_write(from.take_bytes()?)?);
        from.finish()?;
        Ok((name, write))
    };
    read().map_err(|error| Status::internal(format!("cannot decode an imported row: {error}")))
}

fn not_a_row() -> Status {
    Status::internal("an imported row must be a put or a deletion")
}

const fn invalid(argument: &'static str, reason: String) -> RequestError {
    RequestError::InvalidArgument { argument, reason }
}

fn unavailable(reason: String) -> RequestError {
    RequestError::ShardUnavailable { shard: ShardId::default(), reason }
}
