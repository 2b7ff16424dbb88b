//! A node's cache of compiled modules.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};

use breccia_node::{ModuleStore, Node};
use breccia_types::{FunctionLimits, Level, ModuleDigest, RequestError};
use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::service::FunctionVersion;
use crate::{FunctionError, Module, Reducer};

/// The capacity of the cache. The least recently used module is evicted first.
const COMPILED_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// The modules of a node: compiled once, and found again by their digests.
pub struct Modules {
    store: OnceLock<ModuleStore>,
    compiled: Mutex<LruCache<(ModuleDigest, Level), Module>>,
    /// Idle instances of reduce functions without an argument, most recently used first. They keep
    /// no state between calls, so any caller can reuse them.
    idle: Mutex<VecDeque<(ModuleDigest, Reducer)>>,
}

impl Default for Modules {
    fn default() -> Self {
        let compiled = Mutex::new(LruCache::new(COMPILED_MAX));
        Self { store: OnceLock::new(), compiled, idle: Mutex::default() }
    }
}

/// The digest that identifies a module.
#[must_use]
pub(crate) fn digest_of(module: &[u8]) -> ModuleDigest {
    ModuleDigest::new(Sha256::digest(module).into())
}

impl Modules {
    /// Creates an empty cache. The services that a node is opened with hold the cache, so the node
    /// is supplied later, with [`Modules::attach`].
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Lets the cache load modules from this node's replica of the meta shard. Only the first call
    /// has an effect.
    pub fn attach(&self, node: &Node) {
        let _ = self.store.set(node.functions().modules());
    }

    /// Loads the module of a function's version from the meta shard. May wait for the replica to
    /// catch up, so it must not be called on a runtime thread.
    pub(crate) fn load(&self, function: &FunctionVersion) -> Result<Module, RequestError> {
        if let Some(known) = self.find((function.digest, Level::KNOWN)) {
            return Ok(known);
        }
        let opening = || RequestError::ShardUnavailable {
            shard: breccia_types::ShardId::META,
            reason: "this node is still starting; try again".to_owned(),
        };
        let store = self.store.get().ok_or_else(opening)?;
        let stored = store.read(&function.name, function.version)?;
        if digest_of(&stored) != function.digest {
            let name = format!("{}, version {}", function.name, function.version);
            return Err(RequestError::UnknownFunction { name });
        }
        self.compiled(function.digest, &stored, Level::KNOWN)
            .map_err(|error| function.failed(&error))
    }

    /// Returns the module with this digest, for shards at this feature level. Compiles the module
    /// if it is not cached, so it must not be called on a runtime thread.
    pub(crate) fn compiled(
        &self,
        digest: ModuleDigest,
        bytes: &Bytes,
        level: Level,
    ) -> Result<Module, FunctionError> {
        if let Some(known) = self.find((digest, level)) {
            return Ok(known);
        }
        // Two threads may compile the same module at once; their results are equivalent.
        let module = Module::compile_for(bytes, level)?;
        self.compiled.lock().put((digest, level), module.clone());
        Ok(module)
    }

    /// Takes an idle instance of a reduce function, if there is one.
    pub(crate) fn take_idle(
        &self,
        digest: ModuleDigest,
        limits: &FunctionLimits,
    ) -> Option<Reducer> {
        let mut idle = self.idle.lock();
        let fits = |(of, reducer): &(_, Reducer)| *of == digest && reducer.limits() == limits;
        let at = idle.iter().position(fits)?;
        idle.remove(at).map(|(_, reducer)| reducer)
    }

    /// Keeps an instance of a reduce function for reuse, unless its memory has grown large. Each
    /// instance holds memory, so at most one is kept for each core.
    pub(crate) fn keep_idle(&self, digest: ModuleDigest, reducer: Reducer) {
        if reducer.is_swollen() {
            return;
        }
        let most = std::thread::available_parallelism().map_or(1, usize::from);
        let mut idle = self.idle.lock();
        idle.push_front((digest, reducer));
        let spare = if idle.len() > most { idle.pop_back() } else { None };
        drop(idle);
        drop(spare);
    }

    fn find(&self, of: (ModuleDigest, Level)) -> Option<Module> {
        self.compiled.lock().get(&of).cloned()
    }
}
