//! The expiry times of the fields of a hash.
//!
//! ```text
//! field expiries:  name            -> time i64
//! expiry order:    time i64 | name -> the whole name, if the key has only part of it
//! ```
//!
//! A hash with such fields is large. In its head, `low` is the earliest time, and `high` the number
//! of those fields as u64 BE, or empty for none. An expired field keeps its rows, and counts in the
//! head, until a write or the [sweep](crate::upkeep) removes it.

use breccia_store::collection::{Body, Head, Item, Kind, Large};
use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::layout::{Section, suffix_of};
use super::members::{is_long, name_in_key};
use super::{Collection, continue_if};
use crate::rows::{Outcome, Rows};

const TIME_BYTES: usize = 8;

/// The earliest expiry time of the fields of a collection, if it is a hash that has any.
pub(crate) fn earliest(head: &Head) -> Option<Timestamp> {
    match &head.body {
        Body::Large(large) if head.kind == Kind::Hash => time_of(&large.low),
        _ => None,
    }
}

/// The earliest expiry time of the fields of a collection that is still in the future.
pub(crate) fn next(rows: &Rows<'_, '_>, head: &Head) -> Outcome<Option<Timestamp>> {
    match (&head.body, earliest(head)) {
        (Body::Large(large), earliest) if rows.has_passed(earliest) => {
            first_time(rows, &Large { low: encode(Some(rows.now().next())), ..large.clone() })
        }
        (_, earliest) => Ok(earliest),
    }
}

/// Whether a collection is a hash whose fields have all expired. Commands treat it as missing.
pub(crate) fn has_emptied(rows: &Rows<'_, '_>, head: &Head) -> Outcome<bool> {
    let Body::Large(large) = &head.body else { return Ok(false) };
    Ok(rows.has_passed(earliest(head))
        && expiring_count(large) == large.count as u64
        && next(rows, head)?.is_none())
}

