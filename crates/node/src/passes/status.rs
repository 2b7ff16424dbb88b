//! Collects the progress of passes, and describes their results.

use std::time::Duration;

use breccia_meta::rules::PassRecord;
use breccia_router::{Consistency, ShardRead};
use breccia_schema::{Error, SqlState, error_of};
use breccia_shard::passes::{self, PhaseId, Progress};
use breccia_types::{RequestError, ShardId, Timestamp, Violation};
use futures::future::{BoxFuture, FutureExt, join, join_all};
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::{PassEnd, PassId, PassKind, Passes};
use crate::base::meta::MetaLog;
use crate::base::reasons::Reasons;
use crate::inspect::protocol::{InspectRequest, InspectResponse};

/// The number of shards that are asked at a time.
const SHARDS_AT_ONCE: usize = 64;
/// How long the shards may take to report their progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The reason of a job that a lock holds up.
pub(super) const WAITING_FOR_LOCK: &str = "it is waiting for a transaction";

/// A pass, with the progress of its current phase. The counts of rows are 0 for a caller who may
/// not read the whole table, except in that caller's own update or deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PassStatus {
    /// The id of the pass.
    pub id: PassId,
    /// The name of the table.
    pub table: String,
    /// The current or last phase.
    pub kind: PassKind,
    /// When the pass started.
    pub started_at: Timestamp,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The number of shards in which the phase is known to have ended.
    pub shards_done: u32,
    /// The number of rows visited.
    pub rows_read: u64,
    /// The number of rows updated, deleted or rewritten. It is final once the pass has ended.
    pub rows_changed: u64,
    /// Why a shard is paused, or which shard did not respond.
    pub problem: Option<String>,
    /// How the pass has ended, if it has.
    pub end: Option<PassEnd>,
}

/// The progress of a phase in all shards.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) shards: usize,
    pub(super) rows_read: u64,
    pub(super) rows_changed: u64,
    /// The result of each shard in which the phase has ended.
    pub(super) ends: Vec<PassEnd>,
    pub(super) problem: Option<String>,
}

impl Passes {
    /// Returns the status of a pass as soon as it ends, or after `patience`.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for an unknown pass, or [`RequestError::OutcomeUnknown`]
    /// if this node shuts down first. The pass continues regardless.
    pub fn wait(
        &self,
        id: PassId,
        patience: Duration,
    ) -> BoxFuture<'_, Result<PassStatus, RequestError>> {
        Box::pin(async move {
            if self.visible(id).is_err() {
                self.meta.refresh().await?;
            }
            let ending = self.meta.cluster.wait_until(patience, |state| {
                state.rules.pass(id).is_none_or(|pass| pass.result.is_some())
            });
            if !ending.await && self.caller.check_open().is_err() {
                return Err(RequestError::OutcomeUnknown { shard: ShardId::META });
            }
            let pass = self.visible(id)?;
            if pass.result.is_some() && !pass.kind.is_edit() {
                self.caller.try_install_rules().await;
            }
            Ok(self.status(&pass).await)
        })
    }

    /// Returns the running and the recently ended passes of the tables that the caller may see.
    ///
    /// # Errors
    /// As [`Node::tables`](crate::Node::tables).
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<PassStatus>, RequestError>> {
        Box::pin(async move {
            // This checks that the caller is signed in, and catches up with the meta shard.
            self.caller.tables().await?;
            Ok(self.statuses().await)
        })
    }

    /// Like [`Passes::list`], for the passes that this node knows.
    pub(crate) async fn statuses(&self) -> Vec<PassStatus> {
        let Some(state) = self.meta.cluster.state() else { return Vec::new() };
        let mut asking = Vec::new();
        for pass in &state.rules.passes {
            if self.caller.sees(&pass.origin.name) {
                asking.push(self.status(pass).boxed());
            }
        }
        join_all(asking).await
    }

    /// Returns the record of a pass, if the caller may know of it.
    pub(super) fn visible(&self, id: PassId) -> Result<PassRecord, RequestError> {
        let state = self.meta.cluster.known_state()?;
        let found = state.rules.pass(id).filter(|pass| {
            self.caller.sees(&pass.origin.name) || pass.origin.user == self.caller.name()
        });
        found.cloned().ok_or_else(|| RequestError::rejected(format!("there is no pass {id}")))
    }

    async fn status(&self, pass: &PassRecord) -> PassStatus {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let shards = count(self.meta.cluster.placement().shards().count());
        let mut status = PassStatus {
            id: pass.origin.id,
            table: pass.origin.name.clone(),
            kind: pass.kind,
            started_at: pass.started_at,
            shards,
            shards_done: shards,
            rows_read: 0,
            rows_changed: 0,
            problem: None,
            end: None,
        };
        if let Some(result) = &pass.result {
            status.rows_read = result.rows_read;
            status.rows_changed = result.rows_changed;
            status.end = Some(result.end.clone());
        } else {
            let (tally, obstacle) =
                join(Tally::collect(&self.meta, pass.phase), self.obstacle(pass.phase)).await;
            status.shards_done = count(tally.ends.len());
            status.rows_read = tally.rows_read;
            status.rows_changed = tally.rows_changed;
            status.problem = obstacle.or(tally.problem);
        }
        self.redact(&mut status, &pass.origin.user);
        status
    }

    async fn obstacle(&self, phase: PhaseId) -> Option<String> {
        let responses = self.collector.inspect_all(InspectRequest::PausedPasses).await;
        responses.items.into_iter().find_map(|(_, response)| {
            let InspectResponse::PausedPasses(all) = response else { return None };
            all.into_iter().find(|paused| paused.phase == phase.0).map(|paused| paused.reason)
        })
    }

    /// Removes what the caller may not know about the rows and the nodes.
    fn redact(&self, status: &mut PassStatus, started_by: &str) {
        let reasons = self.caller.reasons();
        if reasons == Reasons::Hidden && status.waits_for_lock() {
            status.problem = Some(WAITING_FOR_LOCK.to_owned());
        } else if let Some(problem) = &mut status.problem {
            reasons.filter(problem);
        }
        let is_own_edit = status.kind.is_edit() && started_by == self.caller.name();
        if !is_own_edit && !self.caller.sees_size(&status.table) {
            status.rows_read = 0;
            status.rows_changed = 0;
        }
        let Some(PassEnd::Failed(violations)) = &mut status.end else { return };
        for violation in violations {
            violation.table.clone_from(&status.table);
            if !self.caller.sees_key(&status.table, violation.key.as_bytes()) {
                violation.key.clear();
                violation.detail = None;
                violation.message =
                    "the statement failed on a row that you may not read".to_owned();
            }
        }
    }
}

