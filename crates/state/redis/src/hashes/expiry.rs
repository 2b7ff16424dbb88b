//! The commands on the expiry of hash fields, which Redis 7.4 and 8.0 have introduced.

use breccia_store::collection::Item;
use breccia_types::Timestamp;
use bytes::Bytes;

use super::open;
use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::messages::events::EventClass;
use crate::number::{integer, parse_integer};
use crate::rows::{Outcome, Rows, reject};
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { Hash
    "hexpire" -6 [WRITE DENY_OOM FAST] FIRST execute(|rows, words, reply| expire(rows, words, reply, EX)),
        "7.4.0" "O(N)" "Sets the time to live of fields in seconds.";
    "hpexpire" -6 [WRITE DENY_OOM FAST] FIRST execute(|rows, words, reply| expire(rows, words, reply, PX)),
        "7.4.0" "O(N)" "Sets the time to live of fields in milliseconds.";
    "hexpireat" -6 [WRITE DENY_OOM FAST] FIRST execute(|rows, words, reply| expire(rows, words, reply, EXAT)),
        "7.4.0" "O(N)" "Sets when fields expire, in seconds since 1970.";
    "hpexpireat" -6 [WRITE DENY_OOM FAST] FIRST execute(|rows, words, reply| expire(rows, words, reply, PXAT)),
        "7.4.0" "O(N)" "Sets when fields expire, in milliseconds since 1970.";
    "httl" -5 [READ FAST] FIRST execute(|rows, words, reply| times(rows, words, reply, EX)),
        "7.4.0" "O(N)" "Returns the time to live of fields in seconds.";
    "hpttl" -5 [READ FAST] FIRST execute(|rows, words, reply| times(rows, words, reply, PX)),
        "7.4.0" "O(N)" "Returns the time to live of fields in milliseconds.";
    "hexpiretime" -5 [READ FAST] FIRST execute(|rows, words, reply| times(rows, words, reply, EXAT)),
        "7.4.0" "O(N)" "Returns when fields expire, in seconds since 1970.";
    "hpexpiretime" -5 [READ FAST] FIRST execute(|rows, words, reply| times(rows, words, reply, PXAT)),
        "7.4.0" "O(N)" "Returns when fields expire, in milliseconds since 1970.";
    "hpersist" -5 [WRITE FAST] FIRST execute(persist), "7.4.0" "O(N)" "Removes the expiry of fields.";
    "hgetdel" -5 [WRITE FAST] FIRST execute(getdel),
        "8.0.0" "O(N)" "Returns the values of fields and deletes the fields.";
    "hgetex" -5 [WRITE DENY_OOM FAST] FIRST execute(getex),
        "8.0.0" "O(N)" "Returns the values of fields and changes their expiry.";
    "hsetex" -6 [WRITE DENY_OOM FAST] FIRST execute(setex),
        "8.0.0" "O(N)" "Sets fields together with their expiry.";
};

/// The latest expiry time that Redis accepts for a field, in milliseconds since 1970.
pub(crate) const MILLIS_MAX: i64 = (1 << 46) - 1;
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
/// The reply for a field that was deleted because its new expiry time has passed.
const DELETED: i64 = 2;

/// The way in which a time is written.
#[derive(Clone, Copy)]
struct Unit {
    millis: i64,
    is_relative: bool,
}

const EX: Unit = Unit { millis: 1_000, is_relative: true };
const PX: Unit = Unit { millis: 1, is_relative: true };
const EXAT: Unit = Unit { millis: 1_000, is_relative: false };
const PXAT: Unit = Unit { millis: 1, is_relative: false };

impl Unit {
    const fn base_millis(self, rows: &Rows<'_, '_>) -> i64 {
        if self.is_relative { rows.now().as_millis() } else { 0 }
    }

