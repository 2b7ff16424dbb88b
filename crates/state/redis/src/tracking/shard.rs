//! The internal reads by which a node learns of changes and expiry times, and their replies.

use std::ops::RangeInclusive;

use breccia_ring::slot_of;
use breccia_store::collection::Head;
use breccia_store::journal::Changes;
use breccia_store::{key, row};
use breccia_types::kv::Direction;
use breccia_types::redis::{CommandList, Database};
use breccia_types::table::RowKind;
use breccia_types::{Slot, Timestamp};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::batch;
use crate::collection::{continue_if, field_expiry};
use crate::encoder::Encoder;
use crate::number::{integer, parse_integer};
use crate::reply::Reply;
use crate::rows::{Outcome, Rows, reject};
use crate::table::{Spec, commands, execute};

/// These commands are internal: clients cannot call them.
pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "changes" 4 [READ] NO_KEYS execute(changes), "" "O(N)" "Returns the keys that were written.";
    "deadlines" -2 [READ] NO_KEYS execute(deadlines), "" "O(N)" "Returns when keys expire.";
    "scan-deadlines" 3 [READ] NO_KEYS execute(scan_deadlines),
        "" "O(1)" "Returns when some keys with a prefix expire.";
};

/// The number of rows that one step of a scan visits.
const SCANNED_PER_STEP: usize = 2_000;

/// The reply to `changes`.
pub(super) struct Poll {
    pub(super) next: i64,
    /// The time on the leader.
    pub(super) now: Timestamp,
    /// `None` if any key may have changed.
    pub(super) keys: Option<Vec<Bytes>>,
}

/// The reply to `deadlines` or `scan-deadlines`.
pub(crate) struct Deadlines {
    /// The keys that expire or have fields that do, with the earliest such time after now.
    pub(crate) found: Vec<(Bytes, Timestamp)>,
    /// The key at which a scan continues.
    pub(super) next: Option<Bytes>,
}

/// Creates the read of the changes in a range of slots since a position.
pub(super) fn changes_list(
    database: Database,
    slots: &RangeInclusive<u16>,
    since: Option<i64>,
) -> CommandList {
    let [since, first, last] =
        [since.unwrap_or(-1), (*slots.start()).into(), (*slots.end()).into()]
            .map(|it| it.to_string());
    let words = [b"changes", since.as_bytes(), first.as_bytes(), last.as_bytes()];
    batch::internal_in(database, Slot::from_crc(*slots.start()), &words)
}

/// Creates the read of the deadlines of keys in the shard of a slot.
pub(crate) fn deadlines_list(database: Database, slot: Slot, keys: &[Bytes]) -> CommandList {
    let words: Vec<_> =
        [&b"deadlines"[..]].into_iter().chain(keys.iter().map(AsRef::as_ref)).collect();
    batch::internal_in(database, slot, &words)
}

/// Creates a step of the scan for the deadlines of a prefix, in the shard of a slot.
pub(super) fn scan_list(database: Database, slot: Slot, prefix: &[u8], from: &[u8]) -> CommandList {
    batch::internal_in(database, slot, &[b"scan-deadlines", prefix, from])
}

/// `changes since first last`
fn changes(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let since = u64::try_from(integer(arguments.get(1))?).ok();
    let slots = integer(arguments.get(2))?..=integer(arguments.get(3))?;
    let (Some(marks), database) = (rows.transaction.marks(), rows.scope.database) else {
        return reject("ERR this node has no journal");
    };
    let Changes { next, keys } = marks.journal().read(database, since);
    reply.array(3);
    reply.integer(next.cast_signed());
    reply.integer(rows.now().as_micros());
    match keys {
        None => reply.null(),
        Some(mut keys) => {
            // The journal also has the writes of the node's other shards.
            keys.retain(|key| slots.contains(&slot_of(database.partition(), key).get().into()));
            reply.bulks(keys.iter());
        }
    }
    Ok(())
}

impl Poll {
    pub(super) fn of(reply: Reply) -> Option<Self> {
        let Reply::Array(items) = reply else { return None };
        let [Reply::Integer(next), Reply::Integer(now), keys] = <[_; 3]>::try_from(items).ok()?
        else {
            return None;
        };
        Some(Self { next, now: Timestamp::from_micros(now), keys: texts(keys) })
    }
}

/// `deadlines key...`
fn deadlines(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let mut found = Vec::new();
    for key in arguments.bytes_from(1) {
        rows.charge_work(1)?;
        if let Some(stored) = rows.transaction.get_raw(&key::row(rows.table().id, &key))? {
            found.extend(deadline(rows, &stored)?.map(|at| (key, at)));
        }
    }
    Deadlines { found, next: None }.encode(reply);
    Ok(())
}

/// `scan-deadlines prefix from`
fn scan_deadlines(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let table = rows.table().id;
    let mut bounds = key::bounds_of_prefix(table, RowKind::Plain, arguments.get(1));
    bounds.lower = bounds.lower.max(key::row(table, arguments.get(2)));
    let (mut page, mut visited) = (Deadlines { found: Vec::new(), next: None }, 0);
    rows.transaction.scan_raw(&bounds, Direction::Forward, |raw, stored| -> Outcome<_> {
        let key = || Bytes::copy_from_slice(key::key_of_row(raw).unwrap_or_default());
        match visited < SCANNED_PER_STEP {
            true => page.found.extend(deadline(rows, stored)?.map(|at| (key(), at))),
            false => page.next = Some(key()),
        }
        visited += 1 + (raw.len() + stored.len()) / 4_096;
        Ok(continue_if(page.next.is_none()))
    })?;
    page.encode(reply);
    Ok(())
}

/// The next time at which a row changes without a write.
fn deadline(rows: &Rows<'_, '_>, stored: &[u8]) -> Outcome<Option<Timestamp>> {
    let head = row::decode_head(stored)?;
    let of_fields = match stored.get(head.bytes..).filter(|_| row::is_collection(stored)) {
        Some(encoded) => field_expiry::next(rows, &Head::decode(Bytes::copy_from_slice(encoded))?)?,
        None => None,
    };
    let times = head.expires_at.into_iter().chain(of_fields);
    Ok(times.min().filter(|_| !head.is_expired(rows.now())))
}

impl Deadlines {
    fn encode(&self, reply: &mut Encoder) {
        reply.array(2);
        reply.optional(self.next.as_deref());
        reply.array(2 * self.found.len());
        for (key, at) in &self.found {
            reply.bulk(key);
            reply.bulk(at.as_micros().to_string().as_bytes());
        }
    }

    pub(crate) fn of(reply: Reply) -> Option<Self> {
        let Reply::Array(items) = reply else { return None };
        let [next, pairs] = <[_; 2]>::try_from(items).ok()?;
        let pair = |[key, at]: &[Bytes; 2]| {
            Some((key.clone(), Timestamp::from_micros(parse_integer(at)?)))
        };
        let found = texts(pairs)?.as_chunks().0.iter().map(pair).collect::<Option<_>>()?;
        Some(Self { found, next: text(next) })
    }
}

fn text(reply: Reply) -> Option<Bytes> {
    if let Reply::Text(text) = reply { Some(text) } else { None }
}

fn texts(reply: Reply) -> Option<Vec<Bytes>> {
    let Reply::Array(items) = reply else { return None };
    items.into_iter().map(text).collect()
}
