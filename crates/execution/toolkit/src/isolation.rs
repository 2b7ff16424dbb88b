//! Keeps the mistakes of a service's functions away from the node and from other methods.
//!
//! User code runs only on [`threads`] that the node does not need. Each method has a
//! [`Compartment`], which bounds the threads that the method can occupy. A thread cannot be killed,
//! so deadlines are enforced by the task that waits for it, and the [`supervisor`] lowers the
//! priority of threads that spin. A thread that crashes is suspended for good ([`crash`]), and its
//! method is disabled on all nodes ([`disabled`]).

mod compartment;
mod crash;
mod disabled;
mod polling;
mod queue;
mod stack;
mod supervisor;
mod threads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breccia_node::{Node, NodeConfig, Storage};
use breccia_shard::executor::{Executor, Unfinished};
use breccia_types::{RequestError, ShardId};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::lanes::{BUILT_IN, IMPORT};
use crate::limits::{CALL_TIME_MAX, READ_TIME_MAX};
use crate::registry::{Opened, Registry};
use crate::table::{Catalog, Declared};
use crate::wire::{Answer, Call};
use compartment::Kind;
pub(crate) use compartment::{Compartment, Fault};
pub(crate) use disabled::{Enabling, is_disabled};
pub(crate) use polling::Confined;
pub use stack::StackChecked;
pub(crate) use stack::check_stack;
use threads::Threads;
pub(crate) use threads::waiting;

/// A service and one of its methods.
type Name<'n> = (&'n str, &'n str);

/// The compartments of a node's methods. Without a node, functions run on the calling thread.
#[derive(Default)]
pub(crate) struct Isolation {
    settings: OnceLock<Settings>,
    threads: OnceLock<Arc<Threads>>,
    /// By service, and by each current and former name of the method.
    compartments: OnceLock<BTreeMap<&'static str, BTreeMap<String, Arc<Compartment>>>>,
    /// Serializes the changes to which methods are disabled.
    disabling: tokio::sync::Mutex<()>,
}

/// The node's settings that concern isolation.
#[derive(Default)]
struct Settings {
    threads: usize,
    reduce_threads: usize,
    directory: Option<PathBuf>,
}

/// The reason why user code has produced no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Interrupted {
    #[error("the function exceeded its time limit")]
    TimedOut,
    #[error("too many calls are waiting for the method's threads")]
    Busy,
    #[error("{0}")]
    Failed(String),
}

impl Interrupted {
    /// The response to a call whose function had the time limit `limit`.
    pub(crate) fn into_answer(self, limit: Duration) -> Result<Answer, RequestError> {
        match self {
            Self::TimedOut => {
                Ok(Answer::Failed(format!("the function ran for more than {limit:?}")))
            }
            Self::Busy => Err(RequestError::Busy { shard: ShardId::default() }),
            Self::Failed(reason) => Ok(Answer::Failed(reason)),
        }
    }
}

impl Isolation {
    pub(crate) fn configure(&self, config: &NodeConfig) {
        self.settings.get_or_init(|| Settings {
            threads: config.threads,
            reduce_threads: config.reduce.threads.unwrap_or(config.threads),
            directory: match &config.storage {
                Storage::Disk(directory) => Some(directory.clone()),
                Storage::Memory => None,
            },
        });
    }

    /// The runtime for the tasks that `open` and other synchronous functions spawn.
    pub(crate) fn shared_runtime(&self) -> Result<Handle, RequestError> {
        Ok(self.threads()?.shared_runtime())
    }

    /// Operators can drop calls before the services are open, and that needs a thread too.
    fn threads(&self) -> Result<&Arc<Threads>, RequestError> {
        if let Some(threads) = self.threads.get() {
            return Ok(threads);
        }
        let settings = self.settings.get_or_init(Settings::default);
        let threads = Threads::new(settings.threads).map_err(RequestError::internal)?;
        Ok(self.threads.get_or_init(|| threads))
    }

    pub(crate) fn compartment(&self, (service, method): Name<'_>) -> Option<&Arc<Compartment>> {
        self.compartments.get()?.get(service)?.get(method)
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Compartment>> {
        let named = self.compartments.get().into_iter().flat_map(BTreeMap::values).flatten();
        named.filter(|(name, it)| **name == it.method).map(|(_, it)| it)
    }

    /// The methods that are stuck on this node, have crashed on it, or are disabled.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        self.all().filter_map(|compartment| compartment.fault()).collect()
    }

