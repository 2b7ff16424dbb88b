//! XCLAIM and XAUTOCLAIM.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::group::{Group, Pending};
use super::id::{Id, Interval};
use super::pending::open_group;
use super::stream::{Entry, Stream};
use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::number::{self, parse_integer};
use crate::rows::{Outcome, Rows, reject};

/// The COUNT of XAUTOCLAIM if none is given.
const DEFAULT_COUNT: usize = 100;
/// The greatest COUNT that XAUTOCLAIM accepts, as in Redis.
const COUNT_MAX: usize = usize::MAX / 32;
const INVALID_COUNT: &str = "ERR COUNT must be > 0";
/// XAUTOCLAIM examines up to this many pending entries for each one that it may claim.
const EXAMINED_PER_CLAIM: usize = 10;

/// The terms on which a consumer takes over pending entries.
#[derive(Debug, Default)]
struct Claim {
    consumer: Bytes,
    idle_ms_min: i64,
    delivered_at_ms: i64,
    /// The number of deliveries to record, in place of counting this one.
    deliveries: Option<i64>,
    /// Whether entries that are not pending are claimed too.
    is_forced: bool,
    is_ids_only: bool,
    /// The group's last id is raised to this one.
    last_id: Id,
}

pub(super) fn xclaim(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let (stream, mut group) = open_group(rows, arguments)?;
    let now_ms = rows.now().as_millis();
    let mut claim = Claim::new(arguments, now_ms, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let ids: Vec<_> = arguments.from(5).map_while(|id| Id::from_text(id, 0)).collect();
    claim.parse_options(arguments, 5 + ids.len(), now_ms)?;
    let (mut claimed, mut is_changed) = (Vec::new(), claim.last_id > group.last_id);
    group.last_id = group.last_id.max(claim.last_id);
    for id in ids {
        match (stream.entry(rows, id)?, group.pending(rows, id)?) {
            (None, None) => {}
            (None, Some(pending)) => {
                group.release(rows, &pending)?;
                is_changed = true;
            }
            (Some(entry), previous) => {
                let is_idle = |pending: &Pending| pending.idle_ms(now_ms) >= claim.idle_ms_min;
                if previous.as_ref().map_or(claim.is_forced, is_idle) {
                    group.touch(rows, stream.key(), &claim.consumer)?;
                    group.assign(rows, &claim.pending(id, previous.as_ref()), previous.as_ref())?;
                    claimed.push(entry);
                }
            }
        }
    }
    claim.reply(&claimed, reply);
    if is_changed || !claimed.is_empty() {
        group.save(rows)?;
        stream.save(rows, "")?;
    }
    Ok(())
}

pub(super) fn xautoclaim(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let now_ms = rows.now().as_millis();
    let invalid = "ERR Invalid min-idle-time argument for XAUTOCLAIM";
    let mut claim = Claim::new(arguments, now_ms, invalid)?;
    let start = Id::parse_start(arguments.get(5))?;
    let (mut count, mut at) = (DEFAULT_COUNT, 6);
    while at < arguments.len() {
        if at + 1 < arguments.len() && arguments.is(at, "COUNT") {
            count = number::count(arguments.get(at + 1), 1, INVALID_COUNT)?;
            if count > COUNT_MAX {
                return reject(INVALID_COUNT);
            }
            at += 2;
        } else if arguments.is(at, "JUSTID") {
            claim.is_ids_only = true;
            at += 1;
        } else {
            return Err(ReplyError::Syntax.into());
        }
    }
    let (stream, mut group) = open_group(rows, arguments)?;
    let Candidates { found, next } = claim.search(rows, (&stream, &group), start, count)?;
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    for (previous, entry) in found {
        if let Some(entry) = entry {
            group.touch(rows, stream.key(), &claim.consumer)?;
            group.assign(rows, &claim.pending(entry.id, Some(&previous)), Some(&previous))?;
            claimed.push(entry);
        } else {
            group.release(rows, &previous)?;
            deleted.push(previous.id.to_string());
        }
    }
    reply.array(3);
    next.reply(reply);
    claim.reply(&claimed, reply);
    reply.bulks(deleted.iter());
    if !claimed.is_empty() || !deleted.is_empty() {
        group.save(rows)?;
        stream.save(rows, "")?;
    }
    Ok(())
}

/// The result of the search of XAUTOCLAIM.
#[derive(Debug, Default)]
struct Candidates {
    /// The pending entries that are idle, or whose entry is no longer in the stream.
    found: Vec<(Pending, Option<Entry>)>,
    /// The id at which the next search starts, or `0-0` if this one reached the end.
    next: Id,
}

impl Claim {
    /// Parses the consumer and the minimum idle time, which is rejected with the text `invalid`.
    fn new(arguments: Arguments<'_>, now_ms: i64, invalid: &'static str) -> Outcome<Self> {
        let idle_ms_min = parse_integer(arguments.get(4)).ok_or(ReplyError::Text(invalid))?;
        let consumer = arguments.bytes(3);
        Ok(Self { consumer, idle_ms_min, delivered_at_ms: now_ms, ..Self::default() })
    }

    /// Parses the options of XCLAIM from a position on.
    fn parse_options(&mut self, arguments: Arguments<'_>, mut at: usize, now_ms: i64) -> Outcome {
        while at < arguments.len() {
            let (has_value, value) = (at + 1 < arguments.len(), arguments.get(at + 1));
            let number = |option: &str| {
                parse_integer(value).ok_or_else(|| {
                    ReplyError::Message(format!("ERR Invalid {option} option argument for XCLAIM"))
                })
            };
            let mut words = 2;
            if arguments.is(at, "FORCE") {
                (self.is_forced, words) = (true, 1);
            } else if arguments.is(at, "JUSTID") {
                (self.is_ids_only, words) = (true, 1);
            } else if has_value && arguments.is(at, "IDLE") {
                self.delivered_at_ms = now_ms.saturating_sub(number("IDLE")?);
            } else if has_value && arguments.is(at, "TIME") {
                self.delivered_at_ms = number("TIME")?;
            } else if has_value && arguments.is(at, "RETRYCOUNT") {
                self.deliveries = Some(number("RETRYCOUNT")?).filter(|count| *count >= 0);
            } else if has_value && arguments.is(at, "LASTID") {
                self.last_id = Id::parse(value)?;
            } else {
                let text = format!("ERR Unrecognized XCLAIM option '{}'", shown(arguments.get(at)));
                return Err(ReplyError::Message(text).into());
            }
            at += words;
        }
        if !(0..=now_ms).contains(&self.delivered_at_ms) {
            self.delivered_at_ms = now_ms;
        }
        Ok(())
    }

    /// Finds up to `count` pending entries for XAUTOCLAIM, from the id `start` on.
    fn search(
        &self,
        rows: &Rows<'_, '_>,
        (stream, group): (&Stream, &Group),
        start: Id,
        count: usize,
    ) -> Outcome<Candidates> {
        let (mut candidates, now_ms) = (Candidates::default(), rows.now().as_millis());
        let mut attempts = count.saturating_mul(EXAMINED_PER_CLAIM);
        group.visit_pending(rows, group.backlog, Interval::starting(start), |pending| {
            if attempts == 0 || candidates.found.len() >= count {
                candidates.next = pending.id;
                return Ok(ControlFlow::Break(()));
            }
            attempts -= 1;
            let entry = stream.entry(rows, pending.id)?;
            if entry.is_none() || pending.idle_ms(now_ms) >= self.idle_ms_min {
                candidates.found.push((pending, entry));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(candidates)
    }

    /// The state of a pending entry after it is claimed.
    fn pending(&self, id: Id, previous: Option<&Pending>) -> Pending {
        let before = previous.map_or(1, |previous| previous.deliveries);
        let counted = before.saturating_add(i64::from(!self.is_ids_only));
        Pending {
            id,
            consumer: self.consumer.clone(),
            delivered_at_ms: self.delivered_at_ms,
            deliveries: self.deliveries.unwrap_or(counted),
        }
    }

    fn reply(&self, claimed: &[Entry], reply: &mut Encoder) {
        match self.is_ids_only {
            true => reply.bulks(claimed.iter().map(|entry| entry.id.to_string())),
            false => Entry::reply_all(claimed, reply),
        }
    }
}
