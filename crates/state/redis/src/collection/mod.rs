//! The storage of hashes, lists, sets, sorted sets and streams.
//!
//! A small collection is one row. A large one has a row for each member, under an id that is never
//! used again, so deleting, expiring or renaming it changes only its head. The rows that a deleted
//! collection leaves behind are [swept](crate::upkeep) later. A large collection stays large until
//! it is empty or is [rewritten](rewrite).
//!
//! A command [opens](Rows::open) a collection, calls the methods in the submodules, and
//! [saves](Rows::save) it.

pub(crate) mod elements;
pub(crate) mod field_expiry;
pub(crate) mod layout;
pub(crate) mod members;
pub(crate) mod order;
pub(crate) mod ranks;
mod rewrite;
pub(crate) mod ties;

use std::ops::ControlFlow;

use breccia_ring::slot_of;
use breccia_store::Bounds;
use breccia_store::collection::{Body, Head, Item, Kind, Large};
use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use self::layout::Place;
use crate::limits::{SMALL_BYTES_MAX, SMALL_MEMBERS_MAX, WORK_MAX};
use crate::messages::events::EventClass;
use crate::rows::{ApplyError, Entry, Outcome, Rows, TOO_MUCH_WORK, Value};

/// The name of the shard's own record that holds the lower 48 bits of the last id.
const LAST_ID: &[u8] = b"L";
/// A deleted collection with at most this many rows is removed at once, and not swept later.
const DISCARDED_AT_ONCE_MAX: usize = 64;

/// A collection that a command has opened. A missing key yields an empty one.
#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) key: Bytes,
    pub(crate) head: Head,
    pub(crate) expires_at: Option<Timestamp>,
    /// Whether the key existed when it was opened.
    pub(crate) exists: bool,
    /// Whether [`Rows::save`] has anything to write.
    pub(crate) is_changed: bool,
}

impl Collection {
    /// Creates an empty collection that is not stored yet.
    pub(crate) const fn empty(key: Bytes, kind: Kind) -> Self {
        let head = Head { kind, revision: Timestamp::MIN, body: Body::Small(Vec::new()) };
        Self { key, head, expires_at: None, exists: false, is_changed: false }
    }

    /// The collection in the entry of a key. A value of another type is rejected with WRONGTYPE.
    pub(crate) fn of(entry: Option<Entry>, key: Bytes, kind: Kind) -> Outcome<Self> {
        match entry {
            None => Ok(Self::empty(key, kind)),
            Some(Entry { value: Value::Collection(head), expires_at }) if head.kind == kind => {
                Ok(Self { key, head, expires_at, exists: true, is_changed: false })
            }
            Some(_) => Err(StringRefusal::WrongType.into()),
        }
    }

    /// The number of members.
    pub(crate) const fn len(&self) -> usize {
        self.head.count()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Gives a small collection an id, and returns the members that the caller must store as rows.
    pub(crate) fn make_large(&mut self, rows: &mut Rows<'_, '_>) -> Outcome<Vec<Item>> {
        let Body::Small(items) = &mut self.head.body else { return Ok(Vec::new()) };
        let items = std::mem::take(items);
        self.head.body = Body::Large(Large { id: new_id(rows, &self.key)?, ..Large::default() });
        self.is_changed = true;
        Ok(items)
    }

    /// Removes all members at once, however many there are.
    pub(crate) fn clear(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        self.is_changed |= !self.is_empty();
        match std::mem::replace(&mut self.head.body, Body::Small(Vec::new())) {
            Body::Large(large) => discard(rows, &large),
            Body::Small(_) => Ok(()),
        }
    }
}

impl Rows<'_, '_> {
    /// Opens the collection of a key. A value of another type is rejected with WRONGTYPE.
    pub(crate) fn open(&self, key: Bytes, kind: Kind) -> Outcome<Collection> {
        Collection::of(self.entry(&key)?, key, kind)
    }

    /// Stores a collection if it has changed, and then sends the notification `event` unless that
    /// is empty. A collection without members is deleted, unless it is a stream.
    pub(crate) fn save(&mut self, collection: Collection, event: &str) -> Outcome {
        self.save_as(collection, self.now(), event)
    }

    /// Like [`Rows::save`], with a given revision.
    pub(crate) fn save_as(
        &mut self,
        mut collection: Collection,
        revision: Timestamp,
        event: &str,
    ) -> Outcome {
        if !collection.is_changed {
            return Ok(());
        }
        let kind = collection.head.kind;
        let is_gone = collection.is_empty() && kind != Kind::Stream;
        if is_gone {
            collection.release_id(self)?
        } else {
            collection.rewrite_if_sparse(self)?
        }
        let Collection { key, mut head, expires_at, exists, .. } = collection;
        head.revision = revision;
        let entry = Entry { value: Value::Collection(head), expires_at };
        match (is_gone, exists) {
            (false, _) => self.put_entry(&key, &entry)?,
            (true, true) => self.unlink(&key, &entry)?,
            (true, false) => return Ok(()),
        }
        if !event.is_empty() {
            self.notify(EventClass::of(kind), event, &key);
        }
        if is_gone {
            self.notify(EventClass::Generic, "del", &key);
        } else if !exists && matches!(kind, Kind::List | Kind::SortedSet) {
            self.signal_ready(kind, &key);
        }
        Ok(())
    }

