//! What the calls of a group come to on a snapshot. Runs on a thread that may wait.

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

use super::Placed;
use super::watch::Progress;
use crate::limits::{
    GROUP_BYTES, GROUP_TIME, LATER_CALLS_MAX, LATER_CALLS_PER_SHARD_MAX, WRITE_REPLY_BYTES_MAX,
};
use crate::reads::caught;
use crate::registry::{Method, Place, Registry};
use crate::transaction::{Transaction, Written};
use crate::view::{Failure, Scope};
use crate::wire::Answer;

/// What a group of calls comes to.
#[derive(Debug, Default)]
pub(super) struct Decision {
    /// The numbers of the group's lanes in the snapshot.
    pub(super) lanes: Vec<(Lane, u64)>,
    /// What is to be committed.
    pub(super) calls: Vec<commit::Call>,
    /// Which call of the group each of them is.
    positions: Vec<usize>,
    /// What each call is answered; those that are missing were not reached.
    pub(super) answers: BTreeMap<usize, Result<Bytes, RequestError>>,
}

impl Decision {
    /// What the calls of one lane come to, which stood at these places and are the whole group now.
    pub(super) fn only(self, lane: Lane, places: &[usize]) -> Self {
        let place = |at: usize| places.binary_search(&at).ok();
        let calls = self.positions.into_iter().zip(self.calls);
        let (positions, calls) = calls.filter_map(|(at, it)| Some((place(at)?, it))).unzip();
        let answers = self.answers.into_iter().filter_map(|(at, it)| Some((place(at)?, it)));
        let lanes = self.lanes.into_iter().filter(|(of, _)| *of == lane).collect();
        Self { lanes, calls, positions, answers: answers.collect() }
    }

    /// The calls that write to a table.
    pub(super) fn writers_of(&self, table: TableId) -> impl Iterator<Item = usize> {
        let writes = move |write: &KvWrite| write.table().is_some_and(|of| of.id == table);
        let calls = self.positions.iter().zip(&self.calls);
        calls.filter(move |(_, call)| call.writes.iter().any(writes)).map(|(at, _)| *at)
    }
}

/// Runs calls one after the other, each on what those before it wrote. Their lanes come with the commits that
/// they had seen before the snapshot was taken.
///
/// # Errors
/// What reading the shard reports.
pub(super) fn decide(
    registry: &Registry,
    (id, shard, dropped): (ShardId, &dyn Reader, &DroppedTables),
    now: Timestamp,
    (lanes, group): (Vec<(Lane, u64)>, &[std::sync::Arc<Placed>]),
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
                // Nobody asks for the reply to a call for later.
                let reply = if was.is_some() { Bytes::new() } else { reply.clone() };
                commit::Call { name, writes: written.writes, reply, later: written.later, was }
            }
            // One for later that is refused is done with.
            (Ok(Answer::Refused(_)), was) => commit::Call { was, ..commit::Call::default() },
            (Ok(Answer::Failed(_)) | Err(_), _) => commit::Call::default(),
        };
        work = match answer {
            Ok(Answer::Reply(_)) => after,
            _ if has_written => without(shard, &decision, now)?,
            _ => after,
        };
        decision.answers.insert(at, answer.map(|answer| answer.encode()));
        // One that changes nothing may as well run again.
        if !call.is_empty() {
            call.note(&mut work)?;
            bytes += call.bytes();
            decision.calls.push(call);
            decision.positions.push(at);
        }
    }
    Ok(decision)
}

/// The reply that a call got before, if its shard knows it.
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

fn run(registry: &Registry, placed: &Placed, transaction: &mut Transaction<'_>) -> Answer {
    let call = &placed.call;
    let opened = registry.opened(&call.service);
    let Some(Method::Write { run, .. }) = opened.and_then(|opened| opened.method(&call.method))
    else {
        return Answer::Failed("it is no method that writes".to_owned());
    };
    match caught(|| run(transaction, call.request.clone())) {
        Answer::Reply(reply) if reply.len() > WRITE_REPLY_BYTES_MAX => Answer::Failed(format!(
            "its reply has {} bytes; at most {WRITE_REPLY_BYTES_MAX} are allowed of a write",
            reply.len()
        )),
        answer => answer,
    }
}

/// Divides the calls for later whose requests are divided. Refuses a call that wants one later which nobody
/// could make, or one too many.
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
                let reason = format!("it wants to call {service}/{method} later: {reason}");
                return Ok(Some(Ok(Answer::Failed(reason))));
            }
        }
    }
    written.later = later;
    if written.later.len() > LATER_CALLS_MAX {
        let reason = format!("it leaves more than {LATER_CALLS_MAX} calls for later");
        return Ok(Some(Ok(Answer::Failed(reason))));
    }
    // One that leaves its successor is no more than before.
    let is_more = written.later.len() > usize::from(is_later);
    let is_full = is_more && later::count(&written.work)? >= LATER_CALLS_PER_SHARD_MAX;
    Ok(is_full.then_some(Err(RequestError::Busy { shard })))
}

/// The calls that one for later comes to.
fn parts(registry: &Registry, call: &LaterCall) -> crate::Result<Vec<LaterCall>> {
    let missing = || Status::unimplemented("there is no such method");
    let known = registry.services.get(call.service.as_str()).ok_or_else(missing)?;
    let requests = known.divide(&call.method, call.request.clone())?;
    let part = |(number, request): (usize, Bytes)| {
        match known.place(&call.method, &request).ok_or_else(missing)?? {
            Place::Write(_) => {}
            _ => return Err(Status::unimplemented("only methods that write can be called later")),
        }
        let id = if number == 0 { call.id } else { LaterId::new(call.id.due(), rand::random()) };
        Ok(LaterCall { id, request, ..call.clone() })
    };
    requests.into_iter().enumerate().map(part).collect()
}

/// The shard without what a call wrote that is not to be: only the calls before it.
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
