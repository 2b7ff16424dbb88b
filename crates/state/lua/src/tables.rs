//! Metered access to Lua tables. No function here calls a metamethod.

use rilua::vm::gc::arena::GcRef;
use rilua::vm::metatable::{MAXTAGLOOP, TMS, type_tag};
use rilua::vm::state::LuaState;
use rilua::vm::table::Table;
use rilua::{LuaResult, Val, runtime_error};

use crate::{dialect, frame, frozen, hashing, meter, number, strings};

pub(crate) type TableRef = GcRef<Table>;

pub(crate) const READ_ONLY: &str = "Attempt to modify a readonly table";

/// Hash nodes up to which `next` searches for its key rather than remembering where it was.
const SMALL_NODES_MAX: u32 = 16;

/// Lookups that one unit of fuel makes in the search for a table's length.
const PROBES_PER_UNIT: usize = 4;

pub(crate) fn new(lua: &mut LuaState, items: usize, fields: usize) -> LuaResult<TableRef> {
    meter::reserve(lua, 64 + 16 * items + 32 * fields)?;
    Ok(lua.gc.alloc_table(Table::with_sizes(items, fields)))
}

/// Creates a table with one field, such as `{ok = value}`.
pub(crate) fn wrap(lua: &mut LuaState, name: &str, value: Val) -> LuaResult<Val> {
    let table = new(lua, 0, 1)?;
    set_field(lua, table, name, value)?;
    Ok(Val::Table(table))
}

/// Returns the result of `#`. The result is arbitrary if the search uses up the fuel.
pub(crate) fn length(lua: &LuaState, reference: TableRef) -> usize {
    let Some(table) = lua.gc.tables.get(reference) else { return 0 };
    if table.hash_node_count() == 0 || table.array_slice().last().is_some_and(|last| last.is_nil())
    {
        return table.len(&lua.gc.string_arena);
    }
    // The search of the hash part follows Lua 5.1, so it visits the same keys as the interpreter.
    let mut probes = 0_usize;
    let mut has_item = |index: usize| {
        probes += 1;
        (!probes.is_multiple_of(PROBES_PER_UNIT) || meter::charge(1).is_ok())
            && !item(lua, reference, index).is_nil()
    };
    let (mut present, mut absent) = (table.array_len(), table.array_len() + 1);
    while has_item(absent) {
        let Some(doubled) = absent.checked_mul(2) else {
            return (1..).take_while(|&index| has_item(index)).count();
        };
        (present, absent) = (absent, doubled);
    }
    while absent - present > 1 {
        let middle = present.midpoint(absent);
        *(if has_item(middle) { &mut present } else { &mut absent }) = middle;
    }
    present
}

/// Returns the value of `key`, or nil if the search uses up the fuel; the next charge then fails.
pub(crate) fn get(lua: &LuaState, table: TableRef, key: Val) -> Val {
    if hashing::charge_lookup(lua, table, key).is_err() {
        return Val::Nil;
    }
    lua.gc.tables.get(table).map_or(Val::Nil, |table| table.get(key, &lua.gc.string_arena))
}

pub(crate) fn item(lua: &LuaState, table: TableRef, index: usize) -> Val {
    get(lua, table, Val::Num(index as f64))
}

pub(crate) fn field(lua: &mut LuaState, table: TableRef, name: &str) -> Val {
    if lua.gc.tables.get(table).is_none_or(|table| table.hash_size() == 0) {
        return Val::Nil;
    }
    let key = Val::Str(strings::intern(lua, name.as_bytes()));
    get(lua, table, key)
}

pub(crate) fn set(lua: &mut LuaState, table: TableRef, key: Val, value: Val) -> LuaResult<()> {
    hashing::charge_insertion(lua, table, key)?;
    let gc = &mut lua.gc;
    let table = gc.tables.get_mut(table).ok_or_else(|| runtime_error("invalid table"))?;
    let before = table.estimated_memory();
    table.raw_set(key, value, &gc.string_arena)?;
    let grown = table.estimated_memory().saturating_sub(before);
    gc.gc_state.total_bytes += grown;
    meter::reserve(lua, 0)
}

