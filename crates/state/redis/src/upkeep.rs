//! The background work on a shard's Redis keys: sweeping the rows of deleted collections, sending
//! the notifications of expired keys, and building rank indexes.
//!
//! A node finds the work by reading, and proposes it in small steps. Each step checks again, when
//! it is applied, that it is still needed.

use breccia_store::collection::{Body, Head, Kind};
use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::kv::Direction;
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::StringReply;
use breccia_types::{Level, Slot, Timestamp};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::field_expiry::earliest;
use crate::collection::layout::{self, Place};
use crate::collection::{Collection, continue_if, last_number, ranks, remove_rows};
use crate::encoder::Encoder;
use crate::error::ReplyError;
pub use crate::expiries::refresh::ExpiryRefresh;
use crate::reply::Reply;
use crate::rows::{ApplyError, Entry, Outcome, Rows, Scope, Value};
use crate::table::{Spec, commands, execute};
use crate::{batch, expiries};

/// These commands are internal: clients cannot call them.
pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "sweep" 4 [WRITE] NO_KEYS execute(sweep), "" "O(1)" "Removes rows of a deleted collection.";
    "expire" 2 [WRITE] NO_KEYS execute(expire), "" "O(1)" "Notifies of keys that have expired.";
    "refresh-expiries" -3 [WRITE DENY_OOM] NO_KEYS execute(expiries::refresh::apply),
        "" "O(N)" "Corrects the index of expiries.";
    "expire-fields" 3 [WRITE] FIRST execute(expire_fields),
        "" "O(1)" "Removes fields of a hash that have expired.";
    "rank" 2 [WRITE DENY_OOM] FIRST execute(rank), "" "O(1)" "Builds part of a rank index.";
};

/// The number of rows that one step of a sweep removes.
const SWEPT_PER_STEP: usize = 1_000;
/// The first step removes fewer, so that the sweeps of many short collections can run together.
const SWEPT_AT_FIRST: usize = 50;
/// After this many steps, the rest of a collection is removed as a range. A range deletion empties
/// the shard's row cache and causes a compaction, so it is worthwhile only for many rows.
const STEPS_BEFORE_RANGE: u32 = 200;
/// The number of expired keys that one command notifies of.
const EXPIRED_PER_STEP: usize = 1_000;

/// The removal of the rows of a collection that no key owns, or of the expired fields of a hash.
#[derive(Debug)]
pub struct Sweep {
    place: Place,
    /// The key of the hash, if only its expired fields are removed.
    hash: Option<Bytes>,
    /// The raw key of the next row.
    next: Bytes,
    steps: u32,
}

/// The progress of checking all large collections of a shard. The default is the start.
#[derive(Debug, Default)]
pub struct Pass {
    /// The raw key of the next owner row; empty at the start.
    next: Vec<u8>,
    /// The number of the last collection that existed at the start. Later ones wait for the next
    /// pass, or else a steady stream of them would keep this one from ending.
    last_number: u64,
}

impl Pass {
    /// Whether the pass has collections left to check.
    #[must_use]
    pub const fn is_under_way(&self) -> bool {
        !self.next.is_empty()
    }
}

impl Sweep {
    /// Checks the next `most` large collections of a pass, and returns the sweeps for those that
    /// were deleted, overwritten or have expired, or whose fields have. After its last collection, a pass starts again.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn find(
        shard: &dyn Reader,
        now: Timestamp,
        pass: &mut Pass,
        most: usize,
    ) -> Result<Vec<Self>, StoreError> {
        let mut bounds = layout::all_owners();
        let is_first = !pass.is_under_way();
        bounds.lower = bounds.lower.max(std::mem::take(&mut pass.next));
        let mut owners = Vec::new();
        read(shard, now, Database::SPREAD, |rows| {
            if is_first {
                pass.last_number = last_number(rows)?;
            }
            rows.scan_member_rows(&bounds, Direction::Forward, |raw, key| {
                if owners.len() == most {
                    pass.next = raw.to_vec();
                    return Ok(continue_if(false));
                }
                let place = Place::of_owner(raw).filter(|it| it.number() <= pass.last_number);
                owners.extend(place.map(|place| (place, key.to_vec())));
                Ok(continue_if(true))
            })
        })?;
        let mut sweeps = Vec::new();
        for (place, key) in owners {
            let hash = match read(shard, now, place.database, |rows| owner(rows, &key, place))? {
                None => None,
                Some(head) if earliest(&head).is_some_and(|at| at <= now) => Some(key.into()),
                Some(_) => continue,
            };
            sweeps.push(Self { place, hash, next: Bytes::new(), steps: 0 });
        }
        Ok(sweeps)
    }

    /// The maximum number of rows that the next step removes one by one.
    #[must_use]
    pub fn rows_max(&self) -> usize {
        rows_per_step(&self.next)
    }

    /// Returns the command for the next step.
    #[must_use]
    pub fn step(&self) -> CommandList {
        let Place { database, id } = self.place;
        if let Some(key) = &self.hash {
            return batch::internal(database, key, &[b"expire-fields", key, &self.next]);
        }
        let slot = Slot::from_crc(u16::try_from(id >> 48).unwrap_or_default());
        let extent: &[u8] = if self.steps < STEPS_BEFORE_RANGE { b"some" } else { b"all" };
        batch::internal_in(database, slot, &[b"sweep", &id.to_be_bytes(), &self.next, extent])
    }

    /// Returns the rest of the sweep after a step has had this reply, if there is a rest.
    #[must_use]
    pub fn after(self, reply: &StringReply) -> Option<Self> {
        let Reply::Text(next) = Reply::of(reply)? else { return None };
        Some(Self { next, steps: self.steps + 1, ..self })
    }
}

