//! The members of hashes, sets and sorted sets, by name.
//!
//! ```text
//! hash u64 | name                                  -> value
//! hash u64 | first 1,024 bytes of name | SHA-256   -> name with its length | value
//! ```
//!
//! The upper 48 bits of the hash value are the cursor of a scan.

use std::borrow::Cow;
use std::collections::HashSet;

use breccia_store::collection::{Body, Item, Kind, Large, malformed};
use breccia_types::kv::Direction;
use breccia_types::wire::{Reader, Writer};
use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::layout::{Section, suffix_of};
use super::{Collection, continue_if, exceed_head, order};
use crate::hyperloglog::hash::murmur;
use crate::number::parse_integer;
use crate::rows::{Outcome, Rows};

/// The longest name that is stored whole in the key of a row, in bytes.
pub(super) const NAME_IN_KEY_BYTES_MAX: usize = 1_024;
const HASH_BYTES: usize = 8;
const HASH_SEED: u64 = 0;
/// The lower bits of a hash value that are not part of a cursor. The rest is exact as a float.
const CURSOR_SHIFT: u32 = 16;
/// A random member is one of this many rows after a random position.
const RANDOM_NEIGHBORS: usize = 16;

impl Collection {
    /// The value of a member, if the collection has the member.
    pub(crate) fn get(&self, rows: &Rows<'_, '_>, name: &[u8]) -> Outcome<Option<Bytes>> {
        match &self.head.body {
            Body::Small(items) => {
                let value = items.iter().find(|item| item.name == name).map(|it| it.value.clone());
                rows.charge(value.as_ref().map_or(0, Bytes::len)).map(|()| value)
            }
            Body::Large(_) if self.is_expired(rows, name)? => Ok(None),
            Body::Large(large) => read(rows, &member_key(rows, large, name)),
        }
    }

    /// Adds a member or changes its value, and returns the previous value.
    pub(crate) fn insert(&mut self, rows: &mut Rows<'_, '_>, item: Item) -> Outcome<Option<Bytes>> {
        self.remove_if_expired(rows, &item.name)?;
        let previous = self.get(rows, &item.name)?;
        self.replace(rows, item, previous.as_ref())?;
        Ok(previous)
    }

    /// Adds a member or changes its value, given what [`Collection::get`] returned for it. An expired
    /// field must have been removed before.
    pub(crate) fn replace(
        &mut self,
        rows: &mut Rows<'_, '_>,
        item: Item,
        previous: Option<&Bytes>,
    ) -> Outcome {
        let kind = self.head.kind;
        if previous == Some(&item.value) {
            // Redis counts setting a field to its own value as a change.
            self.is_changed |= kind == Kind::Hash;
            return Ok(());
        }
        self.is_changed = true;
        match &mut self.head.body {
            Body::Small(items) => {
                insert_small(items, kind, item, previous.is_some());
                if exceed_head(items) {
                    for item in self.make_large(rows)? {
                        self.replace(rows, item, None)?;
                    }
                }
            }
            Body::Large(large) => {
                let raw = member_key(rows, large, &item.name);
                rows.put_member_row(raw, &encode_value(&item))?;
                large.count += usize::from(previous.is_none());
                if kind == Kind::SortedSet {
                    order::add(rows, large, &item.name, &item.value)?;
                    if let Some(score) = previous {
                        order::remove(rows, large, [(&item.name, score)])?;
                        large.removed += 1;
                    }
                }
            }
        }
        Ok(())
    }

    /// Removes a member, and returns whether the collection had it.
    pub(crate) fn remove(&mut self, rows: &mut Rows<'_, '_>, name: &Bytes) -> Outcome<bool> {
        let Some(value) = self.get(rows, name)? else { return Ok(false) };
        self.remove_all(rows, &[Item { name: name.clone(), value }])?;
        Ok(true)
    }

