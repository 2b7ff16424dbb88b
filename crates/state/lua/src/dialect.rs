//! The versions of the rules by which scripts run.

use crate::{meter, strings};

/// The rules by which a script is compiled and run. All replicas must use the same dialect for a
/// call, so neither the results nor the costs of a released dialect may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Dialect {
    /// rilua's own compiler, which miscompiles some programs. This dialect reproduces the calls
    /// that were logged with it, including their wrong results.
    Legacy,
    /// The compiler of Lua 5.1.5, with the interpreter and the libraries corrected to match Redis.
    Reference,
    /// Like `Reference`, but a function cannot change the state of its library.
    Strict,
}

/// Returns the dialect of the running script.
pub(crate) fn current() -> Dialect {
    meter::with(|meter| meter.dialect)
}

pub(crate) fn is_legacy() -> bool {
    current() == Dialect::Legacy
}

/// Returns the part of an argument that Lua 5.1.5 reads where it expects no zero bytes.
pub(crate) fn c_string(text: &[u8]) -> &[u8] {
    if is_legacy() { text } else { strings::until_zero(text) }
}
