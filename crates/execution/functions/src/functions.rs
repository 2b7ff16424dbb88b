//! Deploys and calls the functions of a cluster, on behalf of a node's front ends.

use std::sync::Arc;

use breccia_node::{NewFunction, Node, Reduction};
use breccia_shard::typed::Spelling;
use breccia_shard::typed::accepted;
use breccia_types::limits::{FUNCTION_FUEL_DEFAULT, FUNCTION_INPUT_BYTES_MAX, KEY_BYTES_MAX};
use breccia_types::reduce::{Meter, Scope};
use breccia_types::{
    Command, Function, FunctionKind, FunctionLimits, Level, ModuleDigest, Rejected, RequestError,
    RequestId, Right, Slot, Table, Timestamp,
};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::FunctionError;
use crate::modules::{Modules, digest_of};
use crate::reduction::{REDUCTION_ID, Request};
use crate::service::{Call, FunctionVersion, Reply, SERVICE_ID, Trial, Write};

/// A node's handle for deploying and calling functions. Cheap to clone.
#[derive(Clone)]
pub struct Functions {
    node: Node,
    modules: Arc<Modules>,
}

/// A call of a read or write function.
#[derive(Debug, Clone)]
pub struct Asked {
    /// The function's name.
    pub function: String,
    /// The kind that the function must have. `None` accepts a read or write function.
    pub kind: Option<FunctionKind>,
    /// The keys of the call. There must be at least one, and all must be in the same slot.
    pub keys: Vec<Bytes>,
    /// The other arguments.
    pub args: Vec<Bytes>,
    /// Identifies the call, so that a retry is applied only once. Ignored for read functions.
    pub request_id: Option<RequestId>,
}

impl Functions {
    /// Creates the handle for a node. `modules` must be the ones that the node was opened with,
    /// through [`FunctionService`](crate::FunctionService) and
    /// [`with_functions`](crate::with_functions).
    #[must_use]
    pub fn new(node: Node, modules: Arc<Modules>) -> Self {
        modules.attach(&node);
        Self { node, modules }
    }

    /// Returns a copy that reads through the given handle of the node.
    #[must_use]
    pub fn at(&self, node: Node) -> Self {
        Self { node, modules: Arc::clone(&self.modules) }
    }

    /// The node.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The modules that the node keeps compiled.
    #[must_use]
    pub const fn modules(&self) -> &Arc<Modules> {
        &self.modules
    }

    /// The current versions of the reduce functions that this node knows.
    #[must_use]
    pub fn reduce_functions(&self) -> Vec<FunctionVersion> {
        let known = self.node.functions().known_functions();
        let reduce = known.iter().filter(|function| function.kind == FunctionKind::Reduce);
        reduce.map(|function| FunctionVersion::from(function.as_ref())).collect()
    }