    /// Removes distinct members that were read from the collection.
    pub(crate) fn remove_all(&mut self, rows: &mut Rows<'_, '_>, removed: &[Item]) -> Outcome {
        self.is_changed |= !removed.is_empty();
        self.forget_expiries(rows, removed)?;
        match &mut self.head.body {
            Body::Small(items) => {
                items.retain(|item| removed.iter().all(|gone| gone.name != item.name));
            }
            Body::Large(large) => {
                for Item { name, value } in removed {
                    rows.delete_member_row(member_key(rows, large, name), value.len())?;
                }
                large.count = large.count.saturating_sub(removed.len());
                large.removed += removed.len();
                if self.head.kind == Kind::SortedSet {
                    order::remove(rows, large, removed.iter().map(|it| (&it.name, &it.value)))?;
                }
            }
        }
        Ok(())
    }

    /// All members. Those of a large collection are in the order of their hash values.
    pub(crate) fn members(&self, rows: &Rows<'_, '_>) -> Outcome<Vec<Item>> {
        rows.charge_work(self.len())?;
        Ok(self.page(rows, 0, usize::MAX)?.0)
    }

    /// About `count` members from a cursor on, and the cursor of the rest, or 0 if there is none.
    /// A small collection is returned in one page.
    pub(crate) fn page(
        &self,
        rows: &Rows<'_, '_>,
        cursor: u64,
        count: usize,
    ) -> Outcome<(Vec<Item>, u64)> {
        let large = match &self.head.body {
            Body::Small(items) if cursor == 0 => return Ok((items.clone(), 0)),
            // The collection has become small since the previous page.
            Body::Small(items) => {
                let is_left =
                    |item: &&Item| murmur(&item.name, HASH_SEED) >> CURSOR_SHIFT >= cursor;
                return Ok((items.iter().filter(is_left).cloned().collect(), 0));
            }
            Body::Large(large) => large,
        };
        let Some(start) = cursor.checked_mul(1 << CURSOR_SHIFT) else { return Ok((Vec::new(), 0)) };
        let place = rows.place(large);
        let mut bounds = place.prefixed(Section::Members, &[]);
        bounds.lower = place.key(Section::Members, &[&start.to_be_bytes()]);
        let (mut items, mut last, mut next) = (Vec::new(), cursor, 0);
        // A page of long members ends early, so that a scan never exceeds the limit on work.
        let work_max = if count == usize::MAX { count } else { rows.work() + PAGE_WORK_MAX };
        rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
            let hash = suffix_of(raw).first_chunk().copied().unwrap_or_default();
            let position = u64::from_be_bytes(hash) >> CURSOR_SHIFT;
            let is_full = items.len() >= count || rows.work() > work_max && !items.is_empty();
            // Members with the same cursor must be on the same page.
            if is_full && position != last {
                next = position;
                return Ok(continue_if(false));
            }
            last = position;
            items.push(decode(raw, Bytes::copy_from_slice(value))?);
            Ok(continue_if(true))
        })?;
        if self.has_expired_fields(rows) {
            for item in std::mem::take(&mut items) {
                items.extend((!self.is_expired(rows, &item.name)?).then_some(item));
            }
        }
        Ok((items, next))
    }

    /// A random member of a collection that is not empty. The members of a large collection are not
    /// exactly equally likely. Expired fields must have been removed before.
    pub(crate) fn random(&self, rows: &Rows<'_, '_>) -> Outcome<Item> {
        if let Body::Small(items) = &self.head.body {
            let item = items.get(rows.random_below(items.len())).cloned().unwrap_or_default();
            return rows.charge(item.name.len() + item.value.len()).map(|()| item);
        }
        let wanted = 1 + rows.random_below(RANDOM_NEIGHBORS.min(self.len()));
        let (mut near, _) = self.page(rows, rows.random() >> CURSOR_SHIFT, wanted)?;
        if near.len() < wanted {
            near.extend(self.page(rows, 0, wanted - near.len())?.0);
        }
        Ok(near.pop().ok_or_else(malformed)?)
    }

    /// Up to `count` distinct random members.
    pub(crate) fn sample(&self, rows: &Rows<'_, '_>, count: usize) -> Outcome<Vec<Item>> {
        if count >= self.len() {
            return self.members(rows);
        }
        if count > 1 && count >= self.len() / RANDOM_NEIGHBORS {
            let mut items = self.members(rows)?;
            for at in 0..count.min(items.len()) {
                let other = at + rows.random_below(items.len() - at);
                items.swap(at, other);
            }
            items.truncate(count);
            return Ok(items);
        }
        let (mut items, mut names) = (Vec::new(), HashSet::new());
        while items.len() < count {
            let item = self.random(rows)?;
            items.extend(names.insert(item.name.clone()).then_some(item));
        }
        Ok(items)
    }
}

