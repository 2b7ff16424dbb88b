//! SET and related commands, and the options that SET shares with GETEX.

use breccia_types::strings::{ExpiryChange, SetCondition, StringRefusal, StringReply, StringWrite};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, WriteReply, write};
use crate::error::ReplyError;
use crate::keys::expire::Moment;
use crate::messages::events::EventClass;
use crate::number::integer;
use crate::rows::{ApplyResult, Rows, Value};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { String
    "set" -3 [WRITE DENY_OOM] FIRST parse(set),
        "1.0.0" "O(1)" "Sets the value of a key, with an optional condition and expiry.";
    "setnx" 3 [WRITE DENY_OOM FAST] FIRST parse(setnx),
        "1.0.0" "O(1)" "Sets the value of a key that does not exist.";
    "setex" 4 [WRITE DENY_OOM] FIRST parse(setex),
        "2.0.0" "O(1)" "Sets the value of a key and its expiry in seconds.";
    "psetex" 4 [WRITE DENY_OOM] FIRST parse(psetex),
        "2.6.0" "O(1)" "Sets the value of a key and its expiry in milliseconds.";
    "getset" 3 [WRITE DENY_OOM FAST] FIRST parse(getset),
        "1.0.0" "O(1)" "Sets the value of a key and returns the previous value.";
    "mset" -3 [WRITE DENY_OOM] EVERY_OTHER parse(mset),
        "1.0.1" "O(N)" "Sets the values of several keys in one slot.";
    "msetnx" -3 [WRITE DENY_OOM] EVERY_OTHER parse(msetnx),
        "1.0.1" "O(N)" "Sets the values of several keys in one slot if none of them exists.";
};

fn set(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    if arguments.len() == 3 {
        return write(always(arguments, 2, ExpiryChange::default()));
    }
    let options = SetOptions::parse(arguments, 3, true)?;
    let expiry = match options.expiry {
        Some(moment) => ExpiryChange::To(moment.resolve("set", clock)?),
        None if options.keep => ExpiryChange::Keep,
        None => ExpiryChange::default(),
    };
    write(StringWrite::Set {
        key: arguments.bytes(1),
        value: arguments.bytes(2),
        condition: options.condition,
        expiry,
        return_previous: options.return_previous,
    })
}

fn always(arguments: Arguments<'_>, value_at: usize, expiry: ExpiryChange) -> StringWrite {
    StringWrite::Set {
        key: arguments.bytes(1),
        value: arguments.bytes(value_at),
        condition: SetCondition::Always,
        expiry,
        return_previous: false,
    }
}

fn setnx(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let write = StringWrite::Set {
        key: arguments.bytes(1),
        value: arguments.bytes(2),
        condition: SetCondition::IfAbsent,
        expiry: ExpiryChange::default(),
        return_previous: false,
    };
    Ok(Command::Write(write, WriteReply::OneOrZero))
}

fn setex(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let expiry = Moment::SecondsFromNow(integer(arguments.get(2))?).resolve("setex", clock)?;
    write(always(arguments, 3, ExpiryChange::To(expiry)))
}

fn psetex(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let expiry = Moment::MillisecondsFromNow(integer(arguments.get(2))?);
    write(always(arguments, 3, ExpiryChange::To(expiry.resolve("psetex", clock)?)))
}

fn getset(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(StringWrite::Set {
        key: arguments.bytes(1),
        value: arguments.bytes(2),
        condition: SetCondition::Always,
        expiry: ExpiryChange::default(),
        return_previous: true,
    })
}

/// The options that distinguish a SET from a plain one.
pub(crate) struct SetMode {
    pub(crate) condition: SetCondition,
    pub(crate) expiry: ExpiryChange,
    pub(crate) return_previous: bool,
}

impl SetMode {
    const fn needs_previous(&self) -> bool {
        self.return_previous
            || !matches!(self.condition, SetCondition::Always)
            || matches!(self.expiry, ExpiryChange::Keep)
    }
}

pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    value: &[u8],
    mode: &SetMode,
) -> ApplyResult {
    // Most SETs do not depend on the previous row, so they skip the read.
    let previous = if mode.needs_previous() { rows.entry(key)? } else { None };
    let reply = match previous.as_ref().map(|entry| &entry.value) {
        Some(value @ Value::Collection(_)) if mode.return_previous => {
            StringReply::Bulk(rows.whole_string(value.clone())?.ok_or(StringRefusal::WrongType)?)
        }
        Some(Value::String(value)) => StringReply::Bulk(value.clone()),
        _ => StringReply::Nil,
    };
    let holds = match mode.condition {
        SetCondition::Always => true,
        SetCondition::IfAbsent => previous.is_none(),
        SetCondition::IfPresent => previous.is_some(),
    };
    if holds {
        let present = previous.as_ref().and_then(|row| row.expires_at);
        let expires_at = rows.expiry(mode.expiry, present);
        rows.put_as("set", key, value, expires_at)?;
        if expires_at.is_some() && mode.expiry != ExpiryChange::Keep {
            rows.notify(EventClass::Generic, "expire", key);
        }
    }
    Ok(match (mode.return_previous, holds) {
        (true, _) => reply,
        (false, true) => StringReply::Ok,
        (false, false) => StringReply::Nil,
    })
}

fn mset(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Write(many(arguments, "mset", false)?, WriteReply::Ok))
}

fn msetnx(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(many(arguments, "msetnx", true)?)
}

fn many(
    arguments: Arguments<'_>,
    command: &'static str,
    only_if_none_exists: bool,
) -> Result<StringWrite, ReplyError> {
    let keys = (1..arguments.len()).step_by(2);
    if arguments.len().is_multiple_of(2) {
        return Err(ReplyError::Arity { command });
    }
    let pairs = keys.map(|at| (arguments.bytes(at), arguments.bytes(at + 1))).collect();
    Ok(StringWrite::SetMany { pairs, only_if_none_exists })
}

pub(crate) fn apply_many(
    rows: &mut Rows<'_, '_>,
    pairs: &[(Bytes, Bytes)],
    only_if_none_exists: bool,
) -> ApplyResult {
    if only_if_none_exists {
        for (key, _) in pairs {
            if rows.exists(key)? {
                return Ok(StringReply::Integer(0));
            }
        }
    }
    for (key, value) in pairs {
        rows.put_as("set", key, value, None)?;
    }
    Ok(StringReply::Integer(1))
}

/// The options of SET, or those of GETEX.
#[derive(Debug, Default)]
pub(super) struct SetOptions {
    pub(super) condition: SetCondition,
    pub(super) return_previous: bool,
    pub(super) keep: bool,
    pub(super) persist: bool,
    pub(super) expiry: Option<Moment>,
}

impl SetOptions {
    /// Parses the options, starting at the argument `first`. Conflicting options are a syntax
    /// error. An expiry may be repeated in the same unit, and the last one wins.
    pub(super) fn parse(
        arguments: Arguments<'_>,
        first: usize,
        of_set: bool,
    ) -> Result<Self, ReplyError> {
        let mut options = Self::default();
        let mut unit: Option<&'static str> = None;
        let mut text: &[u8] = &[];
        let mut at = first;
        while at < arguments.len() {
            let known =
                ["EX", "PX", "EXAT", "PXAT"].into_iter().find(|word| arguments.is(at, word));
            let is_free = !options.keep && !options.persist;
            match known {
                Some(word) if is_free && unit.is_none_or(|unit| unit == word) => {
                    at += 1;
                    if at == arguments.len() {
                        return Err(ReplyError::Syntax);
                    }
                    (unit, text) = (Some(word), arguments.get(at));
                }
                Some(_) => return Err(ReplyError::Syntax),
                None => options.flag(arguments, at, (of_set, unit.is_some()))?,
            }
            at += 1;
        }
        options.expiry = match unit {
            Some("EX") => Some(Moment::SecondsFromNow(integer(text)?)),
            Some("PX") => Some(Moment::MillisecondsFromNow(integer(text)?)),
            Some("EXAT") => Some(Moment::Seconds(integer(text)?)),
            Some(_) => Some(Moment::Milliseconds(integer(text)?)),
            None => None,
        };
        Ok(options)
    }

    fn flag(
        &mut self,
        arguments: Arguments<'_>,
        at: usize,
        (of_set, has_expiry): (bool, bool),
    ) -> Result<(), ReplyError> {
        let is = |word| arguments.is(at, word);
        if of_set && is("NX") && self.condition != SetCondition::IfPresent {
            self.condition = SetCondition::IfAbsent;
        } else if of_set && is("XX") && self.condition != SetCondition::IfAbsent {
            self.condition = SetCondition::IfPresent;
        } else if of_set && is("GET") {
            self.return_previous = true;
        } else if of_set && is("KEEPTTL") && !has_expiry {
            self.keep = true;
        } else if !of_set && is("PERSIST") && !has_expiry {
            self.persist = true;
        } else {
            return Err(ReplyError::Syntax);
        }
        Ok(())
    }
}
