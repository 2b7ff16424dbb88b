//! Charges for the slow cases of the interpreter's hash tables: long chains and rebuilds.
//!
//! The interpreter does not expose its chains, so this module counts the keys that each large table
//! has at each main position, which is the node where the search for a key starts. Every insertion
//! must therefore be announced with [`charge_insertion`], with no collection in between.

use std::collections::BTreeMap;

use rilua::vm::state::LuaState;
use rilua::vm::string::LuaString;
use rilua::vm::table::Table;
use rilua::{LuaResult, Val};

use crate::meter::{self, Meter};
use crate::number;
use crate::tables::TableRef;

/// Slots up to which the cost of searching or rebuilding a table is ignored.
const SMALL_SLOTS_MAX: usize = 32;
/// Nodes of a chain that one unit of fuel visits.
const WALKED_PER_UNIT: usize = 16;
/// Length up to which a chain is free. Evenly spaced keys often form chains half as long.
const FREE_CHAIN_NODES_MAX: u32 = 32;
/// An assignment searches for its key once here and twice in the interpreter.
const WALKS_PER_ASSIGNMENT: usize = 3;
/// The interpreter's array part has at most 2 to this power slots.
const ARRAY_BITS_MAX: usize = 26;

/// The chains of all large tables. Both maps are keyed by the index of the table.
#[derive(Default)]
pub(crate) struct Hashing {
    tables: BTreeMap<u32, Chains>,
    metatables: BTreeMap<u32, TableRef>,
    /// Whether any chain has been long enough to cost fuel.
    has_long_chain: bool,
}

struct Chains {
    table: TableRef,
    /// The number of keys with each main position. A removed key counts until the next rebuild.
    lengths: Vec<u32>,
    /// No node from this one on is free. A colliding key takes the last free node.
    free_end: u32,
    /// The main position of the last insertion, which took the node before `free_end` unless the
    /// key still had a node from before its removal.
    pending: Option<u32>,
}

/// Charges for one search for `key`.
pub(crate) fn charge_lookup(lua: &LuaState, reference: TableRef, key: Val) -> LuaResult<()> {
    let Some(table) = lua.gc.tables.get(reference) else { return Ok(()) };
    if table.hash_node_count() as usize <= SMALL_SLOTS_MAX || is_in_array(key, table.array_len()) {
        return Ok(());
    }
    meter::with(|meter| meter.charge(meter.hashing.borrow().walk_cost(lua, reference, key)))
}

/// Charges for assigning to `key`, including the rebuild of a table that has no free node for it.
/// A script that inserts and removes keys in turn can cause a rebuild with every insertion.
pub(crate) fn charge_insertion(lua: &LuaState, reference: TableRef, key: Val) -> LuaResult<()> {
    let Some(table) = lua.gc.tables.get(reference) else { return Ok(()) };
    if table.array_len() + table.hash_node_count() as usize <= SMALL_SLOTS_MAX
        || is_in_array(key, table.array_len())
        || key.is_nil()
        || key.as_number().is_some_and(f64::is_nan)
    {
        return Ok(());
    }
    meter::with(|meter| {
        let mut hashing = meter.hashing.borrow_mut();
        meter.charge(WALKS_PER_ASSIGNMENT * hashing.walk_cost(lua, reference, key))?;
        if !table.get(key, &lua.gc.string_arena).is_nil() {
            return Ok(());
        }
        let chains = hashing.tables.entry(reference.index()).or_insert_with(|| {
            let keys = entries(table).map(|(key, _)| key);
            Chains::count(lua, reference, table.hash_node_count(), keys)
        });
        let length = match chains.insert(lua, table, key) {
            Some(length) => length,
            None => hashing.insert_into_full(lua, (reference, table), key)?,
        };
        hashing.note_length(meter, reference, length);
        Ok(())
    })
}

/// Records that `reference` is a metatable. The interpreter searches metatables in too many places
/// to charge for each search, so a long chain in one makes every instruction and call cost more.
pub(crate) fn note_metatable(reference: TableRef) {
    meter::with(|meter| {
        let mut hashing = meter.hashing.borrow_mut();
        if hashing.metatables.insert(reference.index(), reference).is_none()
            && let Some(length) = hashing.tables.get(&reference.index()).map(Chains::longest)
        {
            hashing.note_length(meter, reference, length);
        }
    });
}

impl Hashing {
    fn walk_cost(&self, lua: &LuaState, reference: TableRef, key: Val) -> usize {
        if !self.has_long_chain {
            return 0;
        }
        let Some(chains) = self.tables.get(&reference.index()) else { return 0 };
        let position = main_position(lua, key, chains.nodes());
        chains.lengths.get(position as usize).map_or(0, |&length| chain_cost(length))
    }

