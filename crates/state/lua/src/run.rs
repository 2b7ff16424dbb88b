//! Runs one call of a script in a fresh interpreter.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rilua::vm::state::{LuaState, MAXCCALLS};
use rilua::{LuaError, LuaResult, Val};
use scoped_tls_hkt::scoped_thread_local;

use crate::limits::NATIVE_DEPTH_MAX;
use crate::meter::{self, Meter};
use crate::{Script, frame, globals, hook, library, tables, to_resp};

/// The host's request to end the script at once. The script cannot catch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted;

/// The database, as a script sees it.
pub trait Host {
    /// Runs a command of at least one word and returns its reply in RESP2, or in RESP3 if
    /// `is_resp3` is set. A failed command returns the reply `-CODE text\r\n`. The reply `?N\r\n`
    /// stands for a number that is not known yet, and that the script can only pass on in its reply.
    fn call(&mut self, words: &[Vec<u8>], is_resp3: bool) -> Result<Vec<u8>, Aborted>;

    /// Returns whether the user may run the command, or `None` if the command is unknown.
    fn is_permitted(&mut self, words: &[Vec<u8>]) -> Option<bool>;
}

/// The inputs of one call of a script.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The contents of `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// The contents of `ARGV`.
    pub arguments: &'a [&'a [u8]],
    /// The seed of `math.random`.
    pub seed: u64,
    /// Whether the client expects the final reply in RESP3.
    pub is_resp3: bool,
    /// The fuel that the call may use, usually [`FUEL_MAX`](crate::FUEL_MAX).
    pub fuel: u64,
}

/// The result of one call of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished {
    /// The fuel that the call used, at most [`Call::fuel`].
    pub fuel_used: u64,
    /// The RESP reply, which is an error reply if the script raised an error.
    pub outcome: Result<Vec<u8>, Stopped>,
}

/// The reason that a script ended without a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// The script used all of its fuel; its author must make it do less.
    #[error("the script ran out of fuel")]
    Fuel,
    /// The script exceeded [`MEMORY_BYTES_MAX`](crate::MEMORY_BYTES_MAX); its author must make it
    /// hold less.
    #[error("the script ran out of memory")]
    Memory,
    /// The script would give a wrong result, and the caller must undo its writes. The text is a
    /// whole Redis error.
    #[error("{0}")]
    Rejected(&'static str),
    /// The host returned [`Aborted`].
    #[error("the script was aborted")]
    Aborted,
    /// This process lacks a resource. Other replicas may succeed, so this outcome is not
    /// deterministic and the caller must not record it.
    #[error("{0}")]
    Resources(String),
}

scoped_thread_local!(static mut HOST: for<'a> &'a mut dyn Host);

thread_local! {
    static IS_IN_HOST: Cell<bool> = const { Cell::new(false) };
}

/// Runs `script`. The result depends only on the script, on `call` and on the host's replies,
/// except for [`Stopped::Resources`]. The calling thread needs a stack of 2 MiB.
///
/// A panic in the interpreter becomes an error reply. A panic in the host propagates.
pub fn run(script: &Script, call: &Call<'_>, host: &mut dyn Host) -> Finished {
    let meter = Meter::new(script.dialect, call.fuel);
    let attempt = || meter.install(|| HOST.set(host, || evaluate(script, call)));
    let reply = match catch_unwind(AssertUnwindSafe(attempt)) {
        Ok(reply) => reply.ok(),
        Err(panic) if IS_IN_HOST.replace(false) => resume_unwind(panic),
        Err(_) => None,
    };
    let (fuel_left, stopped) = meter.finish();
    let failed = || format!("-ERR the interpreter failed, script: {}\r\n", script.digest());
    let outcome = stopped.map_or_else(|| Ok(reply.unwrap_or_else(|| failed().into_bytes())), Err);
    Finished { fuel_used: call.fuel - fuel_left, outcome }
}

pub(crate) fn with_host<T>(action: impl FnOnce(&mut dyn Host) -> T) -> T {
    IS_IN_HOST.set(true);
    let result = HOST.with(|host| action(host));
    IS_IN_HOST.set(false);
    result
}

fn evaluate(script: &Script, call: &Call<'_>) -> LuaResult<Vec<u8>> {
    let lua = &mut LuaState::new();
    lua.call_depth = MAXCCALLS - NATIVE_DEPTH_MAX;
    hook::install(lua);
    globals::install(lua, call)?;
    library::math::seed(lua, call.seed);
    meter::charge_copy(script.chunk.bytes)?;
    let main = script.chunk.load(lua);
    match frame::call(lua, main, &[]) {
        Ok(value) => to_resp::encode(lua, value, call.is_resp3),
        Err(error) => describe_error(lua, &error, script),
    }
}

/// Builds the reply to an uncaught error, while the frames that raised it are still in place.
fn describe_error(lua: &mut LuaState, error: &LuaError, script: &Script) -> LuaResult<Vec<u8>> {
    let mut text = match frame::error_value(lua, error)? {
        Val::Table(table) => match tables::field(lua, table, "err") {
            Val::Str(text) => frame::bytes(lua, text).to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        value => [b"ERR ", &*frame::display(lua, value)].concat(),
    };
    let position = (0..=lua.ci).rev().find_map(|level| frame::position(lua, level));
    if let Some((source, line)) = position {
        text.extend(format!(" script: {}, on {source}:{line}.", script.digest()).bytes());
    }
    let mut reply = meter::Buffer::default();
    to_resp::write_line(&mut reply, b'-', &text)?;
    Ok(reply.into_bytes())
}