/// The work after which a page of a scan ends, which is about 4 MiB of members.
const PAGE_WORK_MAX: usize = 1 << 16;

/// Puts a member in its place: by score in a sorted set, by value in a set of integers, and last
/// otherwise, as in the small collections of Redis.
fn insert_small(items: &mut Vec<Item>, kind: Kind, item: Item, is_present: bool) {
    let present = is_present.then(|| items.iter().position(|other| other.name == item.name));
    if let Some(at) = present.flatten() {
        items.remove(at);
    }
    let number = |item: &Item| parse_integer(&item.name);
    let at = match kind {
        Kind::SortedSet => {
            items.partition_point(|other| (&other.value, &other.name) < (&item.value, &item.name))
        }
        Kind::Set if items.iter().chain([&item]).all(|item| number(item).is_some()) => {
            items.partition_point(|other| number(other) < number(&item))
        }
        _ => present.flatten().unwrap_or(items.len()),
    };
    items.insert(at, item);
}

/// The form of a name in the key of a row.
pub(super) fn name_in_key(name: &[u8]) -> Cow<'_, [u8]> {
    match name.split_at_checked(NAME_IN_KEY_BYTES_MAX) {
        Some((start, [_, ..])) => Cow::Owned([start, &Sha256::digest(name)].concat()),
        _ => Cow::Borrowed(name),
    }
}

/// Whether a name, or its form in a key, is too long to be stored whole in a key.
pub(super) const fn is_long(name: &[u8]) -> bool {
    name.len() > NAME_IN_KEY_BYTES_MAX
}

fn member_key(rows: &Rows<'_, '_>, large: &Large, name: &[u8]) -> Vec<u8> {
    let hash = murmur(name, HASH_SEED).to_be_bytes();
    rows.place(large).key(Section::Members, &[&hash, &name_in_key(name)])
}

fn encode_value(item: &Item) -> Cow<'_, [u8]> {
    if !is_long(&item.name) {
        return Cow::Borrowed(&item.value);
    }
    let mut value = Vec::new();
    let mut to = Writer::new(&mut value);
    to.put_bytes(&item.name);
    to.put_array(&item.value);
    Cow::Owned(value)
}

fn read(rows: &Rows<'_, '_>, raw: &[u8]) -> Outcome<Option<Bytes>> {
    match rows.get_member_row(raw)? {
        Some(value) if is_long(name_of(raw)) => Ok(Some(decode(raw, value)?.value)),
        value => Ok(value),
    }
}

fn name_of(raw: &[u8]) -> &[u8] {
    suffix_of(raw).get(HASH_BYTES..).unwrap_or_default()
}

fn decode(raw: &[u8], value: Bytes) -> Outcome<Item> {
    if !is_long(name_of(raw)) {
        return Ok(Item { name: Bytes::copy_from_slice(name_of(raw)), value });
    }
    let mut from = Reader::new(value.clone());
    let name = from.take_bytes().map_err(|_| malformed())?;
    Ok(Item { name, value: value.slice(from.position()..) })
}
