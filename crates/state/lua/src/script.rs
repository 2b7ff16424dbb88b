//! Compiles scripts and caches the bytecode.

use std::sync::{Arc, LazyLock};
use std::thread;

use lru::LruCache;
use parking_lot::Mutex;
use rilua::vm::closure::{Closure, LuaClosure};
use rilua::vm::proto::Proto;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, ProtoRef, Val};

use crate::complexity::Complexity;
use crate::limits::{CACHE_BYTES_MAX, COMPILER_STACK_BYTES, SOURCE_BYTES_MAX};
use crate::{Dialect, Digest, compiler, folding, strings};

/// A compiled script. Clones share the bytecode.
#[derive(Clone, Debug)]
pub struct Script {
    digest: Digest,
    is_read_only: bool,
    pub(crate) dialect: Dialect,
    pub(crate) chunk: Chunk,
}

/// The reason that a script was not compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// The client must fix the source. The text is a whole Redis error, including its code.
    #[error("{0}")]
    Invalid(String),
    /// This process lacks a resource, so the caller may retry. Other replicas may succeed.
    #[error("{0}")]
    Resources(String),
}

struct Cache {
    scripts: LruCache<(Dialect, Digest), Script>,
    bytes: usize,
}

static CACHE: LazyLock<Mutex<Cache>> =
    LazyLock::new(|| Mutex::new(Cache { scripts: LruCache::unbounded(), bytes: 0 }));

impl Script {
    /// Compiles `source`, which may start with `#!lua flags=...`, and keeps the result in a
    /// process-wide LRU cache that is bounded in bytes.
    pub fn compile(dialect: Dialect, source: &[u8]) -> Result<Self, CompileError> {
        let invalid = |reason: String| {
            CompileError::Invalid(format!("ERR Error compiling script (new function): {reason}"))
        };
        if source.len() > SOURCE_BYTES_MAX {
            return Err(invalid(format!("the script is longer than {SOURCE_BYTES_MAX} bytes")));
        }
        let digest = Digest::of(source);
        if let Some(script) = Self::cached(dialect, digest) {
            return Ok(script);
        }
        let (is_read_only, body) = parse_shebang(source).map_err(CompileError::Invalid)?;
        let chunk = Chunk::compile(dialect, body, "@user_script").map_err(|error| match error {
            CompileError::Invalid(reason) => invalid(reason.replace(['\r', '\n'], " ")),
            CompileError::Resources(_) => error,
        })?;
        let script = Self { digest, is_read_only, dialect, chunk };
        CACHE.lock().insert(script.clone());
        Ok(script)
    }

    /// Returns the script if this process has compiled it and has not evicted it.
    pub fn cached(dialect: Dialect, digest: Digest) -> Option<Self> {
        CACHE.lock().scripts.get(&(dialect, digest)).cloned()
    }

    /// Returns the hash of the script's source.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns whether the shebang has the flag `no-writes`. The host enforces the flag.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }
}

impl Cache {
    fn insert(&mut self, script: Script) {
        self.bytes += script.chunk.bytes;
        if let Some(replaced) = self.scripts.put((script.dialect, script.digest), script) {
            self.bytes -= replaced.chunk.bytes;
        }
        while self.bytes > CACHE_BYTES_MAX
            && let Some((_, evicted)) = self.scripts.pop_lru()
        {
            self.bytes -= evicted.chunk.bytes;
        }
    }
}

/// Returns whether the script is read-only, and its body. The body keeps the shebang's line break
/// so that line numbers stay correct.
fn parse_shebang(source: &[u8]) -> Result<(bool, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((false, source));
    }
    let end = source.iter().position(|&byte| byte == b'\n').ok_or("ERR Invalid script shebang")?;
    let (line, body) = source.split_at(end);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut is_read_only = false;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                "no-writes" => is_read_only = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((is_read_only, body))
}

/// Bytecode that belongs to no interpreter, because its string constants are not interned.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    main: ProtoRef,
    /// An estimate of the size that does not depend on the platform.
    pub(crate) bytes: usize,
}

impl Chunk {
    pub(crate) fn compile(
        dialect: Dialect,
        source: &[u8],
        name: &str,
    ) -> Result<Self, CompileError> {
        let main = match dialect {
            Dialect::Legacy => compile_legacy(source, name)?,
            Dialect::Reference | Dialect::Strict => compiler::compile(source, name)?,
        };
        Ok(Self { bytes: estimate_bytes(&main), main })
    }

    /// Returns the chunk as a function of `lua`.
    pub(crate) fn load(&self, lua: &mut LuaState) -> Val {
        let closure = LuaClosure::new(intern_constants(lua, &self.main), lua.global);
        Val::Function(lua.gc.alloc_closure(Closure::Lua(closure)))
    }
}

fn compile_legacy(source: &[u8], name: &str) -> Result<ProtoRef, CompileError> {
    let compile =
        || compile_portably(source, name).map_err(|error| CompileError::Invalid(error.to_string()));
    thread::scope(|scope| {
        thread::Builder::new()
            .name("lua-compiler".into())
            .stack_size(COMPILER_STACK_BYTES)
            .spawn_scoped(scope, compile)
            .map_err(|error| {
                CompileError::Resources(format!("cannot start the Lua compiler: {error}"))
            })?
            .join()
            .unwrap_or_else(|_| Err(CompileError::Invalid("the compiler failed".into())))
    })
}

fn compile_portably(source: &[u8], name: &str) -> LuaResult<ProtoRef> {
    // The space keeps the lexer from skipping a first line that starts with `#`.
    let source = [b" ", source].concat();
    Complexity::of(&source, Dialect::Legacy).check()?;
    // Compiling the original first makes syntax errors quote the author's text.
    let main = rilua::compiler::compile(&source, name)?;
    match folding::protect_powers(&source)? {
        Some(protected) => rilua::compiler::compile(&protected, name),
        None => Ok(main),
    }
}

fn estimate_bytes(proto: &Proto) -> usize {
    let strings = proto.string_pool.iter().map(|(_, text)| text.len());
    let locals = proto.local_vars.iter().map(|local| local.name.len());
    let names = strings.chain(locals).chain(proto.upvalue_names.iter().map(String::len));
    384 + 8 * proto.code.len()
        + 16 * proto.constants.len()
        + names.map(|bytes| bytes + 48).sum::<usize>()
        + proto.protos.iter().map(|child| estimate_bytes(child)).sum::<usize>()
}

fn intern_constants(lua: &mut LuaState, proto: &Proto) -> ProtoRef {
    let mut constants = proto.constants.clone();
    for (index, text) in &proto.string_pool {
        if let Some(constant) = constants.get_mut(*index as usize) {
            *constant = Val::Str(strings::intern(lua, text));
        }
    }
    Arc::new(Proto {
        code: proto.code.clone(),
        constants,
        protos: proto.protos.iter().map(|child| intern_constants(lua, child)).collect(),
        line_info: proto.line_info.clone(),
        local_vars: proto.local_vars.clone(),
        upvalue_names: proto.upvalue_names.clone(),
        source: proto.source.clone(),
        string_pool: Vec::new(),
        ..*proto
    })
}
