//! Charges for the slow cases of the interpreter's hash tables.

use std::collections::BTreeMap;

use rilua::vm::state::LuaState;
use rilua::vm::string::LuaString;
use rilua::{LuaResult, Val};

use crate::frame::StringRef;
use crate::tables::TableRef;
use crate::{meter, number};

/// From this length on, the hash of a string skips bytes, so similar strings collide.
pub(crate) const SAMPLED_BYTES_MIN: usize = 32;

/// Slots up to which the cost of rebuilding a table is ignored.
const SMALL_SLOTS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Hashing {
    /// The number of long strings with each hash.
    strings: BTreeMap<u32, usize>,
    /// For each large table's index, a hash node that was free at the last insertion.
    free_nodes: BTreeMap<u32, u32>,
}

/// Charges for comparing a string that was just interned with the others of the same hash.
/// `strings_before` is the number of strings that existed before.
pub(crate) fn charge_interning(
    lua: &LuaState,
    text: StringRef,
    strings_before: u32,
) -> LuaResult<()> {
    let strings = &lua.gc.string_arena;
    let Some(text) = strings.get(text).filter(|text| is_sampled(text)) else { return Ok(()) };
    meter::with(|meter| {
        let mut hashing = meter.hashing.borrow_mut();
        let count = hashing.strings.entry(text.hash()).or_default();
        *count += usize::from(strings.len() > strings_before);
        meter.charge(count.saturating_sub(1) * (1 + text.len() / 256) / 4)
    })
}

/// Forgets the strings that a collection has freed.
pub(crate) fn recount_strings(lua: &LuaState) {
    let mut counts = BTreeMap::new();
    for (_, text, _) in lua.gc.string_arena.iter().filter(|entry| is_sampled(entry.1)) {
        *counts.entry(text.hash()).or_default() += 1;
    }
    meter::with(|meter| meter.hashing.borrow_mut().strings = counts);
}

fn is_sampled(text: &LuaString) -> bool {
    text.len() >= SAMPLED_BYTES_MIN
}

/// Charges for rebuilding a large table that has no free node for `key`. A script that inserts and
/// removes keys in turn can cause a rebuild with every insertion.
pub(crate) fn charge_insertion(lua: &LuaState, reference: TableRef, key: Val) -> LuaResult<()> {
    let Some(table) = lua.gc.tables.get(reference) else { return Ok(()) };
    let nodes = table.hash_node_count();
    let slots = table.array_len() + nodes as usize;
    if slots <= SMALL_SLOTS_MAX
        || key.as_number().and_then(number::array_index).is_some_and(|at| at <= table.array_len())
        || !table.get(key, &lua.gc.string_arena).is_nil()
    {
        return Ok(());
    }
    meter::with(|meter| {
        let mut hashing = meter.hashing.borrow_mut();
        let last = hashing.free_nodes.entry(reference.index()).or_default();
        let is_free = |step: &u32| table.hash_node_kv((*last + step) % nodes).is_none();
        let Some(step) = (0..nodes).find(is_free) else {
            return meter.charge(table.array_len() / 16 + nodes as usize / 2);
        };
        *last = (*last + step) % nodes;
        meter.charge(step as usize / meter::SCANNED_PER_UNIT)
    })
}
