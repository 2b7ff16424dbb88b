//! The elements of a list.
//!
//! In a large list, the key of an element's row is its position, a u64 that starts in the middle of
//! its range. The head holds the first and the last position. Removing an element from the middle
//! leaves a hole; in a list without holes, an index determines a position.

use std::ops::ControlFlow;

use breccia_store::collection::{Body, Item, Large, malformed};
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::layout::{Section, suffix_of};
use super::{Collection, continue_if, exceed_head};
use crate::rows::{Outcome, Rows};

/// The position of the first element of a new large list.
pub(crate) const FIRST_POSITION: u64 = 1 << 63;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    /// The direction that leads from this end into the list.
    pub(crate) const fn inward(self) -> Direction {
        match self {
            Self::Left => Direction::Forward,
            Self::Right => Direction::Reverse,
        }
    }
}

/// An element and its position, which is valid until the list changes. In a small list, the
/// position is the index.
#[derive(Debug, Clone)]
pub(crate) struct Element {
    pub(crate) position: u64,
    pub(crate) value: Bytes,
}

impl Collection {
    /// Adds an element at one end.
    pub(crate) fn push(&mut self, rows: &mut Rows<'_, '_>, end: End, value: Bytes) -> Outcome {
        self.is_changed = true;
        match &mut self.head.body {
            Body::Small(items) => {
                let at = if end == End::Left { 0 } else { items.len() };
                items.insert(at, Item { name: value, value: Bytes::new() });
                self.spill_elements(rows)
            }
            Body::Large(large) => {
                let position = match (large.count, end) {
                    (0, _) => FIRST_POSITION,
                    (_, End::Left) => position_of(&large.low) - 1,
                    (_, End::Right) => position_of(&large.high) + 1,
                };
                add(rows, large, position, &value)
            }
        }
    }

    /// Moves the elements to rows if the head has become too large for them.
    fn spill_elements(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        if matches!(&self.head.body, Body::Small(items) if exceed_head(items)) {
            for item in self.make_large(rows)? {
                self.push(rows, End::Right, item.name)?;
            }
        }
        Ok(())
    }

