//! The `os` library, which has only `clock`, as in Redis 7.4.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn};

use crate::frame;
use crate::limits::FUEL_MAX;
use crate::meter::{self, Meter};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[("clock", clock)];

/// Estimates the processor time from the fuel, on which all replicas agree.
fn clock(lua: &mut LuaState) -> LuaResult<u32> {
    frame::finish_number(lua, 1.0 - meter::with(Meter::fuel_left) as f64 / FUEL_MAX as f64)
}
