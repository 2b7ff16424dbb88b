//! The audit logs of all nodes, and the last use of each token.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_types::{RequestError, Right};
use futures::future::BoxFuture;

use crate::handles::AccessHandle;
use crate::inspect::protocol::{InspectRequest, InspectResponse};
use crate::inspect::{AuditRecord, Gathered};

impl AccessHandle {
    /// Returns up to `limit` of the latest changes and rejections on all nodes, newest first.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `admin`.
    pub fn audit_records(
        &self,
        limit: usize,
    ) -> BoxFuture<'_, Result<Gathered<AuditRecord>, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            let Gathered { items, missing } =
                self.node.wiring().collector().inspect_all(InspectRequest::Audit { limit }).await;
            let mut records = Vec::new();
            for (member, response) in items {
                let InspectResponse::Audit(some) = response else { continue };
                let named = |record| AuditRecord { node: member.http.clone(), ..record };
                records.extend(some.into_iter().map(named));
            }
            Ok(Gathered { items: newest(records, limit), missing })
        })
    }

    /// Returns the id of each token that has signed in on a node since that node started, with the
    /// time of its last sign-in in microseconds since 1970.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `admin`.
    pub fn token_uses(&self) -> BoxFuture<'_, Result<Gathered<(String, i64)>, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            let Gathered { items, missing } =
                self.node.wiring().collector().inspect_all(InspectRequest::TokenUses).await;
            let mut latest = BTreeMap::new();
            for (_, response) in items {
                let InspectResponse::TokenUses(uses) = response else { continue };
                for (token, micros) in uses {
                    let known = latest.entry(token).or_insert(micros);
                    *known = micros.max(*known);
                }
            }
            Ok(Gathered { items: latest.into_iter().collect(), missing })
        })
    }

    pub(super) async fn audit_tail(&self, limit: usize) -> Result<Vec<AuditRecord>, String> {
        let audit = Arc::clone(&self.node.inner.cluster.audit);
        let reading = tokio::task::spawn_blocking(move || audit.tail()).await;
        let text =
            reading.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        // The first line of each file may be incomplete.
        Ok(newest(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect(), limit))
    }
}

fn newest(mut records: Vec<AuditRecord>, limit: usize) -> Vec<AuditRecord> {
    records.sort_by(|one, other| other.time.cmp(&one.time));
    records.truncate(limit);
    records
}