fn expiring_count(large: &Large) -> u64 {
    large.high.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn change_expiring_count(large: &mut Large, by: i64) {
    large.high = match expiring_count(large).saturating_add_signed(by) {
        0 => Bytes::new(),
        count => Bytes::copy_from_slice(&count.to_be_bytes()),
    };
}

fn time_of(encoded: &[u8]) -> Option<Timestamp> {
    encoded.first_chunk().map(|micros| Timestamp::from_micros(i64::from_be_bytes(*micros)))
}

impl Collection {
    /// The rows of a hash that has fields with expiry times.
    const fn expiring(&self) -> Option<&Large> {
        match (&self.head.body, self.head.kind) {
            (Body::Large(large), Kind::Hash) if !large.low.is_empty() => Some(large),
            _ => None,
        }
    }

    /// Whether any field has expired, but has not been removed yet.
    pub(crate) fn has_expired_fields(&self, rows: &Rows<'_, '_>) -> bool {
        rows.has_passed(earliest(&self.head))
    }

    /// The expiry time of a field, which may have passed.
    pub(crate) fn field_expiry(
        &self,
        rows: &Rows<'_, '_>,
        name: &[u8],
    ) -> Outcome<Option<Timestamp>> {
        let Some(large) = self.expiring() else { return Ok(None) };
        let raw = rows.place(large).key(Section::FieldExpiries, &[&name_in_key(name)]);
        Ok(rows.get_member_row(&raw)?.and_then(|stored| time_of(&stored)))
    }

    pub(super) fn is_expired(&self, rows: &Rows<'_, '_>, name: &[u8]) -> Outcome<bool> {
        Ok(self.has_expired_fields(rows) && rows.has_passed(self.field_expiry(rows, name)?))
    }

    /// Changes the expiry time of an existing field to one in the future, or removes it. Returns
    /// whether the field had one.
    pub(crate) fn set_field_expiry(
        &mut self,
        rows: &mut Rows<'_, '_>,
        name: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Outcome<bool> {
        let previous = self.field_expiry(rows, name)?;
        if previous == expires_at {
            return Ok(previous.is_some());
        }
        for item in self.make_large(rows)? {
            self.replace(rows, item, None)?;
        }
        let Body::Large(large) = &mut self.head.body else { return Ok(false) };
        self.is_changed = true;
        let (place, in_key) = (rows.place(large), name_in_key(name));
        let by_name = place.key(Section::FieldExpiries, &[&in_key]);
        let by_time = |at: Timestamp| {
            place.key(Section::ExpiryOrder, &[&at.as_micros().to_be_bytes(), &in_key])
        };
        if let Some(previous) = previous {
            rows.delete_member_row(by_time(previous), 0)?;
        }
        match expires_at {
            Some(at) => {
                rows.put_member_row(by_name, &at.as_micros().to_be_bytes())?;
                rows.put_member_row(by_time(at), if is_long(name) { name } else { &[] })?;
            }
            None => rows.delete_member_row(by_name, 0)?,
        }
        let added = i64::from(expires_at.is_some()) - i64::from(previous.is_some());
        change_expiring_count(large, added);
        let low = time_of(&large.low).into_iter().chain(expires_at).min();
        large.low = encode(low);
        if previous == low {
            large.low = encode(first_time(rows, large)?);
        }
        Ok(previous.is_some())
    }

    /// Sets a field together with its expiry time, unless that has passed. Returns whether the hash
    /// already had the field.
    pub(crate) fn insert_field(
        &mut self,
        rows: &mut Rows<'_, '_>,
        item: Item,
        expires_at: Option<Timestamp>,
    ) -> Outcome<bool> {
        if rows.has_passed(expires_at) {
            return Ok(false);
        }
        let name = item.name.clone();
        let existed = self.insert(rows, item)?.is_some();
        self.set_field_expiry(rows, &name, expires_at).map(|_| existed)
    }

    /// The number of fields that have not expired.
    pub(crate) fn live_len(&self, rows: &Rows<'_, '_>) -> Outcome<usize> {
        Ok(self.len() - self.expired_fields(rows, usize::MAX)?.len().min(self.len()))
    }

    /// Removes a field if it has expired, so that a command can write it as a new one.
    pub(crate) fn remove_if_expired(&mut self, rows: &mut Rows<'_, '_>, name: &Bytes) -> Outcome {
        if self.is_expired(rows, name)? {
            self.remove_all(rows, &[Item { name: name.clone(), value: Bytes::new() }])?;
        }
        Ok(())
    }

    /// Removes up to `most` expired fields.
    pub(crate) fn remove_expired(&mut self, rows: &mut Rows<'_, '_>, most: usize) -> Outcome {
        let names = self.expired_fields(rows, most)?.into_iter();
        let items: Vec<_> = names.map(|name| Item { name, value: Bytes::new() }).collect();
        self.remove_all(rows, &items)
    }

    /// Removes the expiry times of fields that are being removed.
    pub(super) fn forget_expiries(&mut self, rows: &mut Rows<'_, '_>, removed: &[Item]) -> Outcome {
        let Some(large) = self.expiring() else { return Ok(()) };
        let (place, mut was_first, mut forgotten) = (rows.place(large), false, 0);
        for Item { name, .. } in removed {
            let Some(at) = self.field_expiry(rows, name)? else { continue };
            let (micros, in_key) = (at.as_micros().to_be_bytes(), name_in_key(name));
            rows.delete_member_row(place.key(Section::FieldExpiries, &[&in_key]), 0)?;
            rows.delete_member_row(place.key(Section::ExpiryOrder, &[&micros, &in_key]), 0)?;
            was_first |= Some(at) == earliest(&self.head);
            forgotten += 1;
        }
        let Body::Large(large) = &mut self.head.body else { return Ok(()) };
        change_expiring_count(large, -forgotten);
        if was_first {
            large.low = encode(first_time(rows, large)?);
        }
        Ok(())
    }

    fn expired_fields(&self, rows: &Rows<'_, '_>, most: usize) -> Outcome<Vec<Bytes>> {
        let mut names = Vec::new();
        if let Some(large) = self.expiring().filter(|_| self.has_expired_fields(rows)) {
            let end = rows.now().next().as_micros().to_be_bytes();
            let bounds = rows.place(large).between(Section::ExpiryOrder, &large.low, &end);
            rows.scan_member_rows(&bounds, Direction::Forward, |raw, whole_name| {
                let in_key = suffix_of(raw).get(TIME_BYTES..).unwrap_or_default();
                names.push(Bytes::copy_from_slice(if is_long(in_key) {
                    whole_name
                } else {
                    in_key
                }));
                Ok(continue_if(names.len() < most))
            })?;
        }
        Ok(names)
    }
}

/// The earliest time in the rows that is not before the time in `large`.
fn first_time(rows: &Rows<'_, '_>, large: &Large) -> Outcome<Option<Timestamp>> {
    let (place, mut first) = (rows.place(large), None);
    let mut bounds = place.prefixed(Section::ExpiryOrder, &[]);
    bounds.lower = place.key(Section::ExpiryOrder, &[&large.low]);
    rows.scan_member_rows(&bounds, Direction::Forward, |raw, _| {
        first = time_of(suffix_of(raw));
        Ok(continue_if(false))
    })?;
    Ok(first)
}

fn encode(time: Option<Timestamp>) -> Bytes {
    time.map(|at| Bytes::copy_from_slice(&at.as_micros().to_be_bytes())).unwrap_or_default()
}
