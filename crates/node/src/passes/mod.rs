//! Non-atomic updates and deletions, and schema changes that visit every row.
//!
//! The meta shard records a pass, the leader of each shard proposes its pages, and the leader of
//! the meta shard drives it from phase to phase. The node that started it has no further role.

mod driver;
mod monitor;
mod status;
mod worker;

use std::sync::Arc;
use std::time::Duration;

pub use breccia_meta::rules::PassId;
use breccia_meta::rules::{PassOrigin, PassStep};
use breccia_meta::{ClusterState, MetaRefusal, MetaReply};
use breccia_schema::{Change, Error, Schema, SqlState, violation};
pub use breccia_shard::passes::{
    BulkEdit, PassEnd, PassKind, PassRange, PassRow, RowEvaluator, RowPage,
};
use breccia_shard::passes::{Definition, Work};
use breccia_shard::rules::TableRules;
use breccia_types::access::Keys;
use breccia_types::id::digest;
use breccia_types::{NodeClock, RequestError, RequestId, Right, ShardId, Table};
use futures::future::BoxFuture;

pub(crate) use self::driver::Driver;
pub use self::monitor::PassMetrics;
pub(crate) use self::monitor::PassMonitor;
pub use self::status::PassStatus;
pub(crate) use self::worker::Worker;
use crate::base::catalog::Catalog;
use crate::base::context;
use crate::base::meta::{MetaLog, random_pass_id, unexpected};
use crate::base::outcome::definite;
use crate::inspect::Collector;
use crate::typed::check_schema_size;

/// The largest encoded edit. Every change to the table rules carries it while the pass runs.
const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// How long a new pass waits for another one on the same table.
const START_WAIT_MAX: Duration = Duration::from_secs(5);

/// The passes of a cluster, accessed with the permissions of one caller; see
/// [`Node::passes`](crate::Node::passes). It keeps the node open.
#[derive(Clone)]
pub struct Passes {
    pub(crate) caller: Arc<dyn Caller>,
    pub(crate) meta: MetaLog,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) collector: Arc<Collector>,
    pub(crate) monitor: Arc<PassMonitor>,
}

/// The identity and the permissions of a caller.
pub(crate) trait Caller: Catalog {
    /// Returns the name under which the audit log records the caller.
    fn name(&self) -> String;

    fn check_keys(&self, right: Right, table: &Table, keys: Keys<'_>) -> Result<(), RequestError>;

    fn check_manage(&self, table: &str) -> Result<(), RequestError>;

    /// Whether the caller may read a row.
    fn sees_key(&self, table: &str, key: &[u8]) -> bool;

    /// Checks that the cluster can start a pass now, and that the table can have one.
    fn check_start(&self, table: &Table) -> Result<(), RequestError>;

    /// Records a step in the meta shard and the audit log.
    fn record(&self, step: PassStep) -> BoxFuture<'_, Result<MetaReply, RequestError>>;
}

/// Identifies a statement, so that its retries find the pass that it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassRequest {
    id: RequestId,
    statement: u64,
}

/// The result of starting a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Started {
    /// This request, or an earlier one with its id, has started the pass.
    Running(PassId),
    /// The table or its schema has changed. Nothing happened; plan the statement again.
    Outdated,
}

impl PassRequest {
    /// Identifies a request by its id, and its text and parameters as the client sent them.
    #[must_use]
    pub fn new(id: RequestId, statement: &[u8]) -> Self {
        Self { id, statement: short_digest(statement) }
    }

    fn pass(self, user: &str) -> PassId {
        PassId(short_digest(&[self.id.as_bytes().as_slice(), user.as_bytes()].concat()))
    }
}

