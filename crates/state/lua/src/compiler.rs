//! Compiles source text with the reference implementation, Lua 5.1.5, which runs no code here.
//!
//! The parser nests at most 200 levels, so it can use the caller's stack. The size of the source
//! bounds its memory, and [`Complexity`] bounds its time.

use std::ffi::{c_char, c_int, c_void};
use std::ptr::NonNull;
use std::slice;

use rilua::vm::undump::undump;
use rilua::{LuaError, ProtoRef};

use crate::complexity::Complexity;
use crate::limits::BYTECODE_BYTES_MAX;
use crate::{CompileError, Dialect, arithmetic, corrections, strings};

const LUA_ERRMEM: c_int = 4;
const LUA_GCSTOP: c_int = 0;

type Handle = NonNull<c_void>;
type Writer = unsafe extern "C" fn(Handle, *const u8, usize, *mut c_void) -> c_int;

// As they are used here, none of these functions lets a Lua error jump across a Rust frame.
unsafe extern "C" {
    safe fn luaL_newstate() -> Option<Handle>;
    fn lua_gc(state: Handle, option: c_int, data: c_int) -> c_int;
    fn luaL_loadbuffer(state: Handle, text: *const u8, size: usize, name: *const c_char) -> c_int;
    fn lua_tolstring(state: Handle, index: c_int, size: *mut usize) -> *const u8;
    fn lua_dump(state: Handle, writer: Writer, output: *mut c_void) -> c_int;
    fn lua_close(state: Handle);
}

/// Returns the main function of `source`. A binary chunk is a syntax error, as in Redis.
pub(crate) fn compile(source: &[u8], name: &str) -> Result<ProtoRef, CompileError> {
    let invalid = |error: LuaError| CompileError::Invalid(error.to_string());
    // Lua recognizes a binary chunk by its first byte, so the space makes any input text.
    let source = [b" ", source].concat();
    Complexity::of(&source, Dialect::Reference).check().map_err(invalid)?;
    let mut state = State::new()?;
    state.parse(&source, name)?;
    let mut main = undump(&state.dump()?, name).map_err(invalid)?;
    corrections::mark_arg_tables(&mut main);
    Ok(main)
}

/// An open Lua state without libraries.
struct State(Handle);

impl State {
    fn new() -> Result<Self, CompileError> {
        let state = Self(luaL_newstate().ok_or_else(out_of_memory)?);
        // A collection would free the chunk's name while the parser still uses it.
        // SAFETY: The state is open, and this option only sets a threshold.
        unsafe { lua_gc(state.0, LUA_GCSTOP, 0) };
        Ok(state)
    }

    /// Pushes the compiled function.
    fn parse(&mut self, source: &[u8], name: &str) -> Result<(), CompileError> {
        let name = [strings::until_zero(name.as_bytes()), b"\0"].concat();
        // SAFETY: Both buffers outlive the call, and the name ends with a zero byte.
        let status =
            unsafe { luaL_loadbuffer(self.0, source.as_ptr(), source.len(), name.as_ptr().cast()) };
        match status {
            0 => Ok(()),
            LUA_ERRMEM => Err(out_of_memory()),
            _ => {
                // SAFETY: The parser has pushed a string, which lives as long as the state.
                let message = unsafe {
                    let mut size = 0;
                    let text = lua_tolstring(self.0, -1, &raw mut size);
                    slice::from_raw_parts(text, size)
                };
                Err(CompileError::Invalid(String::from_utf8_lossy(message).into_owned()))
            }
        }
    }

    /// Returns the bytecode of the function that `parse` has pushed.
    fn dump(self) -> Result<Vec<u8>, CompileError> {
        let mut bytecode = Vec::<u8>::new();
        // SAFETY: The output has the type that `append` expects, and outlives the call.
        match unsafe { lua_dump(self.0, append, (&raw mut bytecode).cast()) } {
            0 => Ok(bytecode),
            _ => Err(CompileError::Invalid(format!(
                "the compiled code is larger than {BYTECODE_BYTES_MAX} bytes"
            ))),
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: The state is open, and is not used again.
        unsafe { lua_close(self.0) };
    }
}

/// Appends `size` bytes to the `Vec<u8>` at `output`. Returns 1 if they exceed the limit.
unsafe extern "C" fn append(_: Handle, part: *const u8, size: usize, output: *mut c_void) -> c_int {
    // SAFETY: `State::dump` passes its vector, and does not use it during the call.
    let output = unsafe { &mut *output.cast::<Vec<u8>>() };
    if output.len() + size > BYTECODE_BYTES_MAX {
        return 1;
    }
    if size > 0 {
        // SAFETY: Lua passes `size` readable bytes.
        output.extend_from_slice(unsafe { slice::from_raw_parts(part, size) });
    }
    0
}

fn out_of_memory() -> CompileError {
    CompileError::Resources("the Lua compiler cannot allocate memory".into())
}

/// Evaluates `^` on constants for the compiler; see `compiler.h`.
#[unsafe(no_mangle)]
extern "C" fn breccia_lua_pow(base: f64, exponent: f64) -> f64 {
    arithmetic::power(Dialect::Reference, base, exponent)
}
