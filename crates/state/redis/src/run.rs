//! Runs commands against the rows of a shard: the commands of a list, and those that scripts call.

use breccia_ring::slot_of;
use breccia_store::collection::Kind;
use breccia_store::{Reader, StoreError, Transaction, key, row};
use breccia_types::redis::Database;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};
use breccia_types::wire::DecodeError;
use breccia_types::{Level, Right, Timestamp};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::batch::{ListReader, Mode};
use crate::bits::paged::{Source, pages_of};
use crate::command::{Command, ReadMany, kind_of};
use crate::connection::transaction::digest_of;
use crate::connection::{ConnectionCommand, rules};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::metrics::Lookups;
use crate::front::replies::encode_reply;
use crate::hyperloglog::sketch;
use crate::keys::keyspace;
use crate::limits::{REPLY_BYTES_MAX, WORK_AT_ONCE_MAX, WORK_MAX};
use crate::messages::signal::{self, Audience, Signal};
use crate::messages::subscriptions::Topic;
use crate::rows::{ApplyError, Caller, Outcome, Rows, Scope, Value, reject};
use crate::server::{self, ServerCommand};
use crate::strings::lcs::Lcs;
use crate::table::{self, Run, Spec};
use crate::{apply, messages};

/// The fuel that one unit of work counts as, where a unit of fuel takes a few nanoseconds.
const FUEL_PER_WORK: u64 = 400;
/// The fuel that an instruction of a script counts as.
const FUEL_PER_INSTRUCTION: u64 = 20;
/// Commands that use less fuel are no more expensive to replay than a string command is.
const FUEL_COUNTED_MIN: u64 = 1_000_000;

const REPLY_TOO_LONG: &str = "ERR the reply and the messages would exceed 64 MiB; nothing was changed. Read smaller \
    ranges, or use HSCAN, SSCAN or ZSCAN";
/// The error for a command that cannot run in a shard.
pub(crate) const NOT_IN_SCRIPT: &str = "ERR This Redis command is not allowed from script";
/// The error for a command on all keys that are not all in one shard.
pub(crate) const SEVERAL_SHARDS: &str = "ERR this command covers several shards, so it cannot be \
    part of a transaction or a script. Commands on all keys of one database can, after SELECT 1 to 15";

impl From<DecodeError> for ApplyError {
    fn from(_: DecodeError) -> Self {
        Self::Limit("ERR the encoded commands are malformed")
    }
}

/// Runs the encoded commands of a list, and returns their reply and the fuel that they count as.
pub(crate) fn run_list(
    transaction: &mut Transaction<'_>,
    scope: Scope,
    encoded: &Bytes,
) -> Result<(StringReply, u64), StoreError> {
    let mut rows = Rows::within(transaction, scope, WORK_MAX);
    let (start, mut reply) = (rows.mark(), Encoder::default());
    match run_commands(&mut rows, encoded, &mut reply) {
        Ok(()) => {}
        Err(ApplyError::Store(error)) => return Err(error),
        Err(error) => {
            rows.roll_back(start);
            reply.truncate(0);
            reply.error(&error);
        }
    }
    if rows.scope.is_read && rows.lookups.get() != Lookups::default() {
        rows.signal(Signal::Lookups(rows.lookups.get()));
    }
    let mut signals = signal::encode(&rows.take_signals());
    if reply.len() + signals.len() > REPLY_BYTES_MAX {
        rows.roll_back(start);
        (signals, reply) = Default::default();
        reply.error(&REPLY_TOO_LONG);
    }
    rows.transaction.release_savepoints();
    let fuel =
        rows.work().min(WORK_MAX) as u64 * FUEL_PER_WORK + rows.fuel_used * FUEL_PER_INSTRUCTION;
    let fuel = if fuel < FUEL_COUNTED_MIN { 0 } else { fuel };
    Ok((StringReply::Encoded { reply: reply.finish(), signals }, fuel))
}

