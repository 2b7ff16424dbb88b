//! Claims the entries for rows that were written without them.

use std::sync::Arc;
use std::time::Duration;

use breccia_ring::slot_of;
use breccia_shard::passes::PageClaims;
use breccia_shard::transactions::{Identity, PlacedStep};
use breccia_shard::typed::{Checked, RowCodec};
use breccia_shard::unique::{Claim, ENTRIES, EntryId, Purpose, UniqueTables, append_claims};
use breccia_transactions::{Spilled, Transaction, commit};
use breccia_types::edit::UniqueValue;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, TableId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::BUSY;
use super::reads::Reads;
use crate::transactions::sender::{Sender, Sending};
use crate::transactions::{NodeCluster, Transactions};

/// How long the reads or the commit of background work may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Points the entries to the rows of a page, which is safe to repeat. The inner error is a
/// duplicate. After an outer one, the page must be read again.
pub(crate) async fn claim_page(
    cluster: &NodeCluster,
    page: PageClaims,
) -> Result<Checked<()>, RequestError> {
    let PageClaims { table, claims } = page;
    let tables = UniqueTables::from([(table.rows.table.id, table.clone())]);
    let by_constraint: Vec<&[Claim]> =
        claims.chunk_by(|a, b| a.entry.value.constraint == b.entry.value.constraint).collect();
    for claims in by_constraint {
        let reads =
            Reads { cluster, deadline: Instant::now() + TIMEOUT, memory: None, spills: &[] };
        let named = reads.named(claims).await?;
        let mut steps = Vec::new();
        let conflicts = append_claims(&mut steps, &tables, claims, &named, Purpose::Build);
        let conflict = match commit_steps(cluster, steps).await {
            Ok(()) => continue,
            Err(RequestError::GuardFailed { index }) => conflicts.get(&index).ok_or(BUSY)?,
            Err(error) => return Err(error),
        };
        // Since the snapshot, the row may have given its value up to the other one.
        commit_steps(cluster, conflict.proof(&table)).await?;
        let Claim { entry, key } = &conflict.claim;
        let codec = RowCodec::new(Arc::clone(&table.schema));
        return Ok(Err(codec.violation(&table.schema.duplicate_value(entry.value), key)));
    }
    Ok(Ok(()))
}

#[doc(hidden)]
impl<'a> Transactions<'a> {
    /// Points the entries of some values to the rows with these keys. The values must belong to
    /// constraints that exist only in the caller's draft, and no other row may have them.
    ///
    /// # Errors
    /// Any error of a write.
    pub fn store_entries(
        self,
        table: TableId,
        claims: Vec<(UniqueValue, Bytes)>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        let put = |(index, (value, row)): (u32, (UniqueValue, Bytes))| {
            let key = EntryId { table, value }.key();
            let slot = slot_of(ENTRIES.partition, &key);
            let expiry = Expiry::Never;
            let write =
                KvWrite::Put { table: ENTRIES.table, key, value: row, expiry, version: None };
            PlacedStep { index, slot, step: Step::Write(write) }
        };
        Box::pin(commit_steps(&self.handle.cluster, (0..).zip(claims).map(put).collect()))
    }
}

pub(in crate::transactions) async fn commit_steps(
    cluster: &NodeCluster,
    steps: Vec<PlacedStep>,
) -> Result<(), RequestError> {
    if steps.is_empty() {
        return Ok(());
    }
    let transaction = Transaction {
        steps,
        home: None,
        request_id: None,
        identity: Identity::default(),
        former_homes: Vec::new(),
        timeout: TIMEOUT,
        lock_timeout: None,
        validator: None,
        spilled: Spilled::default(),
    };
    Box::pin(commit(&Sending { cluster, sender: Sender::Exempt }, transaction)).await.map(drop)
}
