//! DUMP and RESTORE, which move a value between servers in a [payload](crate::rdb).

use breccia_store::collection::Kind;
use breccia_types::Timestamp;
use breccia_types::kv::Expiry;
use breccia_types::strings::{ExpiryChange, SetCondition, StringWrite};
use bytes::Bytes;

use super::expire::Moment;
use crate::arguments::Arguments;
use crate::bits::paged::pages_of;
use crate::collection::Collection;
use crate::command::{self, Command, Now, Parsed, WriteReply};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::limits::REPLY_BYTES_MAX;
use crate::messages::events::EventClass;
use crate::number::integer;
use crate::rdb::{self, Payload, collections};
use crate::rows::{ApplyError, Entry, Outcome, Rows, TOO_MUCH_WORK, Value};
use crate::table::{Spec, commands, execute, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "dump" 2 [READ KEYSPACE] FIRST execute(dump),
        "2.6.0" "O(N)" "Serializes a value for RESTORE, in a format compatible with Redis.";
    "restore" -4 [WRITE DENY_OOM KEYSPACE DANGEROUS BLIND] FIRST execute(restore),
        "2.6.0" "O(N)" "Writes a value that DUMP serialized, in Breccia or in Redis.";
};

/// The definitions that support only strings, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Generic
    "dump" 2 [READ KEYSPACE] FIRST parse(dump_string),
        "2.6.0" "O(N)" "Serializes a value for RESTORE, in a format compatible with Redis.";
    "restore" -4 [WRITE DENY_OOM KEYSPACE DANGEROUS] FIRST parse(restore_string),
        "2.6.0" "O(N)" "Writes a value that DUMP serialized, in Breccia or in Redis.";
};

const TOO_LARGE: &str = "ERR the value is too large for DUMP and RESTORE; nothing was changed. Copy \
    it in parts, or use `breccia export` and `breccia import`";

fn dump(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let key = arguments.bytes(1);
    match rows.entry(&key)? {
        None => reply.null(),
        Some(Entry { value: Value::String(value), .. }) => reply.bulk(&rdb::dump_string(&value)),
        Some(Entry { value, .. }) if pages_of(&value).is_some() => {
            reply.bulk(&rdb::dump_string(&rows.whole_string(value)?.unwrap_or_default()));
        }
        Some(Entry { value: Value::Collection(head), expires_at }) => {
            let collection = Collection { key, head, expires_at, exists: true, is_changed: false };
            let payload = collections::dump(rows, &collection).map_err(with_remedy)?;
            if payload.len() > REPLY_BYTES_MAX {
                return Err(ApplyError::Limit(TOO_LARGE));
            }
            reply.bulk(&payload);
        }
    }
    Ok(())
}

fn restore(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (key, options) = (arguments.bytes(1), Options::parse(arguments)?);
    if !options.replaces && rows.exists(&key)? {
        return Err(ReplyError::KeyTaken.into());
    }
    let expires_at = rows.transaction.resolve(options.expiry(arguments, rows)?);
    let (start, bytes) = (rows.mark(), arguments.get(3).len());
    rows.charge(bytes)?;
    let mut payload = Payload::open(&arguments.bytes(3))?;
    let written = replace(rows, &key, &mut payload, expires_at);
    // Decompression counts even if the payload is rejected, because a script can repeat it.
    let charged = rows.charge(payload.value.string_bytes().saturating_sub(bytes));
    written.and(charged).map_err(with_remedy)?;
    if rows.has_passed(expires_at) {
        rows.roll_back(start);
        rows.remove(&key)?;
    } else {
        rows.notify(EventClass::Generic, "restore", &key);
    }
    reply.ok();
    Ok(())
}

/// Sets a key to the value in a payload.
fn replace(
    rows: &mut Rows<'_, '_>,
    key: &Bytes,
    payload: &mut Payload,
    expires_at: Option<Timestamp>,
) -> Outcome {
    rows.delete(key)?;
    if payload.value_type == rdb::STRING {
        return rows.put(key, &payload.string()?, expires_at);
    }
    let collection = collections::restore(rows, key.clone(), payload)?;
    if collection.head.kind == Kind::Stream {
        rows.signal_ready(Kind::Stream, key);
    }
    rows.save(Collection { expires_at, ..collection }, "")
}

fn with_remedy(error: ApplyError) -> ApplyError {
    match error {
        ApplyError::Limit(TOO_MUCH_WORK) => ApplyError::Limit(TOO_LARGE),
        error => error,
    }
}

fn dump_string(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    command::read_any(arguments.bytes(1), |row, _, reply| match row {
        Some(row) if command::kind_of(row).is_some() => {
            reply.error(&"ERR only strings can be dumped; use `breccia export` for other types");
        }
        Some(row) => reply.bulk(&rdb::dump_string(&row.value)),
        None => reply.null(),
    })
}

/// Whether the payload among the arguments of RESTORE claims to hold a string.
pub(crate) fn restores_string(arguments: Arguments<'_>) -> bool {
    arguments.get(3).first() == Some(&rdb::STRING)
}

/// Parses RESTORE of a string into a plain write.
pub(crate) fn restore_string(arguments: Arguments<'_>, clock: &dyn Now) -> Parsed {
    let options = Options::parse(arguments)?;
    let expiry = options.expiry(arguments, clock)?;
    let write = StringWrite::Set {
        key: arguments.bytes(1),
        value: Payload::open(&arguments.bytes(3))?.string()?,
        condition: if options.replaces { SetCondition::Always } else { SetCondition::IfAbsent },
        expiry: ExpiryChange::To(expiry),
        return_previous: false,
    };
    Ok(Command::Write(write, WriteReply::Restored))
}

/// The options of RESTORE.
struct Options {
    replaces: bool,
    /// Whether the expiry is an instant rather than a duration.
    is_instant: bool,
}

impl Options {
    fn parse(arguments: Arguments<'_>) -> Result<Self, ReplyError> {
        let (mut replaces, mut is_instant) = (false, false);
        let mut at = 4;
        while at < arguments.len() {
            if arguments.is(at, "REPLACE") {
                replaces = true;
            } else if arguments.is(at, "ABSTTL") {
                is_instant = true;
            } else if (arguments.is(at, "IDLETIME") || arguments.is(at, "FREQ"))
                && at + 1 < arguments.len()
            {
                // Access frequencies and times are not tracked.
                at += 1;
                integer(arguments.get(at))?;
            } else {
                return Err(ReplyError::Syntax);
            }
            at += 1;
        }
        Ok(Self { replaces, is_instant })
    }

    fn expiry(&self, arguments: Arguments<'_>, clock: &dyn Now) -> Result<Expiry, ReplyError> {
        match integer(arguments.get(2))? {
            ..0 => Err(ReplyError::RestoredExpiry),
            0 => Ok(Expiry::Never),
            millis if self.is_instant => Moment::Milliseconds(millis).resolve("restore", clock),
            millis => Moment::MillisecondsFromNow(millis).resolve("restore", clock),
        }
    }
}
