//! Writes. They are checked here, ordered by the shard's log and applied by its services.

use std::collections::BTreeMap;
use std::future::Future;

use breccia_activity::trace;
use breccia_router::Followed;
use breccia_shard::kv;
use breccia_shard::loads::Loaded;
use breccia_shard::typed::accepted;
use breccia_types::kv::{KvReply, KvWrite};
use breccia_types::{
    Command, Outcome, RequestError, RequestId, ShardId, Slot, Table, TableId, join_parts,
};
use bytes::Bytes;
use futures::future::{BoxFuture, Either, FutureExt, TryFutureExt, join_all, ready};
use tokio::time::Instant;

use crate::base::context;
use crate::base::outcome::{applied, no_reply};
use crate::node::Node;
use crate::requests::check::{check, slot_of_write};
use crate::requests::{loads, unique};

/// The commands for one shard, and the slot of each, by which it follows a split. A command without
/// a slot is for the whole shard.
pub(crate) type ShardCommands = (Vec<Command>, Vec<Option<Slot>>);

/// Those of many writes that are for one shard.
#[derive(Default)]
struct ShardWrites {
    positions: Vec<usize>,
    slots: Vec<Option<Slot>>,
}

impl Node {
    /// Applies one write command. If the shard already knows `request_id`, it returns the original
    /// reply instead of applying the command again.
    ///
    /// # Errors
    /// An error for any exceeded limit in `breccia_types::limits`; [`RequestError::WrongKind`],
    /// [`RequestError::InvalidOperand`], [`RequestError::TableDropped`],
    /// [`RequestError::CrossSlot`] for a batch that spans slots, [`RequestError::GuardFailed`];
    /// [`RequestError::Busy`], [`RequestError::ReadOnly`], [`RequestError::ShardUnavailable`];
    /// [`RequestError::InvalidArgument`] for a version that is too far in the future, unless the
    /// [`RequestContext`](crate::RequestContext) allows it.
    pub fn write<'a>(
        &'a self,
        table: &'a Table,
        mut write: KvWrite,
        request_id: Option<RequestId>,
    ) -> BoxFuture<'a, Result<KvReply, RequestError>> {
        Box::pin(async move {
            self.inner.shared.view.spelling(table.id).write(&mut write);
            self.access().check_write(table, &write)?;
            check(table, &write, self.clock())?;
            self.services().check_owner(table)?;
            let _subject = trace::name_later(&table.name, write.key().map(|key| &key[..]), true);
            if let KvWrite::DeleteRange { .. } = write {
                return self.write_everywhere(table, &write, request_id).await;
            }
            let result = write_to_slot(self, table, &write, request_id).await;
            if unique::is_unfinished(self, table, &result) {
                return unique::finish(self, table, &write, request_id, result).await;
            }
            result
        })
    }

    /// Applies many commands independently. They are not atomic as a group, and are not ordered
    /// across shards. Returns one result per command, in order.
    pub fn write_many<'a>(
        &'a self,
        table: &'a Table,
        mut writes: Vec<KvWrite>,
    ) -> BoxFuture<'a, Vec<Result<KvReply, RequestError>>> {
        let spelling = self.inner.shared.view.spelling(table.id);
        writes.iter_mut().for_each(|write| spelling.write(write));
        Box::pin(async move { write_each(self, table, Vec::from_iter(&writes), None, false).await })
    }

    /// Like [`Node::write_many`]. With a `lease`, a command is neither forwarded nor retried, and
    /// is queued only before that time; otherwise it fails with an error that allows a retry.
    /// The keys must have their stored form.
    #[doc(hidden)]
    pub fn write_imported<'a>(
        &'a self,
        table: &'a Table,
        writes: Vec<&'a KvWrite>,
        lease: Option<Instant>,
    ) -> BoxFuture<'a, Vec<Result<(), RequestError>>> {
        let writing = write_each(self, table, writes, lease, true);
        writing.map(|results| results.into_iter().map(|it| it.map(drop)).collect()).boxed()
    }

    pub(crate) async fn write_everywhere(
        &self,
        table: &Table,
        write: &KvWrite,
        request_id: Option<RequestId>,
    ) -> Result<KvReply, RequestError> {
        let written = self.command_everywhere(&command(write, request_id)).await;
        // A shard that fails does not keep the other shards from applying the command.
        let replies = written.into_iter().map(|(shard, outcomes)| {
            let replied = outcomes.and_then(|outcomes| {
                let outcome = outcomes.into_iter().next();
                match write {
                    // Dropping a table that is already dropped succeeds.
                    KvWrite::DropTable { .. } => {
                        applied(shard, outcome).map(|_| KvReply::TableDropped)
                    }
                    _ => reply_of(shard, table.id, outcome),
                }
            });
            (shard, replied)
        });
        if matches!(write, KvWrite::DropTable { .. }) {
            // A drop is retried until every shard has applied it, so report the failure's cause.
            return replies
                .map(|(_, replied)| replied)
                .reduce(Result::and)
                .unwrap_or_else(|| Err(no_reply()));
        }
        join_parts(replies, |_, last| last).unwrap_or_else(|| Err(no_reply()))
    }

    /// Appends commands to a shard's log, on whichever node leads it. If this node is the leader,
    /// the commands are already queued when this returns.
    pub(crate) fn write_shard(
        &self,
        shard: ShardId,
        commands: ShardCommands,
    ) -> impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<> {
        if let Err(error) = self.check_writable(shard) {
            return Either::Left(ready(Err(error)));
        }
        commands.1.iter().flatten().for_each(|slot| self.count_request(*slot));
        let (router, deadline) = (&self.inner.requests.router, context::write_deadline());
        let writing = router.write_to_slots(shard, commands, deadline, Followed::default());
        let reasons = self.access().reasons();
        Either::Right(writing.outcomes.map_err(move |error| reasons.of(error)))
    }

    /// Rejects a write while the node is shutting down or the shard is out of service.
    pub(super) fn check_writable(&self, shard: ShardId) -> Result<(), RequestError> {
        match self.inner.shared.health.is_closing() {
            true => Err(RequestError::ShuttingDown),
            false => self.check_in_service(shard),
        }
    }
}

