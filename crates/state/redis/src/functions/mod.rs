//! FUNCTION, which manages Lua libraries and lists them together with WebAssembly functions.
//!
//! The meta shard stores the libraries. The node of the client turns FCALL into a
//! [script](library), so the other shards know nothing of them.

pub(crate) mod library;

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_types::redis::{Database, Libraries, Library, LuaFunction};
use breccia_types::{Function, FunctionKind, RequestError, Right};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed};
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::front::Backend;
use crate::front::read::in_time;
use crate::limits::{LIBRARIES_BYTES_MAX, LIBRARIES_MAX};
use crate::server::help;
use crate::table::{Spec, commands, contain, parse};
use crate::tables::TableCommand;
use crate::{glob, rdb};

pub(crate) const COMMANDS: &[Spec] = commands! { Scripting
    "function" -2 [] NO_KEYS contain(SUBCOMMANDS), "7.0.0" "O(N)" "Manages Lua libraries.";
};

const SUBCOMMANDS: &[Spec] = commands! { Scripting
    "function|load" -3 [WRITE DENY_OOM NO_SCRIPT] NO_KEYS parse(load),
        "7.0.0" "O(N)" "Stores a Lua library, and returns its name.";
    "function|delete" 3 [WRITE NO_SCRIPT] NO_KEYS parse(|words, _| command(FunctionCommand::Delete(words.bytes(2)))),
        "7.0.0" "O(1)" "Removes a Lua library.";
    "function|flush" -2 [WRITE NO_SCRIPT] NO_KEYS parse(flush),
        "7.0.0" "O(N)" "Removes all Lua libraries. Fails if WebAssembly functions are deployed.";
    "function|list" -2 [NO_SCRIPT] NO_KEYS parse(list),
        "7.0.0" "O(N)" "Lists the Lua libraries and the WebAssembly functions.";
    "function|dump" 2 [NO_SCRIPT] NO_KEYS parse(|_, _| command(FunctionCommand::Dump)),
        "7.0.0" "O(N)" "Serializes the Lua libraries for FUNCTION RESTORE.";
    "function|restore" -3 [WRITE DENY_OOM NO_SCRIPT] NO_KEYS parse(restore),
        "7.0.0" "O(N)" "Stores the libraries that FUNCTION DUMP serialized.";
    "function|stats" 2 [NO_SCRIPT ALLOW_BUSY] NO_KEYS parse(|_, _| command(FunctionCommand::Statistics)),
        "7.0.0" "O(1)" "Counts the Lua libraries and their functions.";
    "function|kill" 2 [NO_SCRIPT ALLOW_BUSY] NO_KEYS parse(crate::scripts::kill),
        "7.0.0" "O(1)" "Does nothing: a function that runs for too long stops by itself.";
    "function|help" 2 [LOADING STALE] NO_KEYS parse(help), "7.0.0" "O(1)" "Lists the subcommands.";
};

/// The definition without Lua libraries, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Scripting
    "function" -2 [] NO_KEYS contain(LEGACY_SUBCOMMANDS),
        "7.0.0" "O(N)" "Manages functions; deploy them with `breccia fn`.";
};

const LEGACY_SUBCOMMANDS: &[Spec] = commands! { Scripting
    "function|flush" -2 [WRITE NO_SCRIPT] NO_KEYS parse(flush),
        "7.0.0" "O(N)" "Fails if any functions are deployed.";
    "function|list" -2 [NO_SCRIPT] NO_KEYS parse(list), "7.0.0" "O(N)" "Lists the functions.";
    "function|help" 2 [LOADING STALE] NO_KEYS parse(help), "7.0.0" "O(1)" "Lists the subcommands.";
};

/// A subcommand of FUNCTION.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FunctionCommand {
    Load(Bytes, Policy),
    Restore(Bytes, Policy),
    Delete(Bytes),
    Flush,
    List { pattern: Option<Bytes>, with_code: bool },
    Dump,
    Statistics,
}

/// What happens to the present libraries when others are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// They stay, and a new one must have another name.
    Append,
    /// Those with the names of the new ones are removed.
    Replace,
    /// All are removed.
    Flush,
}

const fn command(command: FunctionCommand) -> Parsed {
    Ok(Command::Tables(TableCommand::Functions(command)))
}

