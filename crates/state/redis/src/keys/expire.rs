//! EXPIRE, TTL and related commands, and the expiry arguments of other commands.

use std::time::Duration;

use breccia_types::Timestamp;
use breccia_types::kv::Expiry;
use breccia_types::strings::{ExpireCondition, StringReply, StringWrite};

use crate::arguments::Arguments;
use crate::command::{Now, Parsed, read_any, write};
use crate::error::{ReplyError, shown};
use crate::number::integer;
use crate::rows::{ApplyResult, Rows};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "expire" -3 [WRITE FAST KEYSPACE] FIRST parse(expire),
        "1.0.0" "O(1)" "Sets the time to live of a key in seconds.";
    "pexpire" -3 [WRITE FAST KEYSPACE] FIRST parse(pexpire),
        "2.6.0" "O(1)" "Sets the time to live of a key in milliseconds.";
    "expireat" -3 [WRITE FAST KEYSPACE] FIRST parse(expireat),
        "1.2.0" "O(1)" "Sets when a key expires, in seconds since 1970.";
    "pexpireat" -3 [WRITE FAST KEYSPACE] FIRST parse(pexpireat),
        "2.6.0" "O(1)" "Sets when a key expires, in milliseconds since 1970.";
    "ttl" 2 [READ FAST KEYSPACE] FIRST parse(ttl),
        "1.0.0" "O(1)" "Returns the time to live of a key in seconds.";
    "pttl" 2 [READ FAST KEYSPACE] FIRST parse(pttl),
        "2.6.0" "O(1)" "Returns the time to live of a key in milliseconds.";
    "expiretime" 2 [READ FAST KEYSPACE] FIRST parse(expiretime),
        "7.0.0" "O(1)" "Returns when a key expires, in seconds since 1970.";
    "pexpiretime" 2 [READ FAST KEYSPACE] FIRST parse(pexpiretime),
        "7.0.0" "O(1)" "Returns when a key expires, in milliseconds since 1970.";
    "persist" 2 [WRITE FAST KEYSPACE] FIRST parse(persist),
        "2.2.0" "O(1)" "Removes the expiry of a key.";
};

/// The expiry argument of SET and GETEX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    SecondsFromNow(i64),
    MillisecondsFromNow(i64),
    Seconds(i64),
    Milliseconds(i64),
}

impl Moment {
    /// Converts the argument to an expiry, which must be after 1970 and fit in 64 bits of
    /// milliseconds. A relative expiry counts from when the command is applied, because finding a
    /// leader may take time.
    pub(crate) fn resolve(
        self,
        command: &'static str,
        clock: &dyn Now,
    ) -> Result<Expiry, ReplyError> {
        let (number, thousands, from_now) = match self {
            Self::SecondsFromNow(number) => (number, 1_000, true),
            Self::MillisecondsFromNow(number) => (number, 1, true),
            Self::Seconds(number) => (number, 1_000, false),
            Self::Milliseconds(number) => (number, 1, false),
        };
        let millis = Some(number)
            .filter(|number| *number > 0)
            .and_then(|number| number.checked_mul(thousands))
            .ok_or(ReplyError::InvalidExpiry { command })?;
        if from_now {
            after(millis, command, clock).map(Expiry::After)
        } else {
            Ok(Expiry::At(instant(millis)))
        }
    }
}

/// A duration of `millis` from now, if its end fits in 64 bits of milliseconds.
fn after(millis: i64, command: &'static str, clock: &dyn Now) -> Result<Duration, ReplyError> {
    let is_in_range = clock.now().as_millis().checked_add(millis).is_some();
    let millis = u64::try_from(millis).ok().filter(|_| is_in_range);
    millis.map(Duration::from_millis).ok_or(ReplyError::InvalidExpiry { command })
}

/// Converts milliseconds since 1970 to a timestamp, saturating if they are out of range.
fn instant(millis: i64) -> Timestamp {
    let end = if millis < 0 { Timestamp::MIN } else { Timestamp::MAX };
    Timestamp::from_millis(millis).unwrap_or(end)
}

fn expire(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    expire_after(arguments, (1_000, "expire"), clock)
}

fn pexpire(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    expire_after(arguments, (1, "pexpire"), clock)
}

fn expireat(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    expire_at(arguments, (1_000, "expireat"))
}

fn pexpireat(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    expire_at(arguments, (1, "pexpireat"))
}

fn expire_after(
    arguments: Arguments<'_>,
    (unit_millis, command): (i64, &'static str),
    clock: &dyn Now,
) -> Parsed {
    let (millis, condition) = expiry_millis(arguments, (unit_millis, command))?;
    let key = arguments.bytes(1);
    // An expiry in the past removes the key.
    let command = if millis <= 0 {
        StringWrite::ExpireAt { key, at: Timestamp::MIN, condition }
    } else {
        StringWrite::ExpireAfter { key, after: after(millis, command, clock)?, condition }
    };
    write(command)
}

fn expire_at(arguments: Arguments<'_>, unit: (i64, &'static str)) -> Parsed {
    let (millis, condition) = expiry_millis(arguments, unit)?;
    let command = StringWrite::ExpireAt { key: arguments.bytes(1), at: instant(millis), condition };
    write(command)
}