/// Sends a checked write to the shard of its rows.
pub(super) async fn write_to_slot(
    node: &Node,
    table: &Table,
    write: &KvWrite,
    request_id: Option<RequestId>,
) -> Result<KvReply, RequestError> {
    let slot = slot_of_write(table, write)?;
    let shard = node.shard_of(slot);
    let commands = (vec![command(write, request_id)], vec![Some(slot)]);
    let outcomes = node.write_shard(shard, commands).await?;
    reply_of(shard, table.id, outcomes.into_iter().next())
}

/// Applies writes independently. With `may_load`, the reply to a put may not have its timestamp.
async fn write_each(
    node: &Node,
    table: &Table,
    writes: Vec<&KvWrite>,
    lease: Option<Instant>,
    may_load: bool,
) -> Vec<Result<KvReply, RequestError>> {
    let mut results: Vec<Option<Result<KvReply, RequestError>>> = Vec::new();
    results.resize_with(writes.len(), || None);
    let mut by_shard: BTreeMap<ShardId, ShardWrites> = BTreeMap::new();
    // With one placement, all commands for a key are in the same batch even during a split.
    let placement = node.placement();
    let owned = node.services().check_owner(table);
    let mut may_write_all = false;
    for (at, write) in writes.iter().enumerate() {
        let mut checked = owned.clone();
        if !may_write_all {
            checked = checked.and_then(|()| node.access().check_write(table, write));
            // Only the permissions of a user depend on the key.
            may_write_all =
                checked.is_ok() && write.key().is_some() && node.identity.user().is_none();
        }
        let checked = checked.and_then(|()| check(table, write, node.clock()));
        match checked.and_then(|()| slot_of_write(table, write)) {
            Ok(slot) => {
                let share = by_shard.entry(placement.shard_of(slot)).or_default();
                share.positions.push(at);
                share.slots.push(Some(slot));
            }
            Err(error) => set(&mut results, at, Err(error)),
        }
    }
    if node.inner.shared.view.schema(table.id).is_some_and(|it| it.has_uniques()) {
        return claim_imported(node, table, &writes, results, lease).await;
    }
    let mut waiting = Vec::with_capacity(by_shard.len());
    for (shard, ShardWrites { positions, slots }) in by_shard {
        let own = Vec::from_iter(positions.iter().filter_map(|at| writes.get(*at).copied()));
        let writing = import_into(node, table, shard, (own, slots), (lease, may_load));
        waiting.push(async move { (positions, writing.await) });
    }
    for (positions, written) in join_all(waiting).await {
        for (at, result) in positions.into_iter().zip(written) {
            set(&mut results, at, result);
        }
    }
    unique::defer_unclaimed(&writes, &mut results);
    let unanswered = || Err(RequestError::Internal { reason: "no reply".into() });
    results.into_iter().map(|result| result.unwrap_or_else(unanswered)).collect()
}