    /// Starts work on a thread for user code. The caller bounds the number of such threads.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>, RequestError> {
        let (reply, result) = oneshot::channel();
        let threads = self.threads()?;
        threads
            .spawn(Box::new(move || drop(reply.send(work()))))
            .map_err(RequestError::internal)?;
        Ok(result)
    }

    /// Runs a write function on the current thread, unless its method must not run.
    pub(crate) fn run_write(
        &self,
        name: Name<'_>,
        key: &[u8],
        shard: ShardId,
        function: impl FnOnce() -> Answer,
    ) -> Result<Answer, RequestError> {
        match self.compartment(name) {
            Some(it) => it.run_write(key, function).ok_or(RequestError::Busy { shard }),
            None => Ok(function()),
        }
    }

    /// Runs another function on the current thread, unless its method must not run.
    pub(crate) fn run_read(
        &self,
        call: &Call,
        key: &[u8],
        stuck_after: Duration,
        function: impl FnOnce() -> Answer,
    ) -> Answer {
        let Some(it) = self.compartment((&call.service, &call.method)) else { return function() };
        it.admit(key).map_or_else(Answer::Failed, |()| it.enter(key, stuck_after, function))
    }

    /// Runs a function that combines or converts results, on a thread of its method.
    pub(crate) async fn run_combine(
        &self,
        name: Name<'_>,
        function: impl FnOnce() -> Answer + Send + 'static,
    ) -> Result<Answer, RequestError> {
        self.run_keyless(name, function).await.or_else(|why| why.into_answer(CALL_TIME_MAX))
    }

    /// Runs work that calls the function of an index, on a thread of that index.
    pub(crate) async fn run_index<T: Send + 'static>(
        &self,
        index: &Declared,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Interrupted> {
        self.run_keyless((index.service, &index_name(index)), work).await
    }

    async fn run_keyless<T: Send + 'static>(
        &self,
        name: Name<'_>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Interrupted> {
        let Some(compartment) = self.compartment(name) else { return Ok(work()) };
        let entered = Arc::clone(compartment);
        compartment.admit(&[]).map_err(Interrupted::Failed)?;
        compartment.execute(CALL_TIME_MAX, move || entered.enter(&[], READ_TIME_MAX, work)).await
    }

    /// Polls a future on the threads of its method, for at most `limit`.
    pub(crate) async fn run_async<T: Send + 'static>(
        &self,
        name: Name<'_>,
        key: &[u8],
        limit: Duration,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Interrupted> {
        let future = Box::pin(future);
        let running = async {
            match self.compartment(name) {
                Some(compartment) => polling::drive(compartment, key, future).await,
                None => Ok(future.await),
            }
        };
        tokio::time::timeout(limit, running).await.unwrap_or(Err(Interrupted::TimedOut))
    }
}

impl Registry {
    /// Creates the compartments and starts their supervisor, unless that has been done.
    pub(crate) fn isolate(
        self: &Arc<Self>,
        node: &Node,
        opened: &BTreeMap<&'static str, Arc<dyn Opened>>,
        catalog: &Catalog,
    ) {
        let Isolation { settings, threads, compartments, .. } = &self.isolation;
        let (Some(settings), Some(threads), None) =
            (settings.get(), threads.get(), compartments.get())
        else {
            return;
        };
        let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut add = |service, method: &str, kind, former_names: Vec<&str>| {
            let new = Compartment::new((service, method), kind, settings, threads);
            let names = former_names.into_iter().chain([method]);
            all.entry(service)
                .or_default()
                .extend(names.map(|it| (it.to_owned(), Arc::clone(&new))));
        };
        add(BUILT_IN, IMPORT, Kind::Write, Vec::new());
        for index in catalog.indexes() {
            add(index.service, &index_name(index), Kind::Index, Vec::new());
        }
        for (name, service) in &self.services {
            for method in service.methods() {
                let Some(function) = opened.get(name).and_then(|it| it.method(method)) else {
                    continue;
                };
                let mut former_names = service.former_names();
                former_names.retain(|old| service.successor(old) == Some(method));
                add(name, method, Kind::of(&function), former_names);
            }
        }
        compartments.get_or_init(|| all);
        crash::install_handlers();
        let supervising = supervisor::run(Arc::clone(self), Arc::clone(threads), node.while_open());
        tokio::spawn(node.reports().task_monitor().watch("service-supervisor", supervising));
    }

    /// Returns the executor that runs a job of the node on the threads of a method.
    pub(crate) fn executor(
        self: &Arc<Self>,
        service: String,
        method: String,
        limit: Duration,
    ) -> Executor {
        let registry = Arc::clone(self);
        Executor::new(move |job| {
            Box::pin(async move {
                if !registry.opens_soon().await {
                    return Err(Unfinished::Failed(RequestError::ShuttingDown));
                }
                let Some(compartment) = registry.isolation.compartment((&service, &method)) else {
                    return Err(Unfinished::Failed(crate::reads::unknown(&service, &method)));
                };
                let result = match compartment.admit(&[]) {
                    Ok(()) => compartment.execute(limit, job).await,
                    Err(reason) => Err(Interrupted::Failed(reason)),
                };
                result.map_err(|why| match why.into_answer(limit) {
                    Ok(answer) => Unfinished::Response(answer.encode()),
                    Err(error) => Unfinished::Failed(error),
                })
            })
        })
    }
}

/// The name under which an index's function is reported, as if it were a method.
fn index_name(index: &Declared) -> String {
    format!("index:{}", index.name)
}