    /// Charges for the rebuild before it runs, because keys that are spread over the old nodes may
    /// all collide in the new ones. Returns the length of the longest new chain.
    fn insert_into_full(
        &mut self,
        lua: &LuaState,
        (reference, table): (TableRef, &Table),
        key: Val,
    ) -> LuaResult<u32> {
        let old_nodes = table.hash_node_count();
        meter::charge_scan(old_nodes as usize)?;
        if has_reusable_node(lua, table, key) {
            return Ok(0);
        }
        meter::charge(table.array_len() / meter::SCANNED_PER_UNIT + old_nodes as usize)?;
        let (items, nodes) = sizes_after_rebuild(table, key);
        let evicted = item_indexes(table, items).map(|index| Val::Num(index as f64));
        let kept = hashed_keys(table, key).filter(|&key| !is_in_array(key, items));
        let chains = Chains::count(lua, reference, nodes, evicted.chain(kept));
        let costs = chains.lengths.iter().map(|&length| length as usize * chain_cost(length) / 2);
        meter::charge(costs.sum())?;
        let longest = chains.longest();
        if items + nodes as usize <= SMALL_SLOTS_MAX {
            self.tables.remove(&reference.index());
        } else {
            self.tables.insert(reference.index(), chains);
        }
        Ok(longest)
    }

    fn note_length(&mut self, meter: &Meter, reference: TableRef, length: u32) {
        let cost = chain_cost(length);
        if cost > 0 {
            self.has_long_chain = true;
            if self.metatables.contains_key(&reference.index()) {
                meter.metamethod_cost.update(|highest| highest.max(cost));
            }
        }
    }

    /// Forgets the tables that a collection has freed.
    pub(crate) fn sweep(&mut self, lua: &LuaState) {
        self.tables.retain(|_, chains| lua.gc.tables.is_valid(chains.table));
        self.metatables.retain(|_, &mut table| lua.gc.tables.is_valid(table));
    }
}

impl Chains {
    fn count(lua: &LuaState, table: TableRef, nodes: u32, keys: impl Iterator<Item = Val>) -> Self {
        let mut chains =
            Self { table, lengths: vec![0; nodes as usize], free_end: nodes, pending: None };
        keys.for_each(|key| chains.lengthen(main_position(lua, key, nodes)));
        chains
    }

    /// Records a key that has no value yet, and returns the length of its chain so far. Returns
    /// `None` if the table has no free node.
    fn insert(&mut self, lua: &LuaState, table: &Table, key: Val) -> Option<u32> {
        let is_taken = |node: u32| table.hash_node_kv(node).is_some();
        if let Some(position) = self.pending.take()
            && is_taken(self.free_end - 1)
        {
            self.lengthen(position);
        }
        while is_taken(self.free_end.checked_sub(1)?) {
            self.free_end -= 1;
        }
        let position = main_position(lua, key, self.nodes());
        if is_taken(position) {
            self.pending = Some(position);
        } else {
            self.lengthen(position);
        }
        self.lengths.get(position as usize).copied()
    }

    fn lengthen(&mut self, position: u32) {
        if let Some(length) = self.lengths.get_mut(position as usize) {
            *length += 1;
        }
    }

    fn nodes(&self) -> u32 {
        u32::try_from(self.lengths.len()).unwrap_or(u32::MAX)
    }

    fn longest(&self) -> u32 {
        self.lengths.iter().copied().max().unwrap_or(0)
    }
}

/// Returns the fuel for one walk along a chain.
fn chain_cost(length: u32) -> usize {
    if length <= FREE_CHAIN_NODES_MAX { 0 } else { length as usize / WALKED_PER_UNIT }
}

/// Returns whether `key` fits into a full table, in its former node or in a freed string's node.
fn has_reusable_node(lua: &LuaState, table: &Table, key: Val) -> bool {
    let first = table.hash_node_kv(main_position(lua, key, table.hash_node_count()));
    matches!(first, Some((Val::Str(text), Val::Nil)) if !lua.gc.string_arena.is_valid(text))
        || entries(table).any(|entry| entry.0 == key)
}