impl Passes {
    /// Starts a non-atomic update or deletion that was planned with this revision of the schema.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] unless the caller may write the range, and read it if the
    /// edit depends on the rows. [`RequestError::Violation`] if the edit is too large (54000) or
    /// the table stays in use by another pass (55006). Only after [`RequestError::OutcomeUnknown`]
    /// may the pass have started.
    pub fn start_edit<'a>(
        &'a self,
        table: &'a Table,
        revision: Option<u64>,
        range: PassRange,
        edit: BulkEdit,
        request: Option<PassRequest>,
    ) -> BoxFuture<'a, Result<Started, RequestError>> {
        Box::pin(async move {
            let edit = Definition { range, ..Definition::new(table, revision, Work::Edit(edit)) };
            self.check_edit(table, &edit)?;
            let definition = edit.encode();
            if definition.len() > DEFINITION_BYTES_MAX
                || Definition::decode(definition.clone()).is_err()
            {
                let limit = DEFINITION_BYTES_MAX >> 10;
                let message = format!(
                    "the non-atomic statement is too complex, or exceeds {limit} KiB with its \
                     parameters"
                );
                return Err(rejection(table, SqlState::PROGRAM_LIMIT_EXCEEDED, message));
            }
            let origin = self.origin(table, request);
            self.start(table, &origin.clone(), PassStep::Edit { origin, definition }).await
        })
    }

    /// Starts to change the schema with the revision `from`, or to convert an untyped table. `to`
    /// is the schema of the first phase, or the final one if the rows need no pass.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `manage`, or without `read` if the
    /// change checks rows; otherwise as [`Passes::start_edit`].
    pub fn start_change<'a>(
        &'a self,
        table: &'a Table,
        from: Option<u64>,
        to: Schema,
        request: Option<PassRequest>,
    ) -> BoxFuture<'a, Result<Started, RequestError>> {
        Box::pin(async move {
            self.caller.check_rules_change(&table.name).await?;
            // Whether the rows pass a check reveals their values.
            if matches!(to.change, Some(Change::Check { .. } | Change::Convert)) {
                self.caller.check_keys(Right::Read, table, Keys::ALL)?;
            }
            to.validate().map_err(|error| rejection(table, error.state(), error.to_string()))?;
            check_schema_size(&to)?;
            if matches!(to.change, Some(Change::Rekey { .. })) {
                return Err(RequestError::internal("a pass cannot change the keys of rows"));
            }
            // A change that a shard cannot record would make the whole table unavailable. Every
            // shard ignores these empty rules, but must commit them.
            self.caller.send_rules(&TableRules::default()).await.map_err(definite)?;
            let origin = self.origin(table, request);
            let step = PassStep::Alter { origin: origin.clone(), from, to: Box::new(to) };
            self.start(table, &origin, step).await
        })
    }

    /// Returns the pass that the caller has started with this request, if there is one.
    ///
    /// # Errors
    /// [`RequestError::RequestIdReused`], or any error of reading the meta shard.
    pub fn recall(
        &self,
        request: PassRequest,
    ) -> BoxFuture<'_, Result<Option<PassId>, RequestError>> {
        Box::pin(async move {
            let state = self.meta.current_state().await?;
            recorded(&state, request.pass(&self.caller.name()), Some(request.statement))
        })
    }

    /// Asks the cluster to stop a pass, which most rewrites ignore. Rows may still change until
    /// [`Passes::wait`] reports the end.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] unless the caller started the pass or may manage its table,
    /// [`RequestError::InvalidArgument`] for an unknown pass, or any error of the meta shard.
    pub fn cancel(&self, id: PassId) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.meta.refresh().await?;
            let pass = self.visible(id)?;
            if pass.origin.user != self.caller.name() {
                self.caller.check_manage(&pass.origin.name)?;
            }
            if pass.result.is_none() {
                self.caller.record(PassStep::Stop { id, end: PassEnd::Canceled }).await?;
            }
            Ok(())
        })
    }

    /// Registers the evaluator of computed edits, which must not keep the node open.
    pub fn set_evaluator(&self, evaluator: Arc<dyn RowEvaluator>) {
        *self.monitor.evaluator.lock() = Some(evaluator);
    }

    /// Returns the figures of the shards that this node leads.
    #[must_use]
    pub fn metrics(&self) -> PassMetrics {
        self.monitor.metrics()
    }

    fn check_edit(&self, table: &Table, edit: &Definition) -> Result<(), RequestError> {
        let PassRange { from, to } = &edit.range;
        let keys = Keys::Range { prefix: &[], from: Some(from), to: to.as_deref() };
        self.caller.check_keys(Right::Write, table, keys)?;
        if edit.needs_schema() || matches!(edit.work, Work::Edit(BulkEdit::Computed { .. })) {
            self.caller.check_keys(Right::Read, table, keys)?;
        }
        let schema = self.meta.cluster.schema(table.id);
        if schema.is_some_and(|it| Some(it.revision) == edit.revision && edit.assigns_unique(&it)) {
            let message = "a non-atomic update of a unique column is not supported".to_owned();
            return Err(rejection(table, SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if edit.needs_schema() && edit.revision.is_none() {
            return Err(RequestError::rejected(format!("table {:?} is not typed", table.name)));
        }
        Ok(())
    }

    fn origin(&self, table: &Table, request: Option<PassRequest>) -> PassOrigin {
        let user = self.caller.name();
        PassOrigin {
            id: request.map_or_else(random_pass_id, |request| request.pass(&user)),
            statement: request.map(|request| request.statement),
            user,
            name: table.name.clone(),
            table: table.id,
        }
    }

    async fn start(
        &self,
        table: &Table,
        origin: &PassOrigin,
        step: PassStep,
    ) -> Result<Started, RequestError> {
        self.meta.refresh().await.map_err(definite)?;
        self.caller.check_start(table)?;
        let view = &self.meta.cluster;
        let obstacle = |state: &ClusterState| {
            let found = state.rules.obstacle_to_pass(table.id, self.clock.now());
            found.filter(|_| state.rules.pass(origin.id).is_none())
        };
        let patience = START_WAIT_MAX.min(context::time_left() / 2);
        let limit = context::lock_timeout().filter(|limit| *limit <= patience);
        view.wait_until(limit.unwrap_or(patience), |state| obstacle(state).is_none()).await;
        let state = view.known_state()?;
        if let Some(id) = recorded(&state, origin.id, origin.statement)? {
            return Ok(Started::Running(id));
        }
        if let Some(reason) = obstacle(&state) {
            let message = format!(
                "cannot change table \"{}\" now, because {reason}; see `breccia sql --passes`",
                table.name
            );
            let code = limit.map_or(SqlState::OBJECT_IN_USE, |_| SqlState::LOCK_NOT_AVAILABLE);
            return Err(rejection(table, code, message));
        }
        let reply = self.caller.record(step).await;
        match reply.or(Err(RequestError::OutcomeUnknown { shard: ShardId::META }))? {
            MetaReply::Done => {
                // Another statement with the same request id may have come first.
                recorded(view.known_state()?.as_ref(), origin.id, origin.statement)?;
                Ok(Started::Running(origin.id))
            }
            MetaReply::Refused { refusal: MetaRefusal::Superseded | MetaRefusal::UnknownTable } => {
                Ok(Started::Outdated)
            }
            MetaReply::Refused { refusal: MetaRefusal::Typed { reason } } => {
                Err(RequestError::rejected(reason))
            }
            other => Err(unexpected(&other)),
        }
    }
}

fn recorded(
    state: &ClusterState,
    id: PassId,
    statement: Option<u64>,
) -> Result<Option<PassId>, RequestError> {
    match state.rules.pass(id) {
        Some(pass) if pass.origin.statement != statement => Err(RequestError::RequestIdReused),
        found => Ok(found.map(|_| id)),
    }
}

fn rejection(table: &Table, state: SqlState, message: String) -> RequestError {
    RequestError::from(violation(&Error::new(state, message), &[])).in_table(&table.name)
}

/// Returns 53 bits of a digest, which every reader of JSON represents exactly.
fn short_digest(bytes: &[u8]) -> u64 {
    u64::try_from(u128::from_be_bytes(digest(bytes)) >> 75).unwrap_or_default()
}
