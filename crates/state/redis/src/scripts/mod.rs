//! EVAL and SCRIPT. A script runs on every replica, as one command of the log.

pub(crate) mod cache;
#[cfg(test)]
mod tests;

use breccia_lua::{
    Aborted, Call, CompileError, Dialect, Digest, FUEL_MAX, Host, SOURCE_BYTES_MAX, Script, Stopped,
};
use breccia_store::StoreError;
use breccia_types::Level;

use crate::arguments::{Arguments, Words};
use crate::command::{Now, Parsed};
use crate::encoder::{Encoder, Protocol};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyError, Caller, Outcome, Rows, reject};
use crate::run::{self, NOT_IN_SCRIPT, SEVERAL_SHARDS};
use crate::server::help;
use crate::table::{self, Spec, commands, contain, execute, flags, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Scripting
    "eval" -3 [NO_SCRIPT STALE MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| eval(rows, arguments, reply, false, false)),
        "2.6.0" "Depends on the script." "Runs a Lua script.";
    "evalsha" -3 [NO_SCRIPT STALE MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| eval(rows, arguments, reply, true, false)),
        "2.6.0" "Depends on the script." "Runs a Lua script, given its SHA-1 digest.";
    "eval_ro" -3 [READ NO_SCRIPT STALE MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| eval(rows, arguments, reply, false, true)),
        "7.0.0" "Depends on the script." "Runs a Lua script that only reads.";
    "evalsha_ro" -3 [READ NO_SCRIPT STALE MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| eval(rows, arguments, reply, true, true)),
        "7.0.0" "Depends on the script." "Runs a Lua script that only reads, given its digest.";
    "script" -2 [] NO_KEYS contain(SUBCOMMANDS), "2.6.0" "O(N)" "Manages the stored scripts.";
};

const SUBCOMMANDS: &[Spec] = commands! { Scripting
    "script|load" 3 [NO_SCRIPT STALE] NO_KEYS execute(load),
        "2.6.0" "O(N)" "Stores a script, and returns its SHA-1 digest.";
    "script|exists" -3 [NO_SCRIPT] NO_KEYS execute(exists),
        "2.6.0" "O(N)" "Returns whether scripts are stored.";
    "script|flush" -2 [NO_SCRIPT] NO_KEYS execute(flush),
        "2.6.0" "O(N)" "Removes all stored scripts.";
    "script|kill" 2 [NO_SCRIPT ALLOW_BUSY] NO_KEYS parse(kill),
        "2.6.0" "O(1)" "Does nothing: a script that runs for too long stops by itself.";
    "script|help" 2 [LOADING STALE] NO_KEYS parse(help), "5.0.0" "O(1)" "Lists the subcommands.";
};

/// The fuel that compiling a new script costs, which limits their number in one transaction.
const COMPILATION_FUEL: u64 = 4_000;
const COMPILATION_FUEL_PER_BYTE: u64 = 4;

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const OUT_OF_FUEL: &str = "ERR the script ran for too long and was stopped; nothing was changed";
const OUT_OF_MEMORY: &str =
    "ERR the script used more than 64 MiB of memory and was stopped; nothing was changed";

pub(crate) fn kill(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Err(ReplyError::Text("NOTBUSY No scripts in execution right now."))
}

fn load(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let script = compile(rows, arguments.get(2))?;
    cache::put(rows, script.digest(), arguments.get(2))?;
    reply.bulk(script.digest().to_string().as_bytes());
    Ok(())
}

fn exists(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.array(arguments.len() - 2);
    for digest in arguments.from(2).map(Digest::parse) {
        let has = digest.map(|digest| cache::has(rows, digest)).transpose()?;
        reply.count(usize::from(has == Some(true)));
    }
    Ok(())
}