/// Returns the numbers of array slots and of nodes that a rebuild for `key` allocates. As in Lua
/// 5.1, the array part has the largest size that is a power of two and is more than half used.
fn sizes_after_rebuild(table: &Table, key: Val) -> (usize, u32) {
    let (mut counts, mut total) = ([0_usize; ARRAY_BITS_MAX + 1], 0_usize);
    let hashed = hashed_keys(table, key).map(|key| key.as_number().and_then(number::array_index));
    item_indexes(table, 0).map(Some).chain(hashed).for_each(|index| {
        total += 1;
        let bits = index.map(|index| index.next_power_of_two().ilog2() as usize);
        if let Some(count) = bits.and_then(|bits| counts.get_mut(bits)) {
            *count += 1;
        }
    });
    let (mut items, mut outside, mut inside) = (0, total, 0);
    for (bits, count) in counts.into_iter().enumerate() {
        inside += count;
        if 2 * inside > 1 << bits {
            (items, outside) = (1 << bits, total - inside);
        }
    }
    let nodes = if outside == 0 { 0 } else { outside.next_power_of_two() };
    (items, u32::try_from(nodes).unwrap_or(u32::MAX))
}

/// Returns the indexes above `skipped` that have a value in the array part.
fn item_indexes(table: &Table, skipped: usize) -> impl Iterator<Item = usize> {
    let items = table.array_slice().get(skipped..).unwrap_or_default();
    (skipped + 1..).zip(items).filter(|(_, value)| !value.is_nil()).map(|(index, _)| index)
}

/// Returns the keys that have a value in the hash part, and then `new_key`.
fn hashed_keys(table: &Table, new_key: Val) -> impl Iterator<Item = Val> {
    entries(table).filter(|(_, value)| !value.is_nil()).map(|(key, _)| key).chain([new_key])
}

fn entries(table: &Table) -> impl Iterator<Item = (Val, Val)> {
    (0..table.hash_node_count()).filter_map(|node| table.hash_node_kv(node))
}

fn is_in_array(key: Val, items: usize) -> bool {
    key.as_number().and_then(number::array_index).is_some_and(|index| index <= items)
}

/// Returns the node at which the search for `key` starts, by the rules of Lua 5.1.
#[expect(clippy::cast_possible_truncation, reason = "the hash consists of 32-bit words")]
fn main_position(lua: &LuaState, key: Val, nodes: u32) -> u32 {
    let mask = nodes.saturating_sub(1);
    let hash = match key {
        Val::Nil => 0,
        Val::Bool(value) => return u32::from(value) & mask,
        Val::Str(text) => return lua.gc.string_arena.get(text).map_or(0, LuaString::hash) & mask,
        Val::Num(value) => {
            let bits = (value + 1.0).to_bits();
            (bits as u32).wrapping_add((bits >> 32) as u32)
        }
        Val::LightUserdata(address) => address as u32,
        Val::Table(object) => object.index(),
        Val::Function(object) => object.index(),
        Val::Userdata(object) => object.index(),
        Val::Thread(object) => object.index(),
    };
    hash % (mask | 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dialect, frame, tables};

    /// A new version of the interpreter must pass this test, or the charges are wrong.
    #[test]
    fn the_counted_chains_match_the_interpreters_tables() {
        Meter::new(Dialect::Reference, u64::MAX).install(|| {
            let lua = &mut LuaState::new();
            let reference = tables::new(lua, 0, 0).unwrap();
            let mut random = 1_u64;
            for step in 0..6000 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let number = ((random >> 40) % 300) as f64;
                let key = match (random >> 32) % 8 {
                    0 => Val::Num(-number / 7.0),
                    1 => frame::new_string(lua, number.to_string().as_bytes()).unwrap(),
                    2 => Val::Table(tables::new(lua, 0, 0).unwrap()),
                    3 => Val::Bool(number < 150.0),
                    _ => Val::Num(number),
                };
                let value = if step / 1500 % 2 == 0 { Val::Bool(true) } else { Val::Nil };
                tables::set(lua, reference, key, value).unwrap();
                meter::with(|meter| check(lua, reference, &meter.hashing.borrow()));
            }
        });
    }

    fn check(lua: &LuaState, reference: TableRef, hashing: &Hashing) {
        let table = lua.gc.tables.get(reference).unwrap();
        let Some(chains) = hashing.tables.get(&reference.index()) else { return };
        let nodes = table.hash_node_count();
        let mut actual = Chains::count(lua, reference, nodes, entries(table).map(|entry| entry.0));
        for node in (0..nodes).filter(|&node| actual.lengths[node as usize] > 0) {
            assert_eq!(main_position(lua, table.hash_node_kv(node).unwrap().0, nodes), node);
        }
        if let Some(position) = chains.pending
            && table.hash_node_kv(chains.free_end - 1).is_some()
        {
            actual.lengths[position as usize] -= 1;
        }
        assert_eq!(chains.lengths, actual.lengths);
    }
}
