//! Runs a group of calls on a snapshot to determine their effects. This code may block.

use std::collections::BTreeMap;
use std::time::Instant;

use breccia_service::DroppedTables;
use breccia_service::commit::later::{self, LaterCall, LaterId};
use breccia_service::commit::{self, CallName, Lane, NameReused};
use breccia_store::{Reader, StoreError, Transaction as Work};
use breccia_types::kv::KvWrite;
use breccia_types::{RequestError, ShardId, TableId, Timestamp};
use bytes::Bytes;
use tonic::Status;

use super::PlacedCall;
use super::watch::Progress;
use crate::limits::{
    GROUP_BYTES, GROUP_TIME, LATER_CALLS_MAX, LATER_CALLS_PER_SHARD_MAX, WRITE_REPLY_BYTES_MAX,
};
use crate::reads::caught;
use crate::registry::{Method, Place, Registry};
use crate::transaction::{Transaction, Written};
use crate::view::{Failure, Scope};
use crate::wire::Answer;

/// The effects of a group of calls, and their responses.
#[derive(Debug, Default)]
pub(super) struct Decision {
    /// The counters of the group's lanes in the snapshot.
    pub(super) lanes: Vec<(Lane, u64)>,
    /// The calls to commit.
    pub(super) calls: Vec<commit::Call>,
    /// The position in the group of each call in `calls`.
    positions: Vec<usize>,
    /// The response to each call, by position. Calls without one have not run.
    pub(super) answers: BTreeMap<usize, Result<Bytes, RequestError>>,
}

impl Decision {
    /// Restricts the decision to one lane. Its calls were at the positions `places`, and are now
    /// the whole group.
    pub(super) fn only(self, lane: Lane, places: &[usize]) -> Self {
        let place = |at: usize| places.binary_search(&at).ok();
        let calls = self.positions.into_iter().zip(self.calls);
        let (positions, calls) = calls.filter_map(|(at, it)| Some((place(at)?, it))).unzip();
        let answers = self.answers.into_iter().filter_map(|(at, it)| Some((place(at)?, it)));
        let lanes = self.lanes.into_iter().filter(|(of, _)| *of == lane).collect();
        Self { lanes, calls, positions, answers: answers.collect() }
    }

    /// The positions of the calls that write to a table.
    pub(super) fn writers_of(&self, table: TableId) -> impl Iterator<Item = usize> {
        let writes = move |write: &KvWrite| write.table().is_some_and(|of| of.id == table);
        let calls = self.positions.iter().zip(&self.calls);
        calls.filter(move |(_, call)| call.writes.iter().any(writes)).map(|(at, _)| *at)
    }
}

/// Runs calls one after another, each seeing the writes of the earlier ones. Each lane comes with
/// its commit counter, which was read before the snapshot was taken.
///
/// # Errors
/// Any error from reading the shard.
pub(super) fn decide(
    registry: &Registry,
    (id, shard, dropped): (ShardId, &dyn Reader, &DroppedTables),
    now: Timestamp,
    (lanes, group): (Vec<(Lane, u64)>, &[std::sync::Arc<PlacedCall>]),
    progress: &Progress,
) -> Result<Decision, StoreError> {
    let mut work = Work::new(shard);
    let mut decision = Decision { lanes, ..Decision::default() };
    let (mut now, mut bytes, begun) = (now, 0, Instant::now());
    for (at, placed) in group.iter().enumerate() {
        if bytes >= GROUP_BYTES || at > 0 && begun.elapsed() >= GROUP_TIME {
            break;
        }
        if !progress.begin(at) {
            break;
        }
        now = now.next();
        work.begin(now);
        let name = placed.call.name;
        if let Some(known) = known(name, &work)? {
            decision.answers.insert(at, known);
            continue;
        }
        if let Some(was) = placed.was
            && !was.is_waiting(&work)?
        {
            decision.answers.insert(at, Ok(Answer::Reply(Bytes::new()).encode()));
            continue;
        }
        let scope = Scope::Partition(placed.partition.clone());
        let mut transaction = Transaction::new(work, scope, dropped.clone());
        let answer = placed.call.by.run(|| run(registry, placed, &mut transaction));
        let mut written = transaction.end();
        let refused = match &written.failure {
            None => settle(registry, id, &mut written, placed.was.is_some())?,
            Some(Failure::Store(error)) => return Err(error.clone()),
            Some(Failure::Misuse(reason)) => Some(Ok(Answer::Failed(reason.clone()))),
            Some(Failure::Dropped(id)) => Some(Err(RequestError::TableDropped { id: *id })),
            Some(Failure::GivenUp) => None,
        };
        let has_written = !written.writes.is_empty();
        let (answer, after) = (refused.unwrap_or(Ok(answer)), written.work);
        let call = match (&answer, placed.was) {
            (Ok(Answer::Reply(reply)), was) => {
                // No client requests the response to a scheduled call.
                let reply = if was.is_some() { Bytes::new() } else { reply.clone() };
                commit::Call { name, writes: written.writes, reply, later: written.later, was }
            }
            // A scheduled call is finished if its function rejects it.
            (Ok(Answer::Refused(_)), was) => commit::Call { was, ..commit::Call::default() },
            (Ok(Answer::Failed(_)) | Err(_), _) => commit::Call::default(),
        };
        work = match answer {
            Ok(Answer::Reply(_)) => after,
            _ if has_written => without(shard, &decision, now)?,
            _ => after,
        };
        decision.answers.insert(at, answer.map(|answer| answer.encode()));
        // A call that changes nothing is safe to run again, so it is not committed.
        if !call.is_empty() {
            call.note(&mut work)?;
            bytes += call.bytes();
            decision.calls.push(call);
            decision.positions.push(at);
        }
    }
    Ok(decision)
}