pub(crate) fn set_item(
    lua: &mut LuaState,
    table: TableRef,
    index: usize,
    value: Val,
) -> LuaResult<()> {
    set(lua, table, Val::Num(index as f64), value)
}

pub(crate) fn set_field(
    lua: &mut LuaState,
    table: TableRef,
    name: &str,
    value: Val,
) -> LuaResult<()> {
    let key = Val::Str(strings::intern(lua, name.as_bytes()));
    set(lua, table, key, value)
}

/// Copies items within a table. Each move is a source index and a target index.
pub(crate) fn move_items(
    lua: &mut LuaState,
    reference: TableRef,
    moves: impl Iterator<Item = (i64, i64)>,
) -> LuaResult<()> {
    let mut moved_in_array = 0;
    for (source, target) in moves {
        let key = Val::Num(target as f64);
        if let Some(table) = lua.gc.tables.get_mut(reference)
            && (1..=table.array_len()).contains(&number::to_count(target))
            && let Some(slot) = number::to_count(source).checked_sub(1)
            && let Some(&value) = table.array_slice().get(slot)
        {
            table.raw_set(key, value, &lua.gc.string_arena)?;
            moved_in_array += 1;
        } else {
            set(lua, reference, key, get(lua, reference, Val::Num(source as f64)))?;
        }
    }
    meter::charge(moved_in_array / meter::SCANNED_PER_UNIT)
}

/// Returns a field of a value's metatable.
pub(crate) fn metafield(lua: &mut LuaState, value: Val, name: &str) -> Val {
    metatable(lua, value).map_or(Val::Nil, |metatable| field(lua, metatable, name))
}

/// Returns a value's handler for one of the interpreter's events.
pub(crate) fn metamethod(lua: &LuaState, value: Val, event: TMS) -> Val {
    match (metatable(lua, value), lua.gc.tm_names.get(event as usize)) {
        (Some(metatable), Some(&Some(name))) => get(lua, metatable, Val::Str(name)),
        _ => Val::Nil,
    }
}

fn metatable(lua: &LuaState, value: Val) -> Option<TableRef> {
    match value {
        Val::Table(table) => lua.gc.tables.get(table).and_then(Table::metatable),
        _ => lua.gc.type_metatables.get(type_tag(value)).copied().flatten(),
    }
}

/// Charges for the interpreter's evaluation of `object[key]`, which follows `__index`.
pub(crate) fn charge_indexing(lua: &LuaState, mut object: Val, key: Val) -> LuaResult<()> {
    for _ in 0..MAXTAGLOOP {
        // A string leads only to its library, which is small and read-only.
        let Val::Table(table) = object else { break };
        hashing::charge_lookup(lua, table, key)?;
        object = metamethod(lua, object, TMS::Index);
        if !matches!(object, Val::Table(_)) || !get(lua, table, key).is_nil() {
            break;
        }
        meter::charge(1)?;
    }
    Ok(())
}

/// Checks and charges for the interpreter's assignment to `object[key]`, which follows
/// `__newindex`. As in Redis, no table on the way may be read-only.
pub(crate) fn prepare_assignment(lua: &LuaState, mut object: Val, key: Val) -> LuaResult<()> {
    for _ in 0..MAXTAGLOOP {
        let Val::Table(table) = object else { break };
        if is_read_only(table) {
            return Err(runtime_error(READ_ONLY));
        }
        check_key(key)?;
        object = metamethod(lua, object, TMS::NewIndex);
        if object.is_nil() || !get(lua, table, key).is_nil() {
            frozen::check_table(table)?;
            return hashing::charge_insertion(lua, table, key);
        }
        meter::charge(1)?;
    }
    Ok(())
}

