//! Turns the source of a library into ordinary scripts: one that lists its functions, and one that
//! calls one of them.
//!
//! Both put their own code on the line of the library's header, so line numbers stay correct.

use breccia_lua::{Aborted, Call, CompileError, Dialect, FUEL_MAX, Host, Script};
use breccia_types::redis::{Library, LuaFunction};

use crate::error::{ReplyError, shown};
use crate::limits::{LIBRARY_BYTES_MAX, LIBRARY_NAME_BYTES_MAX};
use crate::reply::Reply;

/// Defines the `redis` that a library sees while it is loaded.
const DESCRIBING: &str = include_str!("describe.lua");
/// Defines the `redis` that a library sees when one of its functions is called.
const CALLING: &str = "local __found, __api = {}, redis \
    local redis = setmetatable({register_function = function(name, callback) \
      if type(name) == 'table' then name, callback = name.function_name, name.callback end \
      __found[name] = callback \
    end}, {__index = __api})";
/// Calls the function with the `redis` of scripts, which is read-only and registers nothing.
/// Command lists below level 28 have no `__freeze`.
const CALL: &str = "redis, server = __api, __api \
    if __api.__freeze then __api.__freeze() end \
    return __found[table.remove(ARGV)](KEYS, ARGV)";
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
/// Every call runs the library's top-level code again, so that code gets only part of the fuel.
const LOADING_FUEL: u64 = FUEL_MAX / 4;

/// The script that calls the function whose name is its last argument.
pub(crate) fn calling_script(library: &Library) -> String {
    script(CALLING, &library.source, CALL)
}

fn script(prologue: &str, source: &str, epilogue: &str) -> String {
    let (prologue, body) = (prologue.replace('\n', " "), body_of(source));
    format!(
        "{prologue} local server = redis local function __load(...) {body}\nend __load() {epilogue}"
    )
}

/// The source from the end of its header on.
fn body_of(source: &str) -> &str {
    source.find('\n').and_then(|end| source.get(end..)).unwrap_or_default()
}

/// Checks a source, and runs it to find its functions. This can take a tenth of a second.
pub(super) fn load(source: &[u8]) -> Result<Library, ReplyError> {
    if source.len() > LIBRARY_BYTES_MAX {
        return Err(ReplyError::Text("ERR the library exceeds 250 KiB"));
    }
    let source = str::from_utf8(source).map_err(|_| {
        ReplyError::Text("ERR the library must be UTF-8; write other bytes as \\ddd")
    })?;
    let name = name_in_header(source)?;
    // Only a source that is valid on its own cannot end the function that encloses it.
    compile(body_of(source))?;
    let describing = compile(&script(DESCRIBING, source, "return __found"))?;
    let call = Call { keys: &[], arguments: &[], seed: 0, is_resp3: false, fuel: LOADING_FUEL };
    let reply = breccia_lua::run(&describing, &call, &mut NoCommands).outcome.map_err(|_| {
        ReplyError::Text(
            "ERR FUNCTION LOAD timeout: the library ran for too long or used too much memory",
        )
    })?;
    let functions: Vec<_> = match Reply::parse(&reply.into()) {
        Some(Reply::Array(found)) => found.into_iter().map(function).collect::<Result<_, _>>()?,
        Some(Reply::Error(text)) => {
            let text = text.split(" script: ").next().unwrap_or_default();
            return Err(failure("registering functions", text));
        }
        _ => Vec::new(),
    };
    if functions.is_empty() {
        return Err(ReplyError::Text("ERR No functions registered"));
    }
    Ok(Library { name, source: source.to_owned(), functions })
}

fn name_in_header(source: &str) -> Result<String, ReplyError> {
    let header =
        source.strip_prefix("#!").ok_or(ReplyError::Text("ERR Missing library metadata"))?;
    let (header, _) =
        header.split_once('\n').ok_or(ReplyError::Text("ERR Invalid library metadata"))?;
    let (engine, options) = header.split_once(char::is_whitespace).unwrap_or((header, ""));
    let mut name = None;
    for word in options.split_ascii_whitespace() {
        let invalid = || format!("ERR Invalid metadata value given: {}", shown(word.as_bytes()));
        let value = word.strip_prefix("name=").ok_or_else(|| ReplyError::Message(invalid()))?;
        if name.replace(value.trim_matches(['"', '\''])).is_some() {
            return Err(ReplyError::Text(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name =
        checked_name(name.ok_or(ReplyError::Text("ERR Library name was not given"))?.as_bytes())?;
    match engine.eq_ignore_ascii_case("lua") {
        true => Ok(name),
        false => {
            Err(ReplyError::Message(format!("ERR Engine '{}' not found", shown(engine.as_bytes()))))
        }
    }
}

fn checked_name(name: &[u8]) -> Result<String, ReplyError> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    match (1..=LIBRARY_NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed) {
        true => Ok(String::from_utf8_lossy(name).into_owned()),
        false => Err(ReplyError::Text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long, and at most 256. The same applies to function names",
        )),
    }
}

fn compile(source: &str) -> Result<Script, ReplyError> {
    Script::compile(Dialect::Strict, source.as_bytes()).map_err(|error| match error {
        CompileError::Invalid(text) | CompileError::Resources(text) => failure(
            "compiling function",
            text.find("user_script").and_then(|at| text.get(at..)).unwrap_or(&text),
        ),
    })
}

fn failure(step: &str, text: &str) -> ReplyError {
    ReplyError::Message(format!(
        "ERR Error {step}: {}",
        text.replace("user_script", "user_function")
    ))
}

fn function(described: Reply) -> Result<LuaFunction, ReplyError> {
    let unknown_flag = || ReplyError::Text("ERR Error registering functions: unknown flag given");
    let Reply::Array(parts) = described else { return Err(unknown_flag()) };
    let Ok([Reply::Text(name), description, Reply::Array(given)]) = <[_; 3]>::try_from(parts)
    else {
        return Err(unknown_flag());
    };
    let is_given = |flag: &&str| given.contains(&Reply::Text(flag.as_bytes().to_vec().into()));
    let is_known =
        |it: &Reply| matches!(it, Reply::Text(it) if FLAGS.iter().any(|flag| flag == it));
    if !given.iter().all(is_known) {
        return Err(unknown_flag());
    }
    let description = match description {
        Reply::Text(text) => Some(String::from_utf8_lossy(&text).into_owned()),
        _ => None,
    };
    let flags = FLAGS.into_iter().filter(is_given).map(str::to_owned).collect();
    Ok(LuaFunction { name: checked_name(&name)?, description, flags })
}

/// The host of a library that is being loaded.
struct NoCommands;

impl Host for NoCommands {
    fn call(&mut self, _: &[Vec<u8>], _: bool) -> Result<Vec<u8>, Aborted> {
        Ok(b"-ERR a library cannot call commands while it is loaded\r\n".to_vec())
    }

    fn is_permitted(&mut self, _: &[Vec<u8>]) -> Option<bool> {
        Some(false)
    }
}