fn rows_per_step(next: &[u8]) -> usize {
    if next.is_empty() { SWEPT_AT_FIRST } else { SWEPT_PER_STEP }
}

/// `sweep id next extent`. Replies with the raw key of the next row, or null if none is left.
fn sweep(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let id = arguments.get(1).try_into().map_err(|_| ReplyError::Syntax)?;
    let place = Place { database: rows.scope.database, id: u64::from_be_bytes(id) };
    let key = match rows.get_member_row(&place.owner())? {
        Some(key) if owner(rows, &key, place)?.is_none() => key,
        _ => {
            reply.null();
            return Ok(());
        }
    };
    if rows.stored(&key)?.is_none() {
        // A reader whose clock is behind must not find an expired head without its members.
        rows.delete_member_row(key::row(rows.table().id, &key), 0)?;
    }
    let mut bounds = place.all();
    bounds.lower = bounds.lower.max(arguments.get(2).to_vec());
    if arguments.is(3, "all") {
        rows.transaction.delete_raw_range(bounds);
        reply.null();
        return rows.delete_member_row(place.owner(), 0);
    }
    remove_rows(rows, place, bounds, rows_per_step(arguments.get(2)))
        .map(|next| reply.optional(next.as_deref()))
}

/// The head of a key's collection, if that is the one in this place.
fn owner(rows: &Rows<'_, '_>, key: &[u8], place: Place) -> Outcome<Option<Head>> {
    let Some(Entry { value: Value::Collection(head), .. }) = rows.unswept_entry(key)? else {
        return Ok(None);
    };
    Ok(matches!(&head.body, Body::Large(large) if large.id == place.id).then_some(head))
}

/// `expire-fields key next`, where `next` is empty in the first step. Replies with a text if expired
/// fields are left, and with null otherwise.
fn expire_fields(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let key = arguments.bytes(1);
    let mut hash = Collection::of(rows.unswept_entry(&key)?, key, Kind::Hash)?;
    hash.remove_expired(rows, rows_per_step(arguments.get(2)))?;
    reply.optional(hash.has_expired_fields(rows).then_some(b"more"));
    // An import in progress relies on the revision. WATCH sees the change in the number of fields.
    let keeps_revision = rows.scope.level >= Level::GUARDED_LOADS;
    let revision = if keeps_revision { hash.head.revision } else { rows.now() };
    rows.save_as(hash, revision, "hexpired")
}

/// Returns the command that notifies of the keys of a database that have expired in a shard since
/// the given time, if there are any. `slot` is any slot of the shard.
///
/// # Errors
/// Any error from reading the shard.
pub fn find_expired(
    (shard, slot): (&dyn Reader, Slot),
    database: Database,
    since: Timestamp,
    now: Timestamp,
) -> Result<Option<CommandList>, StoreError> {
    let has_any =
        read(shard, now, database, |rows| Ok(!expiries::due(rows, since, 1)?.is_empty()))?;
    let since = since.as_micros().to_be_bytes();
    Ok(has_any.then(|| batch::internal_in(database, slot, &[b"expire", &since])))
}

/// The time from which to look for expired keys after the command of [`find_expired`] has had this
/// reply.
#[must_use]
pub fn expired_until(reply: &StringReply) -> Option<Timestamp> {
    let Reply::Integer(micros) = Reply::of(reply)? else { return None };
    Some(Timestamp::from_micros(micros))
}

/// `expire since`. Replies with a time before which no key is left, or can be added later.
fn expire(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let since = arguments.get(1).try_into().map_err(|_| ReplyError::Syntax)?;
    let due =
        expiries::due(rows, Timestamp::from_micros(i64::from_be_bytes(since)), EXPIRED_PER_STEP)?;
    reply.integer(due.last().map_or(rows.now(), |raw| expiries::time_of(raw)).as_micros());
    due.into_iter().try_for_each(|raw| expiries::fire(rows, raw))
}

/// Returns the command for a step of building the rank index of a sorted set.
#[must_use]
pub fn rank_step(database: Database, key: &[u8]) -> CommandList {
    batch::internal(database, key, &[b"rank", key])
}

/// Whether a rank index needs another step after one has had this reply.
#[must_use]
pub fn needs_rank_step(reply: &StringReply) -> bool {
    Reply::of(reply) == Some(Reply::Integer(0))
}

/// `rank key`. Replies 1 if the index is complete or not needed.
fn rank(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let mut set = rows.open(arguments.bytes(1), Kind::SortedSet)?;
    let Body::Large(large) = &mut set.head.body else {
        reply.integer(1);
        return Ok(());
    };
    reply.count(ranks::build(rows, large)?.into());
    // The revision stays, because an import in progress and WATCH rely on it.
    rows.put_entry(
        &set.key,
        &Entry { value: Value::Collection(set.head), expires_at: set.expires_at },
    )
}

/// Reads a database without a limit on the work.
pub(crate) fn read<T: Default>(
    shard: &dyn Reader,
    now: Timestamp,
    database: Database,
    read: impl FnOnce(&Rows<'_, '_>) -> Outcome<T>,
) -> Result<T, StoreError> {
    let mut transaction = Transaction::new(shard);
    transaction.begin(now);
    let scope = Scope { database, is_read: true, ..Scope::default() };
    match read(&Rows::within(&mut transaction, scope, usize::MAX)) {
        Err(ApplyError::Store(error)) => Err(error),
        found => Ok(found.unwrap_or_default()),
    }
}