impl Tally {
    /// Asks the shards of one placement. A shard that has been split does not respond, so no row
    /// is counted in both a parent and its child.
    pub(super) async fn collect(meta: &MetaLog, phase: PhaseId) -> Self {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut asking = Vec::new();
        for (shard, _) in meta.cluster.placement().shards() {
            let consistency = Consistency::Linearizable;
            let read =
                ShardRead { service: passes::SERVICE_ID, request: phase.request(), consistency };
            let reading = async move {
                let reply = meta.router.read(shard, read, deadline).await;
                let reply = reply.map_err(|it| format!("shard {shard} did not respond: {it}"))?;
                Progress::of_reply(&reply).map_err(|error| error.to_string())
            };
            asking.push(reading.boxed());
        }
        let replies: Vec<_> = stream::iter(asking).buffer_unordered(SHARDS_AT_ONCE).collect().await;
        let mut tally = Self { shards: replies.len(), ..Self::default() };
        for reply in replies {
            match reply {
                Ok(Some(progress)) => {
                    tally.rows_read += progress.rows_read;
                    tally.rows_changed += progress.rows_changed;
                    tally.ends.extend(progress.end);
                }
                Ok(None) => {}
                Err(problem) => tally.problem = Some(problem),
            }
        }
        tally
    }
}

impl PassStatus {
    /// Whether a transaction has held up a shard for at least a second.
    #[must_use]
    pub fn waits_for_lock(&self) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.ends_with(WAITING_FOR_LOCK))
    }

    /// Explains why the pass has failed or is held up, with the first row that it has rejected.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        if let Some(PassEnd::Failed(violations)) = &self.end
            && let Some(violation) = violations.first().filter(|it| !it.key.is_empty())
        {
            return Some(describe(violation));
        }
        self.error().map(|error| error.to_string()).or_else(|| self.problem.clone())
    }

    /// Returns the error for the client, unless the pass is running or has succeeded.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        let mut details = Vec::new();
        let error = match self.end.as_ref()? {
            PassEnd::Done => return None,
            PassEnd::Canceled => {
                Error::new(SqlState::QUERY_CANCELED, "canceling statement due to user request")
            }
            PassEnd::Interrupted => Error::new(
                SqlState::OPERATOR_INTERVENTION,
                "the statement was interrupted by a schema change, a restore or a recovery",
            ),
            PassEnd::TableGone => Error::new(
                SqlState::UNDEFINED_TABLE,
                format!("table \"{}\" was dropped or replaced during the statement", self.table),
            ),
            PassEnd::Failed(violations) => {
                details.extend(violations.iter().filter(|it| !it.key.is_empty()).map(describe));
                violations.first().map_or_else(|| Error::internal("the pass failed"), error_of)
            }
        };
        details.push(match self.rows_changed {
            _ if !self.kind.is_edit() => "The schema change was not applied.".to_owned(),
            0 => "No rows were changed.".to_owned(),
            1 => "1 row was changed, and stays changed.".to_owned(),
            rows => format!("{rows} rows were changed, and stay changed."),
        });
        Some(error.with_detail(details.join("\n")))
    }
}

fn describe(violation: &Violation) -> String {
    let column = violation.column.as_ref().map(|it| format!(", column \"{it}\""));
    format!("Row \"{}\"{}: {}.", violation.key, column.unwrap_or_default(), violation.message)
}
