//! The modules that a node keeps compiled.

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

/// Modules that are kept compiled. The one that was not used for longest goes first.
const COMPILED_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// The modules of a node: compiled once, and found again by their digests.
pub struct Modules {
    store: OnceLock<ModuleStore>,
    compiled: Mutex<LruCache<(ModuleDigest, Level), Module>>,
    /// Reduce functions without an argument that were at work, the last one first. They keep nothing
    /// between their calls, so whoever comes next may have them.
    idle: Mutex<VecDeque<(ModuleDigest, Reducer)>>,
}

impl Default for Modules {
    fn default() -> Self {
        let compiled = Mutex::new(LruCache::new(COMPILED_MAX));
        Self { store: OnceLock::new(), compiled, idle: Mutex::default() }
    }
}

/// Names a module.
#[must_use]
pub(crate) fn digest_of(module: &[u8]) -> ModuleDigest {
    ModuleDigest::new(Sha256::digest(module).into())
}

impl Modules {
    /// None yet. The node that runs them is opened with services that hold this, so it is
    /// told of the node later: [`Modules::attach`].
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Lets modules be found in what this node holds of the meta shard. Counts once.
    pub fn attach(&self, node: &Node) {
        let _ = self.store.set(node.modules());
    }

    /// The module of a function's version, from what the cluster has agreed on. May wait for
    /// that: not to be called on a runtime thread.
    pub(crate) fn load(&self, function: &FunctionVersion) -> Result<Module, RequestError> {
        if let Some(known) = self.find((function.digest, Level::KNOWN)) {
            return Ok(known);
        }
        let opening = || RequestError::ShardUnavailable {
            shard: breccia_types::ShardId::META,
            reason: "this node has only begun to serve; try again".to_owned(),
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

    /// The module of this digest, to run in shards of this level; compiled now if it is not kept. Takes a core for a moment
    /// then: not to be called on a runtime thread.
    pub(crate) fn compiled(
        &self,
        digest: ModuleDigest,
        bytes: &Bytes,
        level: Level,
    ) -> Result<Module, FunctionError> {
        if let Some(known) = self.find((digest, level)) {
            return Ok(known);
        }
        // Two may do so at the same time; both come to the same.
        let module = Module::compile_for(bytes, level)?;
        self.compiled.lock().put((digest, level), module.clone());
        Ok(module)
    }

    /// A reduce function that is ready to work.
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

    /// Keeps a reduce function for whoever needs it next: no more of all than there are cores,
    /// because each holds memory, and none that has taken much.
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