/// The interpreter would pass an invalid key to `__newindex`, and omit the position from its error.
fn check_key(key: Val) -> LuaResult<()> {
    let name = match key {
        Val::Nil => "nil",
        Val::Num(number) if number.is_nan() => "NaN",
        _ => return Ok(()),
    };
    if dialect::is_legacy() { Ok(()) } else { Err(runtime_error(format!("table index is {name}"))) }
}

fn is_read_only(table: TableRef) -> bool {
    meter::with(|meter| meter.read_only.borrow().contains(&table))
}

pub(crate) fn make_read_only(table: TableRef) {
    meter::with(|meter| meter.read_only.borrow_mut().push(table));
}

/// Returns the first argument, which must be a table that the script may modify.
pub(crate) fn writable_argument(lua: &mut LuaState) -> LuaResult<TableRef> {
    let table = frame::table(lua, 1)?;
    if is_read_only(table) {
        let message = frame::new_string(lua, READ_ONLY.as_bytes())?;
        return Err(frame::raise(lua, message));
    }
    frozen::check_table(table)?;
    Ok(table)
}

/// A position in a table's slots: first the array part, and then the hash nodes.
pub(crate) struct Cursor {
    table: TableRef,
    slot: usize,
}

impl Cursor {
    pub(crate) fn new(table: TableRef) -> Self {
        Self { table, slot: 0 }
    }

    /// Returns the next key and value, and charges for the empty slots before them.
    pub(crate) fn next(&mut self, lua: &LuaState) -> LuaResult<Option<(Val, Val)>> {
        let Some(table) = lua.gc.tables.get(self.table) else { return Ok(None) };
        let (start, items) = (self.slot, table.array_slice());
        let mut entry = None;
        while entry.is_none() && self.slot < items.len() + table.hash_node_count() as usize {
            entry = match items.get(self.slot) {
                Some(&value) => Some((Val::Num((self.slot + 1) as f64), value)),
                None => u32::try_from(self.slot - items.len())
                    .ok()
                    .and_then(|node| table.hash_node_kv(node)),
            }
            .filter(|(_, value)| !value.is_nil());
            self.slot += 1;
        }
        meter::charge_scan(self.slot - start)?;
        Ok(entry)
    }
}

/// Returns the entry after `key`. The interpreter's own function does not report how many slots
/// it skips, so it cannot be metered.
pub(crate) fn entry_after(
    lua: &LuaState,
    reference: TableRef,
    key: Val,
) -> LuaResult<Option<(Val, Val)>> {
    let Some(table) = lua.gc.tables.get(reference) else { return Ok(None) };
    let slot = match key.as_number().and_then(number::array_index) {
        _ if key.is_nil() => 0,
        Some(index) if index <= table.array_len() => index,
        _ => table.array_len() + find_node(table, reference, key)? as usize + 1,
    };
    let mut cursor = Cursor { table: reference, slot };
    let entry = cursor.next(lua)?;
    if table.hash_node_count() > SMALL_NODES_MAX
        && let Some(node) = cursor.slot.checked_sub(table.array_len() + 1)
        && let Ok(node) = u32::try_from(node)
    {
        meter::with(|meter| meter.cursors.borrow_mut().insert(reference.index(), node));
    }
    Ok(entry)
}

fn find_node(table: &Table, reference: TableRef, key: Val) -> LuaResult<u32> {
    let holds_key = |node: &u32| table.hash_node_kv(*node).is_some_and(|entry| entry.0 == key);
    let last = meter::with(|meter| meter.cursors.borrow().get(&reference.index()).copied());
    if let Some(node) = last.filter(holds_key) {
        return Ok(node);
    }
    let node = (0..table.hash_node_count()).find(holds_key);
    meter::charge_scan(node.unwrap_or(table.hash_node_count()) as usize)?;
    node.ok_or_else(|| runtime_error("invalid key to 'next'"))
}
