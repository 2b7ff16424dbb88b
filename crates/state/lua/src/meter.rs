//! Accounts for the fuel and the memory of the running script.
//!
//! Garbage is collected only between instructions and in `collectgarbage`, so a library function
//! must keep its values on the Lua stack only while it calls back into Lua. In exchange, one
//! library function may take the heap up to twice the limit before the next check.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use rilua::vm::metatable::TMS;
use rilua::vm::proto::Proto;
use rilua::vm::state::LuaState;
use rilua::{LuaError, LuaResult, Val};
use scoped_tls_hkt::scoped_thread_local;

use crate::frozen::Frozen;
use crate::hashing::Hashing;
use crate::limits::MEMORY_BYTES_MAX;
use crate::strings::LongStrings;
use crate::tables::{self, TableRef};
use crate::{Dialect, Stopped, frame};

/// Bytes that one unit of fuel copies or compares.
pub(crate) const COPIED_PER_UNIT: usize = 64;
/// Bytes or table slots that one unit of fuel examines one at a time.
pub(crate) const SCANNED_PER_UNIT: usize = 8;
/// Most scripts stay below this size and never pay for a collection.
const FIRST_COLLECTION_BYTES: usize = 4 << 20;
const VALUE_BYTES: usize = 16;

/// The state of one call that the interpreter has no place for.
pub(crate) struct Meter {
    pub(crate) dialect: Dialect,
    fuel: Cell<u64>,
    stopped: RefCell<Option<Stopped>>,
    next_collection_bytes: Cell<usize>,
    buffered_bytes: Cell<usize>,
    bytecode_bytes: Cell<usize>,
    /// A stack slot, and the value that replaces the result of the instruction that has just run.
    pub(crate) result: Cell<Option<(usize, Val)>>,
    /// The stack slot of the long concatenation that has just run, and the number of strings
    /// before it.
    pub(crate) concatenation: Cell<Option<(usize, u32)>>,
    /// The extra cost of each instruction and call, for searching the slowest metatable.
    pub(crate) metamethod_cost: Cell<usize>,
    pub(crate) hashing: RefCell<Hashing>,
    pub(crate) long_strings: RefCell<LongStrings>,
    pub(crate) read_only: RefCell<Vec<TableRef>>,
    pub(crate) frozen: RefCell<Frozen>,
    /// Whether the script may hold a [placeholder](crate::receivers).
    pub(crate) has_published: Cell<bool>,
    /// For each large table's index, the hash node that `next` returned last.
    pub(crate) cursors: RefCell<BTreeMap<u32, u32>>,
}

scoped_thread_local!(static METER: Meter);

impl Meter {
    pub(crate) fn new(dialect: Dialect, fuel: u64) -> Self {
        Self {
            dialect,
            fuel: Cell::new(fuel),
            stopped: RefCell::default(),
            next_collection_bytes: Cell::new(FIRST_COLLECTION_BYTES),
            buffered_bytes: Cell::new(0),
            bytecode_bytes: Cell::new(0),
            result: Cell::new(None),
            concatenation: Cell::new(None),
            metamethod_cost: Cell::new(0),
            hashing: RefCell::default(),
            long_strings: RefCell::default(),
            read_only: RefCell::default(),
            frozen: RefCell::default(),
            has_published: Cell::new(false),
            cursors: RefCell::default(),
        }
    }

    /// Makes this meter the thread's current one for the duration of `action`.
    pub(crate) fn install<T>(&self, action: impl FnOnce() -> T) -> T {
        METER.set(self, action)
    }

    /// Returns the remaining fuel, and the first limit that the script reached.
    pub(crate) fn finish(self) -> (u64, Option<Stopped>) {
        (self.fuel.get(), self.stopped.into_inner())
    }

    pub(crate) fn fuel_left(&self) -> u64 {
        self.fuel.get()
    }

    /// Takes fuel. Once the script is stopped, every charge fails, even a charge of zero.
    pub(crate) fn charge(&self, units: usize) -> LuaResult<()> {
        if self.stopped.borrow().is_some() {
            return Err(LuaError::Memory);
        }
        let left = self.fuel.get().checked_sub(units as u64);
        self.fuel.set(left.unwrap_or(0));
        if left.is_some() { Ok(()) } else { Err(stop(Stopped::Fuel)) }
    }

    /// Checks that `bytes` more would fit, and collects garbage when a collection is due.
    pub(crate) fn make_room(&self, lua: &mut LuaState, bytes: usize) -> LuaResult<()> {
        if used_bytes(lua) + bytes <= self.next_collection_bytes.get() {
            return Ok(());
        }
        collect(lua)?;
        let needed = used_bytes(lua) + bytes;
        self.next_collection_bytes
            .set((2 * needed).clamp(FIRST_COLLECTION_BYTES, MEMORY_BYTES_MAX));
        check_size(needed)
    }
}

pub(crate) fn with<T>(action: impl FnOnce(&Meter) -> T) -> T {
    METER.with(action)
}