    /// Calls `on_element` with the position and the value of each element from one end on, after
    /// skipping `skip` elements, until it breaks.
    pub(crate) fn visit(
        &self,
        rows: &Rows<'_, '_>,
        from: End,
        skip: usize,
        mut on_element: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Outcome {
        let large = match &self.head.body {
            Body::Large(large) if skip < large.count => large,
            Body::Large(_) => return Ok(()),
            Body::Small(items) => {
                let mut items = items.iter().enumerate();
                let visit = |(at, item): (usize, &Item)| on_element(at as u64, &item.name);
                let _ = match from {
                    End::Left => items.by_ref().skip(skip).try_for_each(visit),
                    End::Right => items.rev().skip(skip).try_for_each(visit),
                };
                return Ok(());
            }
        };
        let index = if from == End::Left { skip } else { large.count - 1 - skip };
        let start = position_at(rows, large, index)?;
        let (first, last) = match from {
            End::Left => (start, position_of(&large.high)),
            End::Right => (position_of(&large.low), start),
        };
        rows.scan_member_rows(&span(rows, large, first, last), from.inward(), |raw, value| {
            Ok(on_element(position_of(suffix_of(raw)), value))
        })
    }

    /// Up to `take` elements from one end on, after skipping `skip` elements.
    pub(crate) fn elements(
        &self,
        rows: &Rows<'_, '_>,
        from: End,
        skip: usize,
        take: usize,
    ) -> Outcome<Vec<Element>> {
        let take = take.min(self.len().saturating_sub(skip));
        let mut elements = Vec::new();
        if let (1, Body::Large(large)) = (take, &self.head.body) {
            // A point read is much cheaper than a cursor.
            let index = if from == End::Left { skip } else { large.count - 1 - skip };
            let position = position_at(rows, large, index)?;
            let value = rows.get_member_row(&key(rows, large, position))?;
            elements.push(Element { position, value: value.ok_or_else(malformed)? });
        } else if take > 0 {
            self.visit(rows, from, skip, |position, value| {
                elements.push(Element { position, value: Bytes::copy_from_slice(value) });
                continue_if(elements.len() < take)
            })?;
        }
        Ok(elements)
    }

    /// Removes distinct elements that were read from the list.
    pub(crate) fn remove_elements(
        &mut self,
        rows: &mut Rows<'_, '_>,
        removed: &[Element],
    ) -> Outcome {
        self.is_changed |= !removed.is_empty();
        let large = match &mut self.head.body {
            Body::Large(large) => large,
            Body::Small(items) => {
                let mut positions = 0..;
                items.retain(|_| {
                    let position = positions.next();
                    removed.iter().all(|gone| Some(gone.position) != position)
                });
                return Ok(());
            }
        };
        let was_dense = is_dense(large);
        for Element { position, value } in removed {
            rows.delete_member_row(key(rows, large, *position), value.len())?;
        }
        large.count = large.count.saturating_sub(removed.len());
        if large.count == 0 {
            return Ok(());
        }
        let mut positions: Vec<_> = removed.iter().map(|element| element.position).collect();
        positions.sort_unstable();
        let (low, high) = (position_of(&large.low), position_of(&large.high));
        let left = positions.iter().zip(low..).take_while(|(at, next)| *at == next).count();
        let right = positions.iter().rev().zip(0..).take_while(|(at, n)| **at + n == high).count();
        let (mut low, mut high) = (low + left as u64, high - right as u64);
        if !was_dense {
            // The next position may be a hole.
            let within = span(rows, large, low, high);
            for (moved, end, from) in [(left, &mut low, End::Left), (right, &mut high, End::Right)]
            {
                if moved > 0 {
                    rows.walk_member_rows(&within, from.inward(), |raw| {
                        *end = position_of(suffix_of(raw));
                        continue_if(false)
                    })?;
                }
            }
        }
        (large.low, large.high) = (encode(low), encode(high));
        // Cursors stay between the ends, so only holes slow them down.
        large.removed = if is_dense(large) { 0 } else { large.removed + removed.len() };
        Ok(())
    }

    /// Replaces the element at a position.
    pub(crate) fn set_element(
        &mut self,
        rows: &mut Rows<'_, '_>,
        position: u64,
        value: Bytes,
    ) -> Outcome {
        self.is_changed = true;
        match &mut self.head.body {
            Body::Large(large) => rows.put_member_row(key(rows, large, position), &value),
            Body::Small(items) => {
                if let Some(item) = usize::try_from(position).ok().and_then(|at| items.get_mut(at))
                {
                    item.name = value;
                }
                self.spill_elements(rows)
            }
        }
    }

    /// Inserts an element so that it has this index. In a large list, the elements between it and
    /// the next hole on the shorter side move by one position.
    pub(crate) fn insert_element(
        &mut self,
        rows: &mut Rows<'_, '_>,
        index: usize,
        value: Bytes,
    ) -> Outcome {
        let count = self.len();
        if index == 0 || index >= count {
            return self.push(rows, if index == 0 { End::Left } else { End::Right }, value);
        }
        self.is_changed = true;
        if let Body::Small(items) = &mut self.head.body {
            items.insert(index, Item { name: value, value: Bytes::new() });
            return self.spill_elements(rows);
        }
        let (from, skip, step) = match index < count / 2 {
            true => (End::Right, count - index, -1),
            false => (End::Left, index, 1),
        };
        let mut moved: Vec<Element> = Vec::new();
        self.visit(rows, from, skip, |position, value| {
            let is_adjacent = |last: &Element| last.position.wrapping_add_signed(step) == position;
            let is_moved = moved.last().is_none_or(is_adjacent);
            moved.extend(is_moved.then(|| Element { position, value: value.to_vec().into() }));
            continue_if(is_moved)
        })?;
        let (mut carried, mut free) = (value, 0);
        for Element { position, value } in moved {
            self.set_element(rows, position, std::mem::replace(&mut carried, value))?;
            free = position.wrapping_add_signed(step);
        }
        match &mut self.head.body {
            Body::Large(large) => add(rows, large, free, &carried),
            Body::Small(_) => Ok(()),
        }
    }
}

/// Writes an element at a position of a large list that has none.
pub(crate) fn add(
    rows: &mut Rows<'_, '_>,
    large: &mut Large,
    position: u64,
    value: &[u8],
) -> Outcome {
    if large.count == 0 || position < position_of(&large.low) {
        large.low = encode(position);
    }
    if large.count == 0 || position > position_of(&large.high) {
        large.high = encode(position);
    }
    large.count += 1;
    rows.put_member_row(key(rows, large, position), value)
}

/// The raw key of the element at a position.
pub(crate) fn key(rows: &Rows<'_, '_>, large: &Large, position: u64) -> Vec<u8> {
    rows.place(large).key(Section::Elements, &[&position.to_be_bytes()])
}

/// Decodes a position from a mark of the head, or from the suffix of a row.
pub(crate) fn position_of(encoded: &[u8]) -> u64 {
    u64::from_be_bytes(encoded.first_chunk().copied().unwrap_or_default())
}

fn encode(position: u64) -> Bytes {
    Bytes::copy_from_slice(&position.to_be_bytes())
}

fn is_dense(large: &Large) -> bool {
    position_of(&large.high) - position_of(&large.low) + 1 == large.count as u64
}

fn span(rows: &Rows<'_, '_>, large: &Large, first: u64, last: u64) -> breccia_store::Bounds {
    rows.place(large).between(Section::Elements, &first.to_be_bytes(), &(last + 1).to_be_bytes())
}

/// The position of the element with an index below the number of elements.
fn position_at(rows: &Rows<'_, '_>, large: &Large, index: usize) -> Outcome<u64> {
    let (low, high) = (position_of(&large.low), position_of(&large.high));
    let behind = large.count - 1 - index;
    if behind == 0 {
        return Ok(high);
    }
    if index == 0 || is_dense(large) {
        return Ok(low + index as u64);
    }
    let (from, mut skip) = if index <= behind { (End::Left, index) } else { (End::Right, behind) };
    let mut found = None;
    rows.walk_member_rows(&span(rows, large, low, high), from.inward(), |raw| {
        match skip.checked_sub(1) {
            Some(rest) => skip = rest,
            None => found = Some(position_of(suffix_of(raw))),
        }
        continue_if(found.is_none())
    })?;
    Ok(found.ok_or_else(malformed)?)
}