    fn parse(self, rows: &Rows<'_, '_>, arguments: Arguments<'_>, at: usize) -> Outcome<Timestamp> {
        let number = integer(arguments.get(at))?;
        if number < 0 {
            return reject("ERR invalid expire time, must be >= 0");
        }
        let millis = number.saturating_mul(self.millis).saturating_add(self.base_millis(rows));
        if millis > MILLIS_MAX {
            let command = String::from_utf8_lossy(arguments.get(0)).to_lowercase();
            let text = format!("ERR invalid expire time in '{command}' command");
            return Err(ReplyError::Message(text).into());
        }
        Ok(Timestamp::from_micros(millis * 1_000))
    }
}

/// Parses `FIELDS count`, and returns the rest, which has `width` arguments for each field.
fn fields(arguments: Arguments<'_>, at: usize, width: usize) -> Outcome<Vec<Bytes>> {
    if !arguments.is(at, "FIELDS") {
        return reject("ERR Mandatory argument FIELDS is missing or not at the right position");
    }
    let count = parse_integer(arguments.get(at + 1)).and_then(|it| usize::try_from(it).ok());
    match count.filter(|count| *count > 0) {
        None => reject("ERR Parameter `numFields` should be greater than 0"),
        Some(count) if count.checked_mul(width) != arguments.len().checked_sub(at + 2) => {
            reject("ERR The `numfields` parameter must match the number of arguments")
        }
        Some(_) => Ok(arguments.bytes_from(at + 2).collect()),
    }
}

/// A hash that a command is changing, and the notifications that it will send.
struct Update {
    hash: Collection,
    events: Vec<&'static str>,
}

impl Update {
    fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Self> {
        Ok(Self { hash: open(rows, arguments)?, events: Vec::new() })
    }

    fn notify(&mut self, event: &'static str) {
        if !self.events.contains(&event) {
            self.events.push(event);
        }
    }

    /// Changes the expiry of an existing field, and returns the reply of HEXPIRE or HPERSIST.
    fn expire(
        &mut self,
        rows: &mut Rows<'_, '_>,
        name: &Bytes,
        at: Option<Timestamp>,
    ) -> Outcome<i64> {
        if rows.has_passed(at) {
            self.notify("hdel");
            return self.hash.remove(rows, name).map(|_| DELETED);
        }
        match (self.hash.set_field_expiry(rows, name, at)?, at) {
            (false, None) => return Ok(NO_EXPIRY),
            (true, None) => self.notify("hpersist"),
            (_, Some(_)) => self.notify("hexpire"),
        }
        Ok(1)
    }

    fn save(self, rows: &mut Rows<'_, '_>) -> Outcome {
        self.events.iter().for_each(|event| rows.notify(EventClass::Hash, event, &self.hash.key));
        rows.save(self.hash, "")
    }
}

fn expire(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    unit: Unit,
) -> Outcome {
    let (mut update, at) = (Update::open(rows, arguments)?, unit.parse(rows, arguments, 2)?);
    let condition = ["NX", "XX", "GT", "LT"].into_iter().find(|name| arguments.is(3, name));
    let names = fields(arguments, 3 + usize::from(condition.is_some()), 1)?;
    reply.array(names.len());
    for name in &names {
        if update.hash.get(rows, name)?.is_none() {
            reply.integer(NO_FIELD);
            continue;
        }
        let present = update.hash.field_expiry(rows, name)?;
        let holds = match condition {
            Some("NX") => present.is_none(),
            Some("XX") => present.is_some(),
            Some("GT") => present.is_some_and(|present| at > present),
            Some(_) => present.is_none_or(|present| at < present),
            None => true,
        };
        reply.integer(if holds { update.expire(rows, name, Some(at))? } else { 0 });
    }
    update.save(rows)
}