fn expiry_millis(
    arguments: Arguments<'_>,
    (unit_millis, command): (i64, &'static str),
) -> Result<(i64, ExpireCondition), ReplyError> {
    let condition = expire_condition(arguments)?;
    let millis = integer(arguments.get(2))?.checked_mul(unit_millis);
    Ok((millis.ok_or(ReplyError::InvalidExpiry { command })?, condition))
}

fn expire_condition(arguments: Arguments<'_>) -> Result<ExpireCondition, ReplyError> {
    let mut condition = ExpireCondition::default();
    for at in 3..arguments.len() {
        if arguments.is(at, "NX") {
            condition.if_none = true;
        } else if arguments.is(at, "XX") {
            condition.if_some = true;
        } else if arguments.is(at, "GT") {
            condition.if_later = true;
        } else if arguments.is(at, "LT") {
            condition.if_earlier = true;
        } else {
            return Err(ReplyError::UnsupportedOption { option: shown(arguments.get(at)) });
        }
    }
    let ExpireCondition { if_none, if_some, if_later, if_earlier } = condition;
    if if_none && (if_some || if_later || if_earlier) {
        return Err(ReplyError::ExpireConditionsExclude);
    }
    if if_later && if_earlier {
        return Err(ReplyError::LaterAndEarlier);
    }
    Ok(condition)
}

pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    at: Timestamp,
    condition: ExpireCondition,
) -> ApplyResult {
    let Some(row) = rows.entry(key)? else {
        return Ok(StringReply::Integer(0));
    };
    if !holds(condition, row.expires_at, at) {
        return Ok(StringReply::Integer(0));
    }
    rows.set_expiry(key, row.value, Some(at))?;
    Ok(StringReply::Integer(1))
}

/// Whether an expiry may replace the present one. No expiry is later than every other.
fn holds(condition: ExpireCondition, present: Option<Timestamp>, at: Timestamp) -> bool {
    let ExpireCondition { if_none, if_some, if_later, if_earlier } = condition;
    (!if_none || present.is_none())
        && (!if_some || present.is_some())
        && (!if_later || present.is_some_and(|present| at > present))
        && (!if_earlier || present.is_none_or(|present| at < present))
}

fn persist(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(StringWrite::Persist { key: arguments.bytes(1) })
}

pub(crate) fn apply_persist(rows: &mut Rows<'_, '_>, key: &[u8]) -> ApplyResult {
    match rows.entry(key)? {
        Some(row) if row.expires_at.is_some() => {
            rows.set_expiry(key, row.value, None)?;
            Ok(StringReply::Integer(1))
        }
        _ => Ok(StringReply::Integer(0)),
    }
}

fn ttl(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    time_to_live(arguments, Unit::Seconds)
}

fn pttl(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    time_to_live(arguments, Unit::Milliseconds)
}

fn time_to_live(arguments: Arguments<'_>, unit: Unit) -> Parsed {
    show_expiry(arguments, move |at, clock| {
        let now = clock.now().as_millis();
        unit.of(at.as_millis().saturating_sub(now).max(0))
    })
}

fn expiretime(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    show_expiry(arguments, |at, _| Unit::Seconds.of(at.as_millis()))
}

fn pexpiretime(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    show_expiry(arguments, |at, _| at.as_millis())
}

fn show_expiry(
    arguments: Arguments<'_>,
    show: impl FnOnce(Timestamp, &dyn Now) -> i64 + Send + 'static,
) -> Parsed {
    read_any(arguments.bytes(1), |row, clock, reply| {
        reply.integer(match row.map(|row| row.expires_at) {
            None => NO_KEY,
            Some(None) => NO_EXPIRY,
            Some(Some(at)) => show(at, clock),
        });
    })
}

/// The reply of TTL and EXPIRETIME for a key without an expiry.
const NO_EXPIRY: i64 = -1;
/// The reply of TTL and EXPIRETIME for a missing key.
const NO_KEY: i64 = -2;

/// A unit of time.
#[derive(Clone, Copy)]
enum Unit {
    Seconds,
    Milliseconds,
}

impl Unit {
    /// Milliseconds in this unit; seconds are rounded.
    const fn of(self, millis: i64) -> i64 {
        match self {
            Self::Milliseconds => millis,
            Self::Seconds => millis.saturating_add(500) / 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::NodeClock;
    use breccia_types::kv::Row;
    use breccia_types::redis::Database;
    use breccia_types::time::ManualClock;
    use bytes::Bytes;

    use super::*;
    use crate::arguments::Words;
    use crate::command::Command;
    use crate::encoder::Encoder;
    use crate::table;

    fn shown(command: &str, expires_at_ms: Option<i64>) -> String {
        let row = Row {
            key: Bytes::new(),
            value: Bytes::from_static(b"v"),
            expires_at: expires_at_ms.and_then(Timestamp::from_millis),
            version: None,
        };
        let mut encoder = Encoder::default();
        let now = Timestamp::from_millis(10_000).expect("in range");
        let clock = NodeClock::new(Box::new(ManualClock::new(now)), Timestamp::MIN);
        let (_, spec) = table::find(command.as_bytes()).expect("a command");
        let parsed = spec.parse(Words::new(&[command, "k"]).arguments(), Database::SPREAD, &clock);
        let Ok(Command::Read(_, show)) = parsed else { panic!("{command} reads a row") };
        show(Some(&row), &clock, &mut encoder).expect("shown");
        String::from_utf8_lossy(encoder.bytes()).into_owned()
    }

    #[test]
    fn times_are_rounded_to_seconds() {
        for (command, expires_at, reply) in [
            ("TTL", None, ":-1\r\n"),
            ("TTL", Some(11_499), ":1\r\n"),
            ("TTL", Some(11_500), ":2\r\n"),
            ("PTTL", Some(11_500), ":1500\r\n"),
            ("EXPIRETIME", Some(11_500), ":12\r\n"),
            ("PEXPIRETIME", Some(11_500), ":11500\r\n"),
        ] {
            assert_eq!(shown(command, expires_at), reply);
        }
    }
}
