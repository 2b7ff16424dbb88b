//! Rewrites a collection that has few members left among many removed ones.
//!
//! A removed row stays in the storage engine until a compaction, and cursors must skip it. A queue
//! with one old member would therefore become slower with every job that passes through it. The
//! rewritten collection has a new id, or is small again, so no cursor meets those rows.

use breccia_store::collection::{Body, Kind};
use bytes::Bytes;

use super::elements::{self, Element, End};
use super::{Collection, continue_if, field_expiry};
use crate::rows::{Outcome, Rows};

/// A collection with more members is not rewritten, because that would hold up its shard.
const MEMBERS_MAX: usize = 2_048;
/// A collection is not rewritten if reading it takes more work. This is about 2 MiB of members.
const WORK_MAX: usize = 1 << 15;
/// A collection is rewritten after this many removals, plus the following for each member.
const REMOVED_MIN: usize = 256;
const REMOVED_PER_MEMBER: usize = 8;

impl Collection {
    /// Rewrites the collection if enough members have been removed to pay for it.
    pub(super) fn rewrite_if_sparse(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        let has_expiries = field_expiry::earliest(&self.head).is_some();
        let Body::Large(large) = &mut self.head.body else { return Ok(()) };
        if has_expiries
            || !(1..=MEMBERS_MAX).contains(&large.count)
            || large.removed < REMOVED_MIN + REMOVED_PER_MEMBER * large.count
        {
            return Ok(());
        }
        // If the members turn out to be too long, the next attempt is equally far away.
        large.removed = 0;
        match self.head.kind {
            Kind::List => self.rewrite_elements(rows),
            _ => self.rewrite_members(rows),
        }
    }

    fn rewrite_elements(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        let (mut elements, work_max) = (Vec::new(), rows.work() + WORK_MAX);
        self.visit(rows, End::Left, 0, |position, value| {
            elements.push(Element { position, value: Bytes::copy_from_slice(value) });
            continue_if(rows.work() <= work_max)
        })?;
        if rows.work() > work_max {
            return Ok(());
        }
        self.remove_elements(rows, &elements)?;
        self.release_id(rows)?;
        // The positions stay, because the cursors of exports and queries consist of them.
        self.make_large(rows)?;
        let Body::Large(large) = &mut self.head.body else { return Ok(()) };
        elements.iter().try_for_each(|it| elements::add(rows, large, it.position, &it.value))
    }

    fn rewrite_members(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        let work_max = rows.work() + WORK_MAX;
        let (items, _) = self.page(rows, 0, self.len())?;
        if rows.work() > work_max || items.len() < self.len() {
            return Ok(());
        }
        self.remove_all(rows, &items)?;
        self.release_id(rows)?;
        items.into_iter().try_for_each(|item| self.replace(rows, item, None))
    }

    /// Makes a collection small after its members have been removed one by one, which has removed
    /// all its rows but the one that names its owner.
    pub(super) fn release_id(&mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        match std::mem::replace(&mut self.head.body, Body::Small(Vec::new())) {
            Body::Large(large) => rows.delete_member_row(rows.place(&large).owner(), 0),
            Body::Small(_) => Ok(()),
        }
    }
}
