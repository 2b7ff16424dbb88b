//! Runs key-value writes as transactions, so that they can claim unique values.
//!
//! Their guards become edits, whose failure leaves the request id unused. The caller then sends the
//! write to its shard, which computes the usual reply.

use std::cell::LazyCell;
use std::sync::Arc;

use breccia_schema::violation;
use breccia_shard::kv::condition::tag_of;
use breccia_shard::typed::RowCodec;
use breccia_types::condition::RowState;
use breccia_types::edit::{Action, Edit, Edited, Guard, IfPresent, Report};
use breccia_types::kv::{KvReply, KvWrite};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, Table};

use super::check_size;
use super::reads::Reads;
use crate::base::context;
use crate::transactions::Sender;
use crate::transactions::{StatementId, TableStep, Transactions};

/// A write of one row, with the guard that keeps its condition true.
#[derive(Clone)]
pub(crate) struct Guarded<'w> {
    write: &'w KvWrite,
    guard: Guard,
}

impl Transactions<'_> {
    /// Returns each write with its guard, or `None` if its condition does not hold now.
    pub(crate) async fn guard_writes<'w>(
        self,
        table: &Table,
        writes: &[&'w KvWrite],
    ) -> Result<Vec<Option<Guarded<'w>>>, RequestError> {
        let mut keys = Vec::new();
        for write in writes {
            if let KvWrite::Conditional { .. } = write {
                keys.push(write.key().cloned().unwrap_or_default());
            }
        }
        let memory = self.handle.coordinators.charge(0);
        let deadline = context::write_deadline();
        let reads =
            Reads { cluster: &self.handle.cluster, deadline, memory: Some(&memory), spills: &[] };
        let unique = self.unique_table(table)?;
        let location = unique.rows;
        let mut rows = reads.rows(location, &keys).await?.into_iter();
        let codec = LazyCell::new(|| RowCodec::new(Arc::clone(&unique.schema)));
        let mut guarded = Vec::with_capacity(writes.len());
        for &write in writes {
            let guard = match write {
                KvWrite::Conditional { condition, .. } => {
                    let (row, mut condition) = (rows.next().flatten(), condition.clone());
                    if let Some(row) = row.as_ref().filter(|_| condition.has_tags()) {
                        codec.resolve_condition(&mut condition, location.table.kind, row);
                    }
                    let tag = row.and_then(|row| tag_of(location.table.kind, &row));
                    let state = tag.map_or(RowState::Absent, |tag| RowState::Present(Some(tag)));
                    condition.holds(state).then(|| tag.map_or(Guard::Value(None), Guard::Tag))
                }
                _ => Some(Guard::None),
            };
            guarded.push(guard.map(|guard| Guarded { write, guard }));
        }
        Ok(guarded)
    }

    /// Applies all writes or none. The caller has checked their limits and permissions.
    pub(crate) async fn commit_writes(
        self,
        table: &Table,
        writes: &[Guarded<'_>],
        id: Option<StatementId>,
    ) -> Result<Vec<KvReply>, RequestError> {
        let transaction = self.statement(self.steps_of(table, writes)?, id);
        check_size(&transaction.steps, 0)?;
        let edited =
            self.handle.coordinators.coordinate(transaction, Sender::Patient, 0, &[]).await;
        let edited = edited.map_err(|error| self.caller.reasons().of(error))?;
        Ok(replies(&Vec::from_iter(writes.iter().map(|it| it.write)), &edited))
    }

    /// Returns what [`Transactions::commit_writes`] has returned under an id.
    pub(crate) async fn recall_writes(
        self,
        writes: &[&KvWrite],
        id: StatementId,
    ) -> Result<Vec<KvReply>, RequestError> {
        let edited = self.recall(id).await?.ok_or(RequestError::RequestIdReused)?;
        Ok(replies(writes, &edited))
    }

    /// All guards come first, because those of a batch see the state before it.
    fn steps_of(
        self,
        table: &Table,
        writes: &[Guarded<'_>],
    ) -> Result<Vec<TableStep>, RequestError> {
        let unique = self.unique_table(table)?;
        // The shard would take the edits below for those of a statement.
        unique
            .schema
            .check_direct_write()
            .map_err(|it| violation(&it.with_table(&table.name), &[]))?;
        let delete = Arc::new(Action {
            revision: Some(unique.schema.revision),
            if_present: IfPresent::Delete,
            expiry: table.default_expiry(),
            report: Report::Position,
            ..Action::default()
        });
        let mut steps = Vec::new();
        let mut codec = None;
        for Guarded { write, guard } in writes {
            let Some(key) = write.key() else { continue };
            if let KvWrite::Conditional { .. } = write {
                steps.push(Step::Edit(unique.guard(key, guard.clone())));
            }
            if let KvWrite::CompareAndSet { expected, .. } = unconditional(write) {
                let codec = codec.get_or_insert_with(|| RowCodec::new(Arc::clone(&unique.schema)));
                let expected = expected.as_ref().map(|json| codec.pack_sent(json));
                steps.push(Step::Edit(unique.guard(key, Guard::Value(expected))));
            }
        }
        for Guarded { write, .. } in writes {
            steps.push(match unconditional(write).clone() {
                KvWrite::CompareAndSet { table, key, new: Some(value), expiry, .. } => {
                    Step::Write(KvWrite::Put { table, key, value, expiry, version: None })
                }
                KvWrite::CompareAndSet { table, key, .. }
                | KvWrite::Delete { table, key, version: None, .. } => {
                    Step::Edit(Edit::new(table, key, Arc::clone(&delete)))
                }
                write => Step::Write(write),
            });
        }
        let table = Arc::new(table.clone());
        Ok(steps.into_iter().map(|step| TableStep { table: Arc::clone(&table), step }).collect())
    }
}

fn replies(writes: &[&KvWrite], edited: &Edited) -> Vec<KvReply> {
    let mut guards = 0;
    for write in writes {
        guards += u32::from(matches!(write, KvWrite::Conditional { .. }));
        guards += u32::from(matches!(unconditional(write), KvWrite::CompareAndSet { .. }));
    }
    let replies = (guards..).zip(writes).map(|(index, write)| match unconditional(write) {
        KvWrite::CompareAndSet { .. } => KvReply::Swapped { swapped: true, actual: None },
        KvWrite::Delete { .. } => {
            let existed = edited.changed.binary_search_by_key(&index, |it| it.index).is_ok();
            KvReply::Deleted { existed }
        }
        _ => KvReply::Done { version: edited.at },
    });
    replies.collect()
}

fn unconditional(write: &KvWrite) -> &KvWrite {
    if let KvWrite::Conditional { write: inner, .. } = write { inner.as_ref() } else { write }
}