    /// Replaces the value of a key with the collection that `fill` builds, as the commands that end
    /// in STORE do. Returns the number of members.
    pub(crate) fn store(
        &mut self,
        mut collection: Collection,
        event: &str,
        fill: impl FnOnce(&mut Self, &mut Collection) -> Outcome,
    ) -> Outcome<usize> {
        let existed = self.delete(&collection.key)?;
        fill(self, &mut collection)?;
        let count = collection.len();
        if existed && count == 0 {
            self.notify(EventClass::Generic, "del", &collection.key);
        }
        self.save(collection, event)?;
        Ok(count)
    }

    /// The location of the rows of a large collection in this database.
    pub(crate) const fn place(&self, large: &Large) -> Place {
        Place { database: self.scope.database, id: large.id }
    }
}

/// Whether these members must be stored as rows.
fn exceed_head(items: &[Item]) -> bool {
    let bytes = || items.iter().map(|item| item.name.len() + item.value.len()).sum::<usize>();
    items.len() > SMALL_MEMBERS_MAX || items.len() > 1 && bytes() > SMALL_BYTES_MAX
}

/// Allocates the id of a large collection, and records the key that owns it.
fn new_id(rows: &mut Rows<'_, '_>, key: &[u8]) -> Outcome<u64> {
    let number = last_number(rows)? + 1;
    rows.transaction.put_own(LAST_ID, number.to_be_bytes().to_vec());
    let database = rows.scope.database;
    let id = u64::from(slot_of(database.partition(), key).get()) << 48 | number;
    rows.put_member_row(Place { database, id }.owner(), key)?;
    Ok(id)
}

/// The [number](Place::number) of the newest large collection in the shard.
pub(crate) fn last_number(rows: &Rows<'_, '_>) -> Outcome<u64> {
    let last = rows.transaction.get_own(LAST_ID)?.unwrap_or_default();
    Ok(u64::from_be_bytes(last.first_chunk().copied().unwrap_or_default()))
}

/// Removes the rows of a collection whose head is being deleted, if they are few.
pub(crate) fn discard(rows: &mut Rows<'_, '_>, large: &Large) -> Outcome {
    // Finding the rows of a collection that was used as a queue would mean skipping every removed
    // member, so such a collection is left to the sweeper too.
    if large.count > DISCARDED_AT_ONCE_MAX || !large.low.is_empty() || !large.state.is_empty() {
        return Ok(());
    }
    let place = rows.place(large);
    remove_rows(rows, place, place.all(), DISCARDED_AT_ONCE_MAX).map(drop)
}

/// Removes up to `most` of the rows of a collection within `bounds`, and its owner row if no other
/// row is left. Otherwise returns the raw key of the next row.
pub(crate) fn remove_rows(
    rows: &mut Rows<'_, '_>,
    place: Place,
    bounds: Bounds,
    most: usize,
) -> Outcome<Option<Vec<u8>>> {
    let mut found = Vec::new();
    rows.transaction.scan_raw(&bounds, Direction::Forward, |raw, stored| -> Outcome<_> {
        found.push((raw.to_vec(), stored.len()));
        Ok(if found.len() > most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let next = if found.len() > most { found.pop().map(|(raw, _)| raw) } else { None };
    found.extend(next.is_none().then(|| (place.owner(), 0)));
    found.into_iter().try_for_each(|(raw, bytes)| rows.delete_member_row(raw, bytes))?;
    Ok(next)
}

/// Removes the rows of all large collections of the database.
pub(crate) fn discard_all(rows: &mut Rows<'_, '_>) -> Outcome {
    let [members, owners] = layout::of_database(rows.scope.database);
    let mut has_any = false;
    rows.walk_member_rows(&owners, Direction::Forward, |_| {
        has_any = true;
        ControlFlow::Break(())
    })?;
    if has_any {
        rows.transaction.delete_raw_range(members);
        rows.transaction.delete_raw_range(owners);
    }
    Ok(())
}

/// Makes a value that was read from another key the value of `key`. If `is_copy`, the other key
/// keeps its value, so the rows of a large collection are copied.
pub(crate) fn adopt(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    head: &mut Head,
    is_copy: bool,
) -> Outcome {
    head.revision = rows.now();
    if matches!(head.kind, Kind::List | Kind::SortedSet | Kind::Stream) {
        rows.signal_ready(head.kind, key);
    }
    let Body::Large(large) = &mut head.body else { return Ok(()) };
    let source = rows.place(large);
    if !is_copy {
        return rows.put_member_row(source.owner(), key);
    }
    large.id = new_id(rows, key)?;
    let (bounds, target) = (source.all(), rows.place(large).all().lower);
    // COPY in database 0 is a string command, which has no limit on its work.
    let (mut copies, work_max) = (Vec::new(), rows.work() + WORK_MAX / 2);
    rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
        if rows.work() > work_max {
            return Err(ApplyError::Limit(TOO_MUCH_WORK));
        }
        let rest = raw.get(bounds.lower.len()..).unwrap_or_default();
        copies.push(([&target, rest].concat(), value.to_vec()));
        Ok(ControlFlow::Continue(()))
    })?;
    copies.into_iter().try_for_each(|(raw, value)| rows.put_member_row(raw, &value))
}

/// Continues a scan while the condition holds.
pub(crate) const fn continue_if(condition: bool) -> ControlFlow<()> {
    if condition { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}