/// The response to an earlier attempt of a call, if the shard remembers one.
fn known(
    name: Option<CallName>,
    work: &Work<'_>,
) -> Result<Option<Result<Bytes, RequestError>>, StoreError> {
    let Some(name) = name else { return Ok(None) };
    Ok(name.find_reply(work)?.map(|found| match found {
        Ok(reply) => Ok(Answer::Reply(reply).encode()),
        Err(NameReused) => Err(RequestError::RequestIdReused),
    }))
}

fn run(registry: &Registry, placed: &PlacedCall, transaction: &mut Transaction<'_>) -> Answer {
    let call = &placed.call;
    let opened = registry.opened(&call.service);
    let Some(Method::Write { run, .. }) = opened.and_then(|opened| opened.method(&call.method))
    else {
        return Answer::Failed("the method is not a write method".to_owned());
    };
    match caught(|| run(transaction, call.request.clone())) {
        Answer::Reply(reply) if reply.len() > WRITE_REPLY_BYTES_MAX => Answer::Failed(format!(
            "the response has {} bytes; at most {WRITE_REPLY_BYTES_MAX} are allowed for a write",
            reply.len()
        )),
        answer => answer,
    }
}

/// Splits the scheduled calls whose methods split their requests. Rejects the current call if it
/// schedules an invalid call, or too many calls.
fn settle(
    registry: &Registry,
    shard: ShardId,
    written: &mut Written<'_>,
    is_later: bool,
) -> Result<Option<Result<Answer, RequestError>>, StoreError> {
    if written.later.is_empty() {
        return Ok(None);
    }
    let mut later = Vec::with_capacity(written.later.len());
    for call in std::mem::take(&mut written.later) {
        match parts(registry, &call) {
            Ok(parts) => later.extend(parts),
            Err(status) => {
                let LaterCall { service, method, .. } = call;
                let reason = status.message();
                let reason = format!("cannot schedule a call to {service}/{method}: {reason}");
                return Ok(Some(Ok(Answer::Failed(reason))));
            }
        }
    }
    written.later = later;
    if written.later.len() > LATER_CALLS_MAX {
        let reason = format!("the function scheduled more than {LATER_CALLS_MAX} calls");
        return Ok(Some(Ok(Answer::Failed(reason))));
    }
    // A scheduled call that only schedules its successor does not increase the count.
    let is_more = written.later.len() > usize::from(is_later);
    let is_full = is_more && later::count(&written.work)? >= LATER_CALLS_PER_SHARD_MAX;
    Ok(is_full.then_some(Err(RequestError::Busy { shard })))
}

/// Splits a scheduled call into one call per key, and checks that each can run.
fn parts(registry: &Registry, call: &LaterCall) -> crate::Result<Vec<LaterCall>> {
    let missing = || Status::unimplemented("there is no such method");
    let known = registry.services.get(call.service.as_str()).ok_or_else(missing)?;
    let requests = known.divide(&call.method, call.request.clone())?;
    let part = |(number, request): (usize, Bytes)| {
        match known.place(&call.method, &request).ok_or_else(missing)?? {
            Place::Write(_) => {}
            _ => return Err(Status::unimplemented("only write methods can be scheduled")),
        }
        let id = if number == 0 { call.id } else { LaterId::new(call.id.due(), rand::random()) };
        Ok(LaterCall { id, request, ..call.clone() })
    };
    requests.into_iter().enumerate().map(part).collect()
}

/// Discards the writes of a failed call by rebuilding the transaction from the earlier calls.
fn without<'s>(
    shard: &'s dyn Reader,
    before: &Decision,
    now: Timestamp,
) -> Result<Work<'s>, StoreError> {
    let mut work = Work::new(shard);
    work.begin(now);
    for call in &before.calls {
        call.apply(&mut work, &mut DroppedTables::default())?;
    }
    Ok(work)
}