/// `FUNCTION LOAD [REPLACE] source`
fn load(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let last = arguments.len() - 1;
    if let Some(at) = (2..last).find(|at| !arguments.is(*at, "REPLACE")) {
        return Err(ReplyError::Message(format!(
            "ERR Unknown option given: {}",
            shown(arguments.get(at))
        )));
    }
    command(FunctionCommand::Load(
        arguments.bytes(last),
        if last > 2 { Policy::Replace } else { Policy::Append },
    ))
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
fn restore(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let named =
        [("APPEND", Policy::Append), ("REPLACE", Policy::Replace), ("FLUSH", Policy::Flush)];
    let policy = match (arguments.len(), named.into_iter().find(|(name, _)| arguments.is(3, name)))
    {
        (3, _) => Policy::Append,
        (4, Some((_, policy))) => policy,
        (5.., _) => return Err(too_many_arguments("restore")),
        _ => {
            let text =
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
            return Err(ReplyError::Text(text));
        }
    };
    command(FunctionCommand::Restore(arguments.bytes(2), policy))
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
fn flush(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    match arguments.len() {
        2 => command(FunctionCommand::Flush),
        3 if arguments.is(2, "SYNC") || arguments.is(2, "ASYNC") => command(FunctionCommand::Flush),
        3 => Err(ReplyError::FunctionFlush),
        _ => Err(too_many_arguments("flush")),
    }
}

fn too_many_arguments(subcommand: &str) -> ReplyError {
    ReplyError::Message(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP."
    ))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let (mut pattern, mut with_code, mut at) = (None, false, 2);
    while at < arguments.len() {
        if arguments.is(at, "LIBRARYNAME") && pattern.is_none() {
            at += 1;
            if at == arguments.len() {
                return Err(ReplyError::Text("ERR library name argument was not given"));
            }
            pattern = Some(arguments.get(at).to_ascii_lowercase().into());
        } else if arguments.is(at, "WITHCODE") && !with_code {
            with_code = true;
        } else {
            return Err(ReplyError::Message(format!(
                "ERR Unknown argument {}",
                shown(arguments.get(at))
            )));
        }
        at += 1;
    }
    command(FunctionCommand::List { pattern, with_code })
}

/// Executes a subcommand. Nothing is encoded if it fails.
pub(crate) async fn execute(
    node: &dyn Backend,
    command: FunctionCommand,
    reply: &mut Encoder,
) -> Result<(), ReplyError> {
    // This also brings the node's copy of the libraries up to date.
    let mut deployed = in_time(node.functions()).await?;
    let present = node.databases().libraries();
    let sources = || present.all.iter().map(|library| library.source.as_str());
    match command {
        FunctionCommand::Load(source, policy) => {
            let names = store(node, vec![source], policy).await?;
            names.iter().for_each(|name| reply.bulk(name.as_bytes()));
        }
        FunctionCommand::Restore(payload, policy) => {
            let stored =
                store(node, rdb::libraries::restore(&payload, LIBRARIES_MAX)?, policy).await;
            // Redis quotes the name of an existing library only in the error of LOAD.
            stored.map_err(|error| match error {
                ReplyError::Message(text) if text.starts_with("ERR Library '") => {
                    ReplyError::Message(text.replace('\'', ""))
                }
                error => error,
            })?;
            reply.ok();
        }
        FunctionCommand::Delete(name) => {
            let remove = |all: &mut Vec<Library>| {
                let at = all.iter().position(|library| library.name == name);
                at.map(|at| drop(all.remove(at))).ok_or(ReplyError::Text("ERR Library not found"))
            };
            change(node, remove).await.map(|()| reply.ok())?;
        }
        FunctionCommand::Flush => match deployed.first() {
            Some(function) => return Err(ReplyError::Functions { name: function.name.clone() }),
            None if present.all.is_empty() => reply.ok(),
            None => store(node, Vec::new(), Policy::Flush).await.map(|_| reply.ok())?,
        },
        FunctionCommand::List { pattern, with_code } => {
            if with_code && !present.all.is_empty() {
                check_manages(node)?;
            }
            let matches = |name: &str| {
                pattern
                    .as_ref()
                    .is_none_or(|it| glob::matches(it, name.to_ascii_lowercase().as_bytes()))
            };
            let libraries: Vec<_> = present.all.iter().filter(|it| matches(&it.name)).collect();
            deployed.retain(|function| matches(&function.name));
            reply.array(libraries.len() + deployed.len());
            for Library { name, source, functions } in libraries {
                encode_library(reply, (name, "LUA"), functions, with_code.then_some(source));
            }
            deployed.iter().for_each(|function| encode_deployed(reply, function));
        }
        FunctionCommand::Dump => {
            check_manages(node)?;
            reply.bulk(&rdb::libraries::dump(sources()));
        }
        FunctionCommand::Statistics => encode_statistics(reply, &present),
    }
    Ok(())
}

/// Rejects a client that may not change the libraries or see their sources.
fn check_manages(node: &dyn Backend) -> Result<(), ReplyError> {
    Ok(node.databases().check_key(Right::Manage, Database::SPREAD, None)?)
}

/// Loads and stores libraries, all or none, and returns their names.
async fn store(
    node: &dyn Backend,
    sources: Vec<Bytes>,
    policy: Policy,
) -> Result<Vec<String>, ReplyError> {
    check_manages(node)?;
    let loading =
        move || sources.iter().map(|source| library::load(source)).collect::<Result<Vec<_>, _>>();
    let new = tokio::task::spawn_blocking(loading).await.map_err(RequestError::internal)??;
    let deployed = in_time(node.functions()).await?;
    change(node, |all| add(all, &new, policy, &deployed)).await?;
    Ok(new.into_iter().map(|library| library.name).collect())
}

fn add(
    all: &mut Vec<Library>,
    new: &[Library],
    policy: Policy,
    deployed: &[Arc<Function>],
) -> Result<(), ReplyError> {
    all.retain(|present| match policy {
        Policy::Append => true,
        Policy::Replace => new.iter().all(|library| library.name != present.name),
        Policy::Flush => false,
    });
    all.extend_from_slice(new);
    let mut libraries = BTreeSet::new();
    if let Some(twice) = all.iter().find(|library| !libraries.insert(&library.name)) {
        return Err(ReplyError::Message(format!("ERR Library '{}' already exists", twice.name)));
    }
    let mut names: BTreeSet<_> = deployed.iter().map(|it| it.name.to_ascii_lowercase()).collect();
    let mut functions = all.iter().flat_map(|library| &library.functions);
    if let Some(twice) = functions.find(|it| !names.insert(it.name.to_ascii_lowercase())) {
        return Err(ReplyError::Message(format!("ERR Function {} already exists", twice.name)));
    }
    let bytes = |library: &Library| {
        let described =
            |it: &LuaFunction| 64 + it.name.len() + it.description.as_ref().map_or(0, String::len);
        library.source.len() + library.functions.iter().map(described).sum::<usize>()
    };
    match all.len() <= LIBRARIES_MAX && all.iter().map(bytes).sum::<usize>() <= LIBRARIES_BYTES_MAX
    {
        true => Ok(()),
        false => Err(ReplyError::Text(
            "ERR a cluster can store 256 libraries of 2 MiB in total; delete some",
        )),
    }
}

/// Applies a change to the stored libraries, and repeats it if another client has changed them.
async fn change(
    node: &dyn Backend,
    apply: impl Fn(&mut Vec<Library>) -> Result<(), ReplyError>,
) -> Result<(), ReplyError> {
    let databases = node.databases();
    loop {
        let mut libraries = Libraries::clone(&databases.libraries());
        apply(&mut libraries.all)?;
        libraries.version += 1;
        if in_time(databases.set_libraries(libraries)).await? {
            return Ok(());
        }
    }
}

fn encode_library(
    reply: &mut Encoder,
    (name, engine): (&str, &str),
    functions: &[LuaFunction],
    source: Option<&String>,
) {
    reply.map(3 + usize::from(source.is_some()));
    ["library_name", name, "engine", engine, "functions"]
        .iter()
        .for_each(|text| reply.bulk(text.as_bytes()));
    reply.array(functions.len());
    for LuaFunction { name, description, flags } in functions {
        reply.map(3);
        ["name", name, "description"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.optional(description.as_ref().map(String::as_bytes));
        reply.bulk(b"flags");
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    if let Some(source) = source {
        reply.bulk(b"library_code");
        reply.bulk(source.as_bytes());
    }
}

/// Encodes a WebAssembly module as a library that contains one function.
fn encode_deployed(reply: &mut Encoder, Function { name, kind, version, .. }: &Function) {
    let description = Some(format!("{kind} function, version {version}"));
    let flags = Vec::from_iter((*kind != FunctionKind::Write).then(|| "no-writes".to_owned()));
    encode_library(
        reply,
        (name, "WASM"),
        &[LuaFunction { name: name.clone(), description, flags }],
        None,
    );
}

fn encode_statistics(reply: &mut Encoder, libraries: &Libraries) {
    reply.map(2);
    reply.bulk(b"running_script");
    reply.null();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.count(libraries.all.len());
    reply.bulk(b"functions_count");
    reply.count(libraries.all.iter().map(|library| library.functions.len()).sum());
}
