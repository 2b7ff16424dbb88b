//! The quicksort behind `table.sort`.
//!
//! The sort is not stable, so it must compare and swap the same items as Lua 5.1.5 does to leave
//! equal items in the same order.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val, runtime_error};

use super::table::is_less;
use crate::meter;
use crate::tables::{self, TableRef};

pub(super) struct Sorter<'a> {
    pub(super) lua: &'a mut LuaState,
    pub(super) table: TableRef,
    pub(super) comparator: Val,
}

impl Sorter<'_> {
    pub(super) fn sort(mut self, count: usize) -> LuaResult<()> {
        let mut ranges = vec![(1, count)];
        while let Some((first, last)) = ranges.pop() {
            if first >= last {
                continue;
            }
            let (middle, length) = (first.midpoint(last), last - first + 1);
            self.order(first, last)?;
            if length > 2 && !self.order(first, middle)? {
                self.order(middle, last)?;
            }
            if length > 3 {
                self.swap(middle, last - 1)?;
                let split = self.partition(first, last)?;
                let (lower, upper) = ((first, split - 1), (split + 1, last));
                // The shorter range is sorted first, which keeps the list short.
                let is_lower_shorter = 2 * split < first + last;
                ranges.extend(if is_lower_shorter { [upper, lower] } else { [lower, upper] });
            }
        }
        Ok(())
    }

    /// Swaps two items if they are out of order, and returns whether they were.
    fn order(&mut self, left: usize, right: usize) -> LuaResult<bool> {
        let is_reversed = self.is_less([self.item(right), self.item(left)])?;
        if is_reversed {
            self.swap(left, right)?;
        }
        Ok(is_reversed)
    }

    /// Partitions a range around its last item but one, and returns the new index of that item.
    fn partition(&mut self, first: usize, last: usize) -> LuaResult<usize> {
        let invalid = || runtime_error("invalid order function for sorting");
        let (mut left, mut right, pivot) = (first, last - 1, self.item(last - 1));
        // The comparator may remove the pivot from the table and collect garbage.
        self.lua.push(pivot);
        loop {
            left += 1;
            while self.is_less([self.item(left), pivot])? {
                left = (left <= last).then_some(left + 1).ok_or_else(invalid)?;
            }
            right -= 1;
            while self.is_less([pivot, self.item(right)])? {
                right = (right >= first).then(|| right - 1).ok_or_else(invalid)?;
            }
            if right < left {
                break;
            }
            self.swap(left, right)?;
        }
        self.lua.pop();
        self.swap(last - 1, left)?;
        Ok(left)
    }

    fn is_less(&mut self, pair: [Val; 2]) -> LuaResult<bool> {
        meter::charge(1)?;
        is_less(self.lua, self.comparator, pair)
    }

    fn swap(&mut self, left: usize, right: usize) -> LuaResult<()> {
        let (from_left, from_right) = (self.item(left), self.item(right));
        tables::set_item(self.lua, self.table, left, from_right)?;
        tables::set_item(self.lua, self.table, right, from_left)
    }

    fn item(&self, index: usize) -> Val {
        tables::item(self.lua, self.table, index)
    }
}