/// Applies the writes of an import to one shard, as a load if they allow it.
async fn import_into(
    node: &Node,
    table: &Table,
    shard: ShardId,
    (writes, slots): (Vec<&KvWrite>, Vec<Option<Slot>>),
    (lease, may_load): (Option<Instant>, bool),
) -> Vec<Result<KvReply, RequestError>> {
    let send = |commands| match lease {
        Some(lease) => write_as_leader(node, shard, commands, lease),
        None => node.write_shard(shard, commands).boxed(),
    };
    if may_load && let Some(load) = loads::of_import(node, table, shard, writes.iter().copied()) {
        let sent = send((vec![load], slots.iter().copied().take(1).collect())).await;
        let reply = sent.and_then(|outcomes| applied(shard, outcomes.into_iter().next()));
        match reply.map(Loaded::decode) {
            Ok(Ok(Loaded::Stored)) => {
                return vec![Ok(KvReply::Done { version: node.clock().now() }); writes.len()];
            }
            // The puts find out what has changed.
            Ok(_) => {}
            Err(error) => return vec![Err(error); writes.len()],
        }
    }
    match send((commands_of(&writes), slots)).await {
        Ok(outcomes) => {
            outcomes.into_iter().map(|it| reply_of(shard, table.id, Some(it))).collect()
        }
        Err(error) => vec![Err(error); writes.len()],
    }
}

/// Applies the writes that have no result yet to a table with unique constraints. A transaction
/// could commit after a lease has ended, so the client must send such rows again without one.
async fn claim_imported(
    node: &Node,
    table: &Table,
    writes: &[&KvWrite],
    results: Vec<Option<Result<KvReply, RequestError>>>,
    lease: Option<Instant>,
) -> Vec<Result<KvReply, RequestError>> {
    let mut open = Vec::new();
    for (write, result) in writes.iter().zip(&results) {
        if result.is_none() && lease.is_none() {
            open.push(*write);
        }
    }
    let mut written = unique::import(node, table, &open).await.into_iter();
    let busy = || Err(RequestError::Busy { shard: ShardId::META });
    results
        .into_iter()
        .map(|result| result.or_else(|| written.next()).unwrap_or_else(busy))
        .collect()
}

/// Encodes writes into one allocation.
fn commands_of(writes: &[&KvWrite]) -> Vec<Command> {
    let mut encoded = Vec::with_capacity(writes.iter().map(|write| write.bytes() + 32).sum());
    let mut lengths = Vec::with_capacity(writes.len());
    for write in writes {
        let start = encoded.len();
        kv::codec::append_write(&mut encoded, write);
        lengths.push(encoded.len() - start);
    }
    let mut encoded = Bytes::from(encoded);
    let payloads = lengths.into_iter().map(|length| encoded.split_to(length));
    payloads.map(|payload| Command { service: kv::SERVICE_ID, request_id: None, payload }).collect()
}

/// Offers commands to the local replica once, unless the lease has ended.
fn write_as_leader(
    node: &Node,
    shard: ShardId,
    commands: ShardCommands,
    lease: Instant,
) -> BoxFuture<'static, Result<Vec<Outcome>, RequestError>> {
    if node.check_writable(shard).is_ok() && Instant::now() < lease {
        commands.1.iter().flatten().for_each(|slot| node.count_request(*slot));
        // The router does not retry commands that others have followed.
        let followed = Followed::not_yet();
        followed.set();
        let router = &node.inner.requests.router;
        let deadline = context::write_deadline();
        // Rows that wait for a lock must not enter the log after the lease either.
        let mut started = router.start_write(shard, commands, deadline.min(lease));
        if started.is_queued() {
            started.set_deadline(deadline);
            let reasons = node.access().reasons();
            return router
                .finish_write(started, followed)
                .map_err(move |it| reasons.of(it))
                .boxed();
        }
    }
    ready(Err(RequestError::Busy { shard })).boxed()
}

fn reply_of(
    shard: ShardId,
    table: TableId,
    outcome: Option<Outcome>,
) -> Result<KvReply, RequestError> {
    let reply = accepted(applied(shard, outcome)?)?;
    match kv::codec::decode_reply(reply).map_err(RequestError::internal)? {
        KvReply::TableDropped => Err(RequestError::TableDropped { id: table }),
        KvReply::GuardFailed { index } => {
            Err(RequestError::GuardFailed { index: usize::try_from(index).unwrap_or(usize::MAX) })
        }
        reply => Ok(reply),
    }
}

fn set<T>(results: &mut [Option<T>], at: usize, result: T) {
    if let Some(place) = results.get_mut(at) {
        *place = Some(result);
    }
}

fn command(write: &KvWrite, request_id: Option<RequestId>) -> Command {
    Command { service: kv::SERVICE_ID, request_id, payload: kv::codec::encode_write(write) }
}