/// Stops the script for good and returns an error that unwinds it.
pub(crate) fn stop(reason: Stopped) -> LuaError {
    with(|meter| {
        meter.stopped.borrow_mut().get_or_insert(reason);
    });
    LuaError::Memory
}

pub(crate) fn charge(units: usize) -> LuaResult<()> {
    with(|meter| meter.charge(units))
}

pub(crate) fn charge_copy(bytes: usize) -> LuaResult<()> {
    charge(1 + bytes / COPIED_PER_UNIT)
}

pub(crate) fn charge_scan(items: usize) -> LuaResult<()> {
    charge(1 + items / SCANNED_PER_UNIT)
}

pub(crate) fn used_bytes(lua: &LuaState) -> usize {
    lua.gc.gc_state.total_bytes + VALUE_BYTES * lua.stack.len()
}

/// Stops the script if `bytes` alone exceed the memory limit.
pub(crate) fn check_size(bytes: usize) -> LuaResult<()> {
    if bytes > MEMORY_BYTES_MAX { Err(stop(Stopped::Memory)) } else { Ok(()) }
}

/// Charges a library function for an allocation that it is about to make.
pub(crate) fn reserve(lua: &LuaState, bytes: usize) -> LuaResult<()> {
    check_size(bytes)?;
    check_size((used_bytes(lua) + bytes) / 2)?;
    charge_copy(bytes)
}

/// Runs a full collection and charges for it.
pub(crate) fn collect(lua: &mut LuaState) -> LuaResult<()> {
    let gc = &lua.gc;
    let slots = [
        gc.string_arena.capacity(),
        gc.tables.capacity(),
        gc.closures.capacity(),
        gc.upvalues.capacity(),
    ];
    charge(slots.iter().map(|&count| count as usize).sum::<usize>() / 2 + lua.top / 8)?;
    for (reference, table, _) in gc.tables.iter() {
        // The collector scans the whole mode string again for each table.
        if let Val::Str(mode) = tables::metamethod(lua, Val::Table(reference), TMS::Mode) {
            charge_copy(frame::bytes(lua, mode).len())?;
        }
        charge((table.array_len() + table.hash_size() as usize) / SCANNED_PER_UNIT)?;
    }
    for (_, closure, _) in gc.closures.iter() {
        closure.as_lua().map_or(Ok(()), |closure| charge_constants(&closure.proto))?;
    }
    let result = lua.full_gc();
    disable_automatic_collection(lua);
    with(|meter| {
        meter.hashing.borrow_mut().sweep(lua);
        meter.long_strings.borrow_mut().sweep(lua);
    });
    lua.gc.gc_state.total_bytes += content_bytes(lua);
    result
}

/// After a collection, the interpreter's total covers only the fixed size of each object. This
/// function returns the rest.
fn content_bytes(lua: &LuaState) -> usize {
    let strings = lua.gc.string_arena.iter().map(|(_, text, _)| text.len());
    let tables = lua.gc.tables.iter().map(|(_, table, _)| table.estimated_memory());
    let closures = lua.gc.closures.iter().filter_map(|(_, closure, _)| closure.as_lua());
    let upvalues = closures.map(|closure| 8 * closure.upvalues.len());
    strings.chain(tables).chain(upvalues).sum::<usize>() + with(|meter| meter.bytecode_bytes.get())
}

/// Counts loaded bytecode against the memory limit until the call ends.
pub(crate) fn reserve_bytecode(lua: &mut LuaState, bytes: usize) -> LuaResult<()> {
    reserve(lua, bytes)?;
    lua.gc.gc_state.total_bytes += bytes;
    with(|meter| meter.bytecode_bytes.update(|total| total + bytes));
    Ok(())
}

/// The collector visits the constants of all nested functions again for each closure.
fn charge_constants(proto: &Proto) -> LuaResult<()> {
    charge_scan(proto.constants.len())?;
    proto.protos.iter().try_for_each(|child| charge_constants(child))
}

pub(crate) fn disable_automatic_collection(lua: &mut LuaState) {
    lua.gc.gc_state.gc_threshold = usize::MAX;
}

/// Output under construction. All buffers of a call together are subject to the memory limit.
#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
}

impl Buffer {
    pub(crate) fn write(&mut self, bytes: &[u8]) -> LuaResult<()> {
        self.grow(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn fill(&mut self, byte: u8, count: usize) -> LuaResult<()> {
        self.grow(count)?;
        self.bytes.resize(self.bytes.len() + count, byte);
        Ok(())
    }

    fn grow(&mut self, bytes: usize) -> LuaResult<()> {
        with(|meter| {
            let total = meter.buffered_bytes.get().saturating_add(bytes);
            check_size(total)?;
            meter.charge(1 + bytes / COPIED_PER_UNIT)?;
            meter.buffered_bytes.set(total);
            Ok(())
        })
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn into_bytes(mut self) -> Vec<u8> {
        self.release();
        std::mem::take(&mut self.bytes)
    }

    fn release(&self) {
        with(|meter| meter.buffered_bytes.update(|total| total - self.bytes.len()));
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.release();
    }
}
