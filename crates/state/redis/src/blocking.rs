//! What the blocking commands have in common while they run in a shard.
//!
//! A blocking command never waits there. If it finds nothing, it replies with null and signals that
//! it is blocked. The client's [connection](crate::front) then holds the reply back, and tries the
//! command again whenever one of its keys may have become ready.

use std::ops::Range;

use breccia_store::collection::Kind;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::messages::signal::Signal;
use crate::number::parse_double;
use crate::rows::{ApplyError, Caller, Outcome, Rows, reject};

/// The keys that a command pops from.
#[derive(Debug)]
pub(crate) struct Sources {
    /// The positions of the keys among the arguments.
    pub(crate) keys: Range<usize>,
    /// The timeout in milliseconds, if the command blocks.
    pub(crate) timeout_ms: Option<u64>,
}

impl Sources {
    /// Parses the arguments `key... timeout`.
    pub(crate) fn before_timeout(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Self> {
        let last = arguments.len() - 1;
        Ok(Self { keys: 1..last, timeout_ms: Some(timeout_ms(rows, arguments.get(last))?) })
    }

    /// Opens the first collection that has members. If there is none, a command with a timeout
    /// makes its client wait.
    pub(crate) fn open_or_block(
        self,
        rows: &mut Rows<'_, '_>,
        arguments: Arguments<'_>,
        kind: Kind,
    ) -> Outcome<Option<Collection>> {
        let ready = first_ready(rows, arguments, self.keys, kind)?;
        if let (None, Some(timeout_ms)) = (&ready, self.timeout_ms) {
            block(rows, timeout_ms, Vec::new());
        }
        Ok(ready)
    }
}

/// Parses a timeout in seconds, and returns it in milliseconds.
pub(crate) fn timeout_ms(rows: &Rows<'_, '_>, text: &[u8]) -> Outcome<u64> {
    let Some(seconds) = parse_double(text) else {
        return reject("ERR timeout is not a float or out of range");
    };
    let millis = (seconds * 1_000.0).ceil();
    if millis < 0.0 {
        return reject("ERR timeout is negative");
    }
    let millis = format!("{:.0}", millis.abs()).parse::<i64>().ok();
    match millis.filter(|millis| millis.checked_add(rows.now().as_millis()).is_some()) {
        Some(millis) => Ok(millis.unsigned_abs()),
        None => reject("ERR timeout is out of range"),
    }
}

/// Makes the client wait, unless the command is part of a transaction
/// or a script. `retry` is the command to try later, or empty for the same command.
pub(crate) fn block(rows: &mut Rows<'_, '_>, timeout_ms: u64, retry: Vec<Bytes>) {
    if matches!(rows.scope.caller, Caller::Client | Caller::BlockedClient) {
        rows.signal(Signal::Blocked { timeout_ms, retry });
    }
}

/// Opens the first collection that has members, among the keys at these positions. A client that is
/// already blocked keeps waiting for a key that has meanwhile got another type.
pub(crate) fn first_ready(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    keys: Range<usize>,
    kind: Kind,
) -> Outcome<Option<Collection>> {
    for at in keys {
        match rows.open(arguments.bytes(at), kind) {
            Ok(collection) if collection.is_empty() => {}
            Err(ApplyError::Refused(StringRefusal::WrongType))
                if rows.scope.caller == Caller::BlockedClient => {}
            opened => return opened.map(Some),
        }
    }
    Ok(None)
}