fn flush(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    match arguments.len() {
        2 => {}
        3 if arguments.is(2, "SYNC") || arguments.is(2, "ASYNC") => {}
        _ => return reject("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
    }
    reply.ok();
    cache::clear(rows)
}

fn compile(rows: &mut Rows<'_, '_>, source: &[u8]) -> Outcome<Script> {
    rows.charge(source.len())?;
    // Only the scripts that the shard stores are the same on all replicas, not those in memory.
    if !cache::has(rows, Digest::of(source))? {
        let bytes = source.len().min(SOURCE_BYTES_MAX) as u64;
        rows.fuel_used += COMPILATION_FUEL + COMPILATION_FUEL_PER_BYTE * bytes;
        if rows.fuel_used > FUEL_MAX {
            return Err(ApplyError::Limit(OUT_OF_FUEL));
        }
    }
    Script::compile(dialect(rows), source).map_err(compile_error)
}

/// The level comes from the log entry, so a replay follows the same rules as the first run.
fn dialect(rows: &Rows<'_, '_>) -> Dialect {
    match rows.scope.level {
        level if level >= Level::SAFE_DEFAULTS => Dialect::Strict,
        level if level >= Level::REFERENCE_LUA => Dialect::Reference,
        _ => Dialect::Legacy,
    }
}

fn compile_error(error: CompileError) -> ApplyError {
    match error {
        CompileError::Invalid(text) => ReplyError::Message(text).into(),
        CompileError::Resources(detail) => lacks_resources(detail),
    }
}

/// A lack of resources affects only this replica, so it must not become the script's result.
fn lacks_resources(detail: String) -> ApplyError {
    StoreError::Io { operation: "run a script", detail }.into()
}

/// Finds a stored script. Whether this node has compiled it before must make no difference.
fn find(rows: &Rows<'_, '_>, digest: &[u8]) -> Outcome<Script> {
    match Digest::parse(digest) {
        Some(digest) if cache::has(rows, digest)? => match Script::cached(dialect(rows), digest) {
            Some(script) => Ok(script),
            None => {
                Script::compile(dialect(rows), &cache::source(rows, digest)?).map_err(compile_error)
            }
        },
        _ => reject(NO_SCRIPT),
    }
}

fn eval(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    is_digest: bool,
    is_read_only: bool,
) -> Outcome {
    let count = usize::try_from(integer(arguments.get(2))?);
    let words: Vec<_> = arguments.from(3).collect();
    let (keys, others) = words
        .split_at_checked(count.map_err(|_| ReplyError::NegativeKeyCount)?)
        .ok_or(ReplyError::TooManyCallKeys)?;
    let script =
        if is_digest { find(rows, arguments.get(1))? } else { compile(rows, arguments.get(1))? };
    if !is_digest {
        cache::put(rows, script.digest(), arguments.get(1))?;
    }
    let call = Call {
        keys,
        arguments: others,
        seed: rows.random(),
        is_resp3: reply.protocol == Protocol::Resp3,
        // The scripts of a transaction share one limit.
        fuel: FUEL_MAX.saturating_sub(rows.fuel_used),
    };
    let caller = std::mem::replace(&mut rows.scope.caller, Caller::Script);
    let is_read_only = is_read_only || script.is_read_only();
    let mut host = ScriptHost { rows, is_read_only, failure: None };
    let finished = breccia_lua::run(&script, &call, &mut host);
    let failure = host.failure;
    rows.scope.caller = caller;
    rows.fuel_used += finished.fuel_used;
    // An error of the script is a regular reply, because Redis keeps the writes before it.
    reply.raw(&finished.outcome.map_err(|stopped| match stopped {
        Stopped::Fuel => ApplyError::Limit(OUT_OF_FUEL),
        Stopped::Memory => ApplyError::Limit(OUT_OF_MEMORY),
        Stopped::Rejected(text) => ReplyError::Text(text).into(),
        Stopped::Aborted => failure.unwrap_or(ApplyError::Limit(OUT_OF_FUEL)),
        Stopped::Resources(detail) => lacks_resources(detail),
    })?);
    Ok(())
}

/// Runs the commands that a script calls.
struct ScriptHost<'h, 'c, 't> {
    rows: &'h mut Rows<'c, 't>,
    is_read_only: bool,
    /// The reason why the script was aborted.
    failure: Option<ApplyError>,
}

impl ScriptHost<'_, '_, '_> {
    /// The command that a script calls, or the error for the call.
    fn spec_of(&self, arguments: Arguments<'_>) -> Result<&'static Spec, &'static str> {
        const UNKNOWN: &str = "ERR Unknown Redis command called from script";
        let level = self.rows.scope.level;
        let spec = table::find_at(arguments.get(0), level).ok_or(UNKNOWN)?;
        let spec = spec.called(arguments).map_err(|error| match error {
            ReplyError::Arity { .. } => {
                "ERR Wrong number of args calling Redis command from script"
            }
            _ if spec.name == "cluster" => NOT_IN_SCRIPT,
            _ => UNKNOWN,
        })?;
        // These replies depend on the release, so replicas could disagree during an upgrade.
        let describes_commands = spec.name.starts_with("command") || spec.name.ends_with("|help");
        let is_write = spec.flags.has(flags::WRITE) || spec.name.ends_with("publish");
        if spec.flags.has(flags::NO_SCRIPT) || describes_commands {
            Err(NOT_IN_SCRIPT)
        } else if self.is_read_only && is_write {
            Err("ERR Write commands are not allowed from read-only scripts.")
        } else {
            Ok(spec)
        }
    }
}

impl Host for ScriptHost<'_, '_, '_> {
    fn call(&mut self, words: &[Vec<u8>], is_resp3: bool) -> Result<Vec<u8>, Aborted> {
        let words = Words::new(words);
        let mut reply = Encoder::new(if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
        match self.spec_of(words.arguments()) {
            Ok(spec) => {
                run::run(self.rows, spec, words.arguments(), &mut reply).map_err(|error| {
                    self.failure = Some(error);
                    Aborted
                })?
            }
            Err(error) => reply.error(&error),
        }
        let reply = reply.finish();
        if self.rows.scope.level >= Level::REFERENCE_LUA
            && let Some(error) = sharding_error(&reply, self.rows.scope.level)
        {
            self.failure = Some(error.into());
            return Err(Aborted);
        }
        Ok(reply.into())
    }

    fn is_permitted(&mut self, words: &[Vec<u8>]) -> Option<bool> {
        let words = Words::new(words);
        let spec = table::find_at(words.arguments().get(0), self.rows.scope.level)?;
        let called = spec.called(words.arguments()).unwrap_or(spec);
        Some(
            run::check_keys(self.rows, spec, words.arguments(), spec.key_rights()).is_ok()
                && run::check_rules(self.rows, called, words.arguments()).is_ok(),
        )
    }
}

/// Recognizes the errors that a single Redis server never returns. Scripts are not written to
/// handle them, so they reject the whole script, which undoes its writes.
fn sharding_error(reply: &[u8], level: Level) -> Option<ReplyError> {
    let text = reply.strip_prefix(b"-")?;
    if text.starts_with(b"CROSSSLOT ") {
        return Some(run::cross_slot(level));
    }
    text.starts_with(SEVERAL_SHARDS.as_bytes()).then_some(ReplyError::Text(SEVERAL_SHARDS))
}
