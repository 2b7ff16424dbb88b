//! Claims the entries for rows that were written without them.

use std::sync::Arc;
use std::time::Duration;

use breccia_shard::passes::PageClaims;
use breccia_shard::transactions::{Identity, PlacedStep};
use breccia_shard::typed::{Checked, RowCodec};
use breccia_shard::unique::{Claim, Purpose, UniqueTables, append_claims};
use breccia_transactions::{Spilled, Transaction, commit};
use breccia_types::RequestError;
use tokio::time::Instant;

use super::BUSY;
use super::reads::Reads;
use crate::transactions::NodeCluster;
use crate::transactions::sender::{Sender, Sending};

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

pub(super) async fn commit_steps(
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