    /// Deploys a module under a name, as a new version if the name exists. Deploying the same
    /// module with the same limits does not create a version.
    ///
    /// # Errors
    /// [`RequestError::InvalidModule`] if the module cannot run, or any error of
    /// [`FunctionsHandle::deploy_function`](breccia_node::handles::FunctionsHandle::deploy_function).
    pub fn deploy<'a>(
        &'a self,
        name: &'a str,
        limits: FunctionLimits,
        module: Bytes,
    ) -> BoxFuture<'a, Result<Arc<Function>, RequestError>> {
        Box::pin(async move {
            // Check first, because compiling occupies a core and an entry in the module cache.
            self.node.access().check_right_on(Right::Manage, name)?;
            limits.check()?;
            let (modules, bytes) = (Arc::clone(&self.modules), module.clone());
            let compiled = blocking(move || {
                let digest = digest_of(&bytes);
                modules.compiled(digest, &bytes, Level::KNOWN).map(|module| (digest, module))
            });
            let (digest, compiled) = compiled.await?.map_err(|error| invalid(&error))?;
            let (name, kind) = (name.to_owned(), compiled.kind());
            let before = self.node.functions().function(&name).await.ok();
            let new = NewFunction { name, kind, limits, digest, module };
            let deployed = self.node.functions().deploy_function(new).await?;
            if let Some(before) = before.filter(|before| before.digest != deployed.digest) {
                self.uninstall(before);
            }
            Ok(deployed)
        })
    }

    /// All functions, by name.
    ///
    /// # Errors
    /// Any error from querying the cluster.
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<Arc<Function>>, RequestError>> {
        Box::pin(async move { self.node.functions().list().await })
    }

    /// Removes a function and returns its description. Calls in progress may still complete.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`], or any error of a write.
    pub fn remove<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Function>, RequestError>> {
        Box::pin(async move {
            let removed = self.node.functions().remove_function(name).await?;
            self.uninstall(Arc::clone(&removed));
            Ok(removed)
        })
    }

    /// Calls a read or write function. The whole call uses one version of the function.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`], [`RequestError::WrongFunctionKind`],
    /// [`RequestError::CrossSlot`], [`RequestError::FunctionFailed`] with nothing written, or
    /// any error of a read or write.
    pub fn call<'a>(
        &'a self,
        table: &'a Table,
        asked: Asked,
    ) -> BoxFuture<'a, Result<Bytes, RequestError>> {
        Box::pin(async move {
            let may_write = matches!(asked.kind, None | Some(FunctionKind::Write));
            let function = match self.node.functions().function(&asked.function).await {
                // The shard may still remember the call and its reply.
                Err(RequestError::UnknownFunction { name })
                    if may_write && asked.request_id.is_some() =>
                {
                    Arc::new(forgotten(name))
                }
                found => found?,
            };
            let wanted = asked.kind.unwrap_or(match function.kind {
                FunctionKind::Reduce => FunctionKind::Read,
                kind => kind,
            });
            if function.kind != wanted {
                return Err(RequestError::WrongFunctionKind {
                    name: function.name.clone(),
                    kind: function.kind,
                    needed: wanted,
                });
            }
            let input = asked.keys.iter().chain(&asked.args).map(Bytes::len).sum::<usize>();
            if input > FUNCTION_INPUT_BYTES_MAX {
                let reason = format!(
                    "the keys and arguments total {input} bytes; at most \
                     {FUNCTION_INPUT_BYTES_MAX} are allowed"
                );
                return Err(RequestError::InvalidArgument { argument: "args", reason });
            }
            let spelling = Spelling::new(self.node.catalog().schema_of(table.id));
            let mut keys = asked.keys;
            keys.iter_mut().for_each(|key| spelling.key(key));
            if let Some(long) = keys.iter().find(|key| key.len() > KEY_BYTES_MAX) {
                return Err(RequestError::KeyTooLong { bytes: long.len() });
            }
            let call = Call::new(&function, table, keys, asked.args);
            let slot = call.slot().ok_or_else(|| RequestError::InvalidArgument {
                argument: "keys",
                reason: "a call needs at least one key, which determines the shard".to_owned(),
            })?;
            if call
                .keys
                .iter()
                .any(|key| breccia_ring::slot_of(table.options.partition, key) != slot)
            {
                return Err(RequestError::CrossSlot);
            }
            // A function can read all rows of its slot.
            self.node.access().check_right_on(Right::Read, &table.name)?;
            match wanted {
                FunctionKind::Write => {
                    self.node.access().check_right_on(Right::Write, &table.name)?;
                    self.node.services().check_owner(table)?;
                    self.write(&function, slot, call, asked.request_id).await
                }
                _ => self.node.ask(slot, SERVICE_ID, call.encode()).await,
            }
        })
    }

    /// Reduces rows of a table by a reduce function, with an argument.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`], [`RequestError::WrongFunctionKind`],
    /// [`RequestError::FunctionFailed`], or as [`Node::reduce`].
    pub async fn reduce(
        &self,
        table: &Table,
        (function, arg): (&str, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduction, RequestError> {
        let function = self.node.functions().function(function).await?;
        let request = Request::new(&function, table, arg)?.encode();
        self.node.reductions().reduce_encoded(table, (REDUCTION_ID, request), scope, meter).await
    }
}

impl Functions {
    /// Appends a call to the log of its shard, preceded by the module if the shard does not have
    /// it.
    async fn write(
        &self,
        function: &Function,
        slot: Slot,
        call: Call,
        request_id: Option<RequestId>,
    ) -> Result<Bytes, RequestError> {
        let (table, digest) = (call.table.id, function.digest);
        if function.limits.fuel > FUNCTION_FUEL_DEFAULT {
            self.try_out(function, slot, &call, request_id).await?;
        }
        let call = command(&Write::Call(Box::new(call)), request_id);
        let outcomes = self.node.command(slot, vec![call.clone()]).await?;
        let mut outcome = outcomes.into_iter().next();
        if let Some(Err(Rejected::Missing { .. })) = outcome {
            if function.version == FORGOTTEN {
                return Err(RequestError::UnknownFunction { name: function.name.clone() });
            }
            let module = self.module_of(function).await?;
            let install = command(&Write::Install { digest, module }, None);
            outcome = self.node.command(slot, vec![install, call]).await?.into_iter().nth(1);
        }
        let internal = |reason: String| RequestError::Internal { reason };
        let reply = match outcome {
            Some(Ok(reply)) => Reply::decode(accepted(reply)?).map_err(RequestError::internal)?,
            Some(Err(Rejected::TooMuch { .. } | Rejected::Missing { .. })) => {
                return Err(RequestError::Busy { shard: self.node.placement().shard_of(slot) });
            }
            Some(Err(Rejected::Locked { .. })) => {
                let shard = self.node.placement().shard_of(slot);
                return Err(RequestError::LockTimeout { shard });
            }
            Some(Err(Rejected::RequestIdReused { .. })) => {
                return Err(RequestError::RequestIdReused);
            }
            Some(Err(rejected)) => return Err(internal(rejected.to_string())),
            None => return Err(internal("a call has no reply".to_owned())),
        };
        match reply {
            Reply::Returned(bytes) => Ok(bytes),
            Reply::Failed(reason) => {
                Err(RequestError::FunctionFailed { name: function.name.clone(), reason })
            }
            Reply::TableDropped => Err(RequestError::TableDropped { id: table }),
            Reply::Done => {
                Err(internal("a call received the reply to a module installation".to_owned()))
            }
        }
    }

    /// Rejects a call that would run out of fuel, before it can block its shard for a long time.
    async fn try_out(
        &self,
        function: &Function,
        slot: Slot,
        call: &Call,
        request_id: Option<RequestId>,
    ) -> Result<(), RequestError> {
        let trial = Trial { request_id, call: call.clone() };
        match self.node.ask(slot, SERVICE_ID, trial.encode()).await {
            Err(refused @ RequestError::FunctionFailed { .. }) => {
                tracing::debug!(function = %function.name, %refused, "call failed its trial run");
                Err(refused)
            }
            // The call itself reports any other error.
            _ => Ok(()),
        }
    }

    async fn module_of(&self, function: &Function) -> Result<Bytes, RequestError> {
        let (store, name, version) =
            (self.node.functions().modules(), function.name.clone(), function.version);
        let module = blocking(move || store.read(&name, version)).await??;
        // The name may have been removed, and deployed again, starting from version 1.
        match digest_of(&module) == function.digest {
            true => Ok(module),
            false => Err(RequestError::UnknownFunction { name: function.name.clone() }),
        }
    }

    /// Removes a module from all shards that have it, in the background. Where that fails, the
    /// module is evicted once other modules need the space.
    fn uninstall(&self, function: Arc<Function>) {
        let functions = self.clone();
        tokio::spawn(async move {
            let is_used = |other: &Arc<Function>| other.digest == function.digest;
            match functions.list().await {
                Ok(others) if !others.iter().any(is_used) => {}
                _ => return,
            }
            let uninstall = command(&Write::Uninstall { digest: function.digest }, None);
            for (shard, done) in functions.node.command_everywhere(&uninstall).await {
                if let Err(error) = done {
                    tracing::warn!(
                        %shard,
                        function = %function.name,
                        %error,
                        "cannot remove an unused module from a shard"
                    );
                }
            }
        });
    }
}

/// The version number that stands for a function that is no longer deployed.
const FORGOTTEN: u64 = 0;

fn forgotten(name: String) -> Function {
    Function {
        name,
        kind: FunctionKind::Write,
        version: FORGOTTEN,
        digest: ModuleDigest::new([0; 32]),
        module_bytes: 0,
        limits: FunctionLimits::default(),
        deployed_at: Timestamp::MIN,
    }
}

fn command(write: &Write, request_id: Option<RequestId>) -> Command {
    Command { service: SERVICE_ID, request_id, payload: write.encode() }
}

fn invalid(error: &FunctionError) -> RequestError {
    RequestError::InvalidModule { reason: error.to_string() }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(RequestError::internal)
}