fn run_commands(rows: &mut Rows<'_, '_>, encoded: &Bytes, reply: &mut Encoder) -> Outcome {
    let mut list = ListReader::new(encoded)?;
    let mode = list.mode;
    reply.protocol = list.protocol;
    rows.scope.caller = match mode {
        Mode::Single | Mode::Internal => Caller::Client,
        Mode::Retry => Caller::BlockedClient,
        Mode::Transaction => Caller::Transaction,
    };
    for (key, digest) in &list.guards {
        if digest_of(rows, key)? != *digest {
            reply.null_array();
            return Ok(());
        }
    }
    if mode == Mode::Transaction {
        let (mut counting, mut count) = (ListReader::new(encoded)?, 0);
        while counting.next()?.is_some() {
            count += 1;
        }
        reply.array(count);
    }
    while let Some(arguments) = list.next()? {
        let spec = match mode {
            Mode::Internal => table::find_internal(arguments.get(0)),
            _ => table::find_at(arguments.get(0), rows.scope.level),
        };
        match spec
            .ok_or_else(|| ReplyError::unknown_command(arguments))
            .and_then(|it| it.called(arguments))
        {
            Ok(spec) => run(rows, spec, arguments, reply)?,
            Err(error) => reply.error(&error),
        }
    }
    Ok(())
}

