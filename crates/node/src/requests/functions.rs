//! The registry of deployed functions in the meta shard, and requests to the services that run
//! them.

use std::sync::Arc;

use breccia_meta::{MetaRefusal, MetaReply, MetaWrite, read_module};
use breccia_router::ShardRead;
use breccia_types::function::check_function_name;
use breccia_types::limits::{FUNCTION_MODULE_BYTES_MAX, FUNCTIONS_MAX};
use breccia_types::{
    Command, Function, FunctionKind, FunctionLimits, ModuleDigest, Outcome, RequestError, Right,
    ServiceId, ShardId, Slot,
};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::base::context;
use crate::base::meta::unexpected;
use crate::handles::FunctionsHandle;
use crate::node::{Node, NodeInner, WeakNode};

/// A function to deploy. The caller must have checked that the module matches the kind and the
/// digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewFunction {
    /// The function's name.
    pub name: String,
    /// The kind of function.
    pub kind: FunctionKind,
    /// The resource limits of one call.
    pub limits: FunctionLimits,
    /// The digest that identifies the module.
    pub digest: ModuleDigest,
    /// The WebAssembly module.
    pub module: Bytes,
}

impl Node {
    /// Appends service commands to the log of the slot's shard, together and in order, and returns
    /// their outcomes.
    ///
    /// # Errors
    /// Any error of writing to the shard.
    pub async fn command(
        &self,
        slot: Slot,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, RequestError> {
        let slots = vec![Some(slot); commands.len()];
        self.write_shard(self.shard_of(slot), (commands, slots)).await
    }

    /// Appends a service command to the log of every shard. Returns one result per shard.
    pub async fn command_everywhere(
        &self,
        command: &Command,
    ) -> Vec<(ShardId, Result<Vec<Outcome>, RequestError>)> {
        let writing = self.all_shards().into_iter().map(|shard| {
            let writing = self.write_shard(shard, (vec![command.clone()], vec![None]));
            async move { (shard, writing.await) }
        });
        join_all(writing).await
    }

    /// Sends a read request to a service on the slot's shard, with this handle's consistency.
    ///
    /// # Errors
    /// Any error of reading the shard.
    pub async fn ask(
        &self,
        slot: Slot,
        service: ServiceId,
        request: Bytes,
    ) -> Result<Bytes, RequestError> {
        self.ask_until(slot, service, request, context::deadline()).await
    }

    /// Like [`Node::ask`], with an explicit deadline.
    ///
    /// # Errors
    /// As [`Node::ask`].
    pub async fn ask_until(
        &self,
        slot: Slot,
        service: ServiceId,
        request: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, RequestError> {
        self.count_read(slot);
        let read = ShardRead { service, request, consistency: self.consistency };
        self.splits()
            .across_splits(|| async {
                let shard = self.shard_of(slot);
                self.check_in_service(shard)?;
                self.inner.requests.router.read(shard, read.clone(), deadline).await
            })
            .await
            .map_err(|error| self.access().reasons().of(error))
    }
}

impl FunctionsHandle {
    /// Deploys a function, as a new version if a function of this name exists. Deploying the same
    /// module with the same limits again does not create a new version.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`], [`RequestError::InvalidModule`] if the module is too
    /// large, [`RequestError::TooManyFunctions`], or any error of writing to the meta shard.
    pub fn deploy_function(
        &self,
        new: NewFunction,
    ) -> BoxFuture<'_, Result<Arc<Function>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on_code(Right::Manage, &new.name)?;
            check_function_name(&new.name)?;
            new.limits.check()?;
            if new.module.len() > FUNCTION_MODULE_BYTES_MAX {
                let reason = format!(
                    "it has {} bytes, but at most {FUNCTION_MODULE_BYTES_MAX} are allowed; strip \
                     it, or optimize it for size",
                    new.module.len()
                );
                return Err(RequestError::InvalidModule { reason });
            }
            let NewFunction { name, kind, limits, digest, module } = new;
            let write =
                MetaWrite::DeployFunction { name: name.clone(), kind, digest, limits, module };
            self.change_function(&name, &write).await
        })
    }

    /// Removes a function, and returns its description.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`], or any error of writing to the meta shard.
    pub fn remove_function<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Function>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on_code(Right::Manage, name)?;
            let write = MetaWrite::RemoveFunction { name: name.to_owned() };
            self.change_function(name, &write).await
        })
    }

    /// Returns the function with this name. A function that this node does not know may just have
    /// been deployed through another node, so the node first catches up with the meta shard in that
    /// case.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`], or any error of reading the meta shard.
    pub fn function<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Function>, RequestError>> {
        Box::pin(async move {
            if let Some(known) = self.known_function(name) {
                return Ok(known);
            }
            self.node.catalog().refresh_for_read().await?;
            let unknown = || RequestError::UnknownFunction { name: name.to_owned() };
            self.known_function(name).ok_or_else(unknown)
        })
    }

    /// Returns all functions, sorted by name.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<Arc<Function>>, RequestError>> {
        Box::pin(async move {
            self.node.catalog().refresh_for_read().await?;
            Ok(self.known_functions())
        })
    }

    /// Returns the functions that this node knows. The list may be slightly out of date.
    #[must_use]
    pub fn known_functions(&self) -> Vec<Arc<Function>> {
        let state = self.node.inner.shared.view.state();
        state.map(|state| state.functions.values().cloned().collect()).unwrap_or_default()
    }

    fn known_function(&self, name: &str) -> Option<Arc<Function>> {
        self.node.inner.shared.view.state()?.functions.get(name).cloned()
    }

    /// Returns a reader for the modules of functions. The reader does not keep the node open.
    #[must_use]
    pub fn modules(&self) -> ModuleStore {
        ModuleStore { node: WeakNode::new(&self.node.inner), runtime: Handle::current() }
    }

    async fn change_function(
        &self,
        name: &str,
        write: &MetaWrite,
    ) -> Result<Arc<Function>, RequestError> {
        if self.node.inner.shared.health.is_closing() {
            return Err(RequestError::ShuttingDown);
        }
        match self.node.access().change_audited(write).await? {
            MetaReply::Function { function } => Ok(Arc::new(function)),
            MetaReply::Refused { refusal: MetaRefusal::UnknownFunction } => {
                Err(RequestError::UnknownFunction { name: name.to_owned() })
            }
            MetaReply::Refused { refusal: MetaRefusal::TooManyFunctions } => {
                Err(RequestError::TooManyFunctions { max: FUNCTIONS_MAX })
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// Reads the modules of functions from this node's replica of the meta shard.
#[derive(Clone)]
pub struct ModuleStore {
    /// Weak, because the node's own services hold the store.
    node: WeakNode,
    runtime: Handle,
}

impl ModuleStore {
    /// Returns the module of a function version. If this node does not have the version yet, the
    /// call blocks until the node has caught up, which requires a multi-threaded runtime.
    ///
    /// # Errors
    /// [`RequestError::UnknownFunction`] if the version is no longer stored, or any error of
    /// reading the meta shard.
    pub fn read(&self, name: &str, version: u64) -> Result<Bytes, RequestError> {
        let node = self.node.upgrade().ok_or(RequestError::ShuttingDown)?;
        if let Some(module) = find(&node, name, version)? {
            return Ok(module);
        }
        tokio::task::block_in_place(|| self.runtime.block_on(node.cluster.meta.refresh()))?;
        let gone = || RequestError::UnknownFunction { name: format!("{name}, version {version}") };
        find(&node, name, version)?.ok_or_else(gone)
    }
}

fn find(node: &NodeInner, name: &str, version: u64) -> Result<Option<Bytes>, RequestError> {
    let unavailable = || RequestError::ShardUnavailable {
        shard: ShardId::META,
        reason: "this node has no replica of it".to_owned(),
    };
    let meta = node.shared.shards.load().get(&ShardId::META).cloned().ok_or_else(unavailable)?;
    let engine = meta.data.engine();
    read_module(engine.as_ref(), name, version).map_err(|error| meta.on_read_error(&error))
}
