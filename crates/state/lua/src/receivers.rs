//! The result of PUBLISH: a number of receivers that is not known while the script runs.
//!
//! The host replies with `?N`, where N identifies the message. The script gets a placeholder that it
//! may store and return, and `?N` appears in its reply, for the client's node to replace. Any use of
//! the number itself rejects the script.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val};

use crate::{Stopped, meter, tables};

const USED: &str = "ERR a script can return the result of PUBLISH, but cannot compute with it, \
    because the message is sent after the script ends; nothing was changed. Return the result, and \
    test it in the client";

/// Creates the placeholder for the receivers of a message. The address 0 is `cjson.null`.
pub(crate) fn placeholder(message: usize) -> Val {
    meter::with(|meter| meter.has_published.set(true));
    Val::LightUserdata(message.saturating_add(1))
}

/// Returns the message whose receivers a value stands for.
pub(crate) fn message_of(value: Val) -> Option<usize> {
    if let Val::LightUserdata(address) = value { address.checked_sub(1) } else { None }
}

/// Stops the script if a value that it is about to use is a placeholder.
pub(crate) fn check_use(value: Val) -> LuaResult<()> {
    message_of(value).map_or(Ok(()), |_| Err(meter::stop(Stopped::Rejected(USED))))
}

/// Whether a function can receive a placeholder as an argument.
pub(crate) fn is_accepted_by(lua: &mut LuaState, function: Val) -> bool {
    let Val::Function(closure) = function else { return false };
    lua.gc.closures.get(closure).is_some_and(|closure| closure.is_lua())
        || tables::field(lua, lua.global, "type") == function
        || matches!(tables::field(lua, lua.global, "table"),
            Val::Table(library) if tables::field(lua, library, "insert") == function)
}