/// Runs a read on the thread of its connection, and encodes its reply. Returns `None` if the read
/// must run elsewhere, because it needs the disk or too much work.
pub(crate) fn read_at_once(
    (shard, now): (&dyn Reader, Timestamp),
    database: Database,
    spec: &Spec,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Option<Lookups> {
    let mut transaction = Transaction::new(shard);
    transaction.begin(now);
    let scope = Scope { database, is_read: true, level: Level::KNOWN, ..Scope::default() };
    let mut rows = Rows::within(&mut transaction, scope, WORK_AT_ONCE_MAX);
    dispatch(&mut rows, spec, arguments, reply).ok().map(|()| rows.lookups.get())
}

/// Returns the stored row of a key, unless it is missing, has expired or cannot be read at once.
pub(crate) fn stored_at_once(
    (shard, now): (&dyn Reader, Timestamp),
    database: Database,
    key: &[u8],
) -> Option<Bytes> {
    let stored = shard.get(&key::row(database.table_id(), key)).ok()??;
    (!row::decode_head(&stored).ok()?.is_expired(now)).then_some(stored)
}

/// Runs one command, and encodes its reply. A rejected command changes nothing, and its reply is
/// the error.
///
/// # Errors
/// [`ApplyError::Limit`] or [`ApplyError::Store`], which end the whole list.
pub(crate) fn run(
    rows: &mut Rows<'_, '_>,
    spec: &Spec,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let (mark, start) = (rows.mark(), reply.len());
    let error = match dispatch(rows, spec, arguments, reply) {
        Ok(()) if reply.len() > REPLY_BYTES_MAX => return Err(ApplyError::Limit(REPLY_TOO_LONG)),
        Ok(()) => return Ok(()),
        Err(ApplyError::Refused(refusal)) => ReplyError::from(refusal),
        Err(ApplyError::Reply(error)) => error,
        Err(error) => return Err(error),
    };
    rows.roll_back(mark);
    reply.truncate(start);
    reply.error(&error);
    Ok(())
}

fn dispatch(
    rows: &mut Rows<'_, '_>,
    spec: &Spec,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    rows.charge_work(1)?;
    if rows.scope.caller == Caller::Script {
        check_rules(rows, spec, arguments)?;
    }
    if let Run::Execute(execute) = spec.run {
        check_keys(rows, spec, arguments, spec.key_rights())?;
        return execute(rows, arguments, reply);
    }
    let now = rows.now();
    let command = spec.parse(arguments, rows.scope.database, rows)?;
    check_keys(rows, spec, arguments, command.key_rights(spec))?;
    match command {
        Command::Write(write, shown) => {
            if write == StringWrite::Flush {
                check_whole_database(rows, Right::Write, false)?;
            }
            encode_reply(reply, apply::run(rows, &write)?, shown)?;
        }
        Command::WriteScattered(_) => {
            let keys = arguments.bytes_from(1).collect();
            let deleted = apply::run(rows, &StringWrite::Delete { keys })?;
            encode_reply(reply, deleted, crate::command::WriteReply::Plain)?;
        }
        Command::Read(key, show) => {
            let row = rows.visible(&key)?.map(|stored| row::decode_row(key, stored, now));
            let mut row = row.transpose()?.flatten();
            // Only these commands need the bytes of a string in pages.
            if let Some(row) = row.as_mut().filter(|it| kind_of(it) == Some(Kind::Bitmap))
                && matches!(spec.name, "get" | "getex")
            {
                (row.value, row.version) = (rows.get_or_empty(&row.key)?.0, None);
            }
            show(row.as_ref(), &now, reply)?;
        }
        Command::ReadPart(key, show) => match rows.entry(&key)?.map(|entry| entry.value) {
            None => show(None, reply)?,
            Some(Value::String(value)) => show(Some(Source::Whole(&value)), reply)?,
            Some(value) => {
                let large = pages_of(&value).ok_or(StringRefusal::WrongType)?;
                show(Some(Source::Paged(rows, large)), reply)?;
            }
        },
        Command::ReadMany(read) => read_many(rows, &read, reply)?,
        Command::Keyspace(query) => {
            check_whole_database(rows, Right::Read, false)?;
            keyspace::execute_in_shard(rows, &query, reply)?;
        }
        Command::FlushAll => check_whole_database(rows, Right::Write, true)?,
        Command::Connection(ConnectionCommand::Select(it))
            if it.number() == rows.scope.database.number() =>
        {
            reply.ok()
        }
        Command::Answer(answer) => answer(reply),
        Command::Server(ServerCommand::Time) => server::encode_time(reply, now),
        Command::Messages(messages::MessageCommand::Publish { audience, channel, payload }) => {
            publish(rows, audience, channel, payload, reply)?;
        }
        _ => return reject(NOT_IN_SCRIPT),
    }
    Ok(())
}

/// Queues the message of a script. It is sent later, so its receivers are not known yet.
fn publish(
    rows: &mut Rows<'_, '_>,
    audience: Audience,
    channel: Bytes,
    payload: Bytes,
    reply: &mut Encoder,
) -> Outcome {
    if rows.scope.rules.channels.is_none() && !permits(rows, |it| &it.publish, &channel) {
        return Err(ReplyError::ChannelNotPermitted.into());
    }
    rows.charge(channel.len() + payload.len())?;
    if rows.scope.level >= Level::SAFE_DEFAULTS {
        messages::receivers::encode_placeholder(reply, rows.next_signal());
    } else {
        reply.integer(0);
    }
    rows.signal(Signal::Message { audience, channel, payload });
    Ok(())
}

/// Rejects a command of a script that its client's rules for commands or channels forbid.
pub(crate) fn check_rules(rows: &Rows<'_, '_>, spec: &Spec, arguments: Arguments<'_>) -> Outcome {
    if !rules::allow_command(&rows.scope.rules, spec) {
        return Err(ReplyError::NotPermitted { command: spec.name }.into());
    }
    match &rows.scope.rules.channels {
        Some(patterns) if spec.name.ends_with("publish") => {
            // Matching can take as many steps as the product of the two lengths.
            let bytes: usize = patterns.iter().map(String::len).sum();
            rows.charge(arguments.get(1).len() * (1 + bytes / 16))?;
            let is_allowed = rules::allow_channel(patterns, Topic::Channel, arguments.get(1));
            if is_allowed { Ok(()) } else { Err(ReplyError::ChannelNotPermitted.into()) }
        }
        _ => Ok(()),
    }
}

/// Rejects a command whose keys are in another slot, or that the client may not access.
pub(crate) fn check_keys(
    rows: &Rows<'_, '_>,
    spec: &Spec,
    arguments: Arguments<'_>,
    rights: &[Right],
) -> Outcome {
    let Scope { database, slot, prefixes, .. } = &rows.scope;
    let slot = slot.filter(|_| *database == Database::SPREAD);
    if slot.is_none() && prefixes.is_none() {
        return Ok(());
    }
    for key in spec.key_positions(arguments).map(|at| arguments.get(at)) {
        if slot.is_some_and(|slot| slot != slot_of(database.partition(), key)) {
            return Err(cross_slot(rows.scope.level).into());
        }
        if !rights.iter().all(|right| may(rows, *right, key)) {
            return Err(ReplyError::KeyNotPermitted.into());
        }
    }
    Ok(())
}

/// The error for keys in different slots, as a command list of this feature level receives it.
pub(crate) fn cross_slot(level: Level) -> ReplyError {
    match level >= Level::STANDALONE_REDIS {
        true => ReplyError::CrossSlot,
        false => ReplyError::Text(
            "CROSSSLOT Keys in request don't hash to the same slot. Give the keys a common {hash \
             tag}, or SELECT a database from 1 to 15, where a command can use any keys",
        ),
    }
}

/// Rejects a command on all keys unless they are all in this shard and the client may access them.
fn check_whole_database(rows: &Rows<'_, '_>, right: Right, covers_all_databases: bool) -> Outcome {
    let is_part = matches!(rows.scope.caller, Caller::Transaction | Caller::Script);
    if covers_all_databases || is_part && rows.scope.database == Database::SPREAD {
        return reject(SEVERAL_SHARDS);
    }
    if may(rows, right, &[]) { Ok(()) } else { Err(ReplyError::KeyNotPermitted.into()) }
}

fn may(rows: &Rows<'_, '_>, right: Right, key: &[u8]) -> bool {
    permits(
        rows,
        |prefixes| if right == Right::Read { &prefixes.read } else { &prefixes.write },
        key,
    )
}

fn permits(
    rows: &Rows<'_, '_>,
    choose: impl FnOnce(&breccia_types::redis::KeyPrefixes) -> &Vec<Bytes>,
    key: &[u8],
) -> bool {
    let covers = |prefixes| choose(prefixes).iter().any(|prefix| key.starts_with(prefix));
    rows.scope.prefixes.as_ref().is_none_or(covers)
}

fn read_many(rows: &Rows<'_, '_>, read: &ReadMany, reply: &mut Encoder) -> Outcome {
    match read {
        ReadMany::Values { keys } => {
            reply.array(keys.len());
            for key in keys {
                let value = rows.entry(key)?.map(|entry| rows.whole_string(entry.value));
                reply.optional(value.transpose()?.flatten().as_deref());
            }
        }
        ReadMany::Existing { keys } => {
            let exists = |key: &Bytes| rows.exists(key).map(usize::from);
            reply.count(keys.iter().map(exists).sum::<Outcome<_>>()?);
        }
        ReadMany::Distinct { keys } => {
            let mut values = Vec::new();
            for key in keys {
                values.extend(rows.get(key)?.map(|row| row.value));
                rows.charge_work(SKETCH_WORK)?;
            }
            let values: Vec<&[u8]> = values.iter().map(AsRef::as_ref).collect();
            reply.integer(i64::try_from(sketch::count(&values)?).unwrap_or(i64::MAX));
        }
        ReadMany::CommonSubsequence { first, second, shown } => {
            let (first, second) = (rows.get_or_empty(first)?.0, rows.get_or_empty(second)?.0);
            rows.charge(first.len().saturating_mul(second.len()))?;
            Lcs::find(&first, &second)?.encode(reply, *shown);
        }
    }
    Ok(())
}

/// The work of merging one HyperLogLog.
const SKETCH_WORK: usize = 100;