fn times(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    unit: Unit,
) -> Outcome {
    let (hash, names) = (open(rows, arguments)?, fields(arguments, 2, 1)?);
    reply.array(names.len());
    for name in &names {
        reply.integer(match (hash.get(rows, name)?, hash.field_expiry(rows, name)?) {
            (None, _) => NO_FIELD,
            (Some(_), None) => NO_EXPIRY,
            (Some(_), Some(at)) => {
                (at.as_millis() - unit.base_millis(rows) + unit.millis - 1) / unit.millis
            }
        });
    }
    Ok(())
}

fn persist(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut update, names) = (Update::open(rows, arguments)?, fields(arguments, 2, 1)?);
    reply.array(names.len());
    for name in &names {
        let exists = update.hash.get(rows, name)?.is_some();
        reply.integer(if exists { update.expire(rows, name, None)? } else { NO_FIELD });
    }
    update.save(rows)
}

fn getdel(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut hash, names) = (open(rows, arguments)?, fields(arguments, 2, 1)?);
    reply.array(names.len());
    for name in &names {
        reply.optional(hash.get(rows, name)?.as_deref());
        hash.remove(rows, name)?;
    }
    rows.save(hash, "hdel")
}

/// The options of HGETEX and HSETEX.
#[derive(Default)]
struct Options {
    expires_at: Option<Timestamp>,
    /// The option without a time: PERSIST or KEEPTTL.
    has_flag: bool,
    /// Whether all fields must exist (FXX), or none may (FNX).
    must_exist: Option<bool>,
    /// The position of FIELDS.
    end: usize,
}

impl Options {
    fn parse(rows: &Rows<'_, '_>, arguments: Arguments<'_>, flag: &str) -> Outcome<Self> {
        let mut options = Self { end: 2, ..Self::default() };
        while options.end < arguments.len() && !arguments.is(options.end, "FIELDS") {
            let is = |name| arguments.is(options.end, name);
            let units = [("EX", EX), ("PX", PX), ("EXAT", EXAT), ("PXAT", PXAT)];
            let unit = units.into_iter().find(|(name, _)| is(name));
            let is_first = options.expires_at.is_none() && !options.has_flag;
            if let Some((_, unit)) = unit.filter(|_| is_first) {
                options.end += 1;
                options.expires_at = Some(unit.parse(rows, arguments, options.end)?);
            } else if is(flag) && is_first {
                options.has_flag = true;
            } else if (is("FNX") || is("FXX")) && flag == "KEEPTTL" && options.must_exist.is_none()
            {
                options.must_exist = Some(is("FXX"));
            } else {
                return Err(ReplyError::Syntax.into());
            }
            options.end += 1;
        }
        Ok(options)
    }
}

fn getex(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut update, options) =
        (Update::open(rows, arguments)?, Options::parse(rows, arguments, "PERSIST")?);
    let names = fields(arguments, options.end, 1)?;
    reply.array(names.len());
    for name in &names {
        let value = update.hash.get(rows, name)?;
        reply.optional(value.as_deref());
        if value.is_some() && (options.has_flag || options.expires_at.is_some()) {
            update.expire(rows, name, options.expires_at)?;
        }
    }
    update.save(rows)
}

fn setex(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut update, options) =
        (Update::open(rows, arguments)?, Options::parse(rows, arguments, "KEEPTTL")?);
    let words = fields(arguments, options.end, 2)?;
    let (pairs, _) = words.as_chunks::<2>();
    if let Some(must_exist) = options.must_exist {
        for [name, _] in pairs {
            if update.hash.get(rows, name)?.is_some() != must_exist {
                reply.integer(0);
                return Ok(());
            }
        }
    }
    update.notify("hset");
    for [name, value] in pairs {
        update.hash.insert(rows, Item { name: name.clone(), value: value.clone() })?;
        match options.expires_at {
            Some(at) => drop(update.expire(rows, name, Some(at))?),
            None if options.has_flag => {}
            None => drop(update.hash.set_field_expiry(rows, name, None)?),
        }
    }
    reply.integer(1);
    update.save(rows)
}
