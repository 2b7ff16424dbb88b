//! Gives transactions the node's router, tables and permissions.

use std::sync::Arc;

use breccia_types::access::Keys;
use breccia_types::lock::Lock;
use breccia_types::table::RowKind;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, Right, Table};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::check::{check, check_expiry, check_key, needs};
use crate::base::reasons::Reasons;
use crate::cluster::control::{Answer, Ask, ask};
use crate::node::Node;
use crate::rpc::{AskError, Rpc};
use crate::shared::NodeShared;
use crate::transactions::locks::{Locks, Succession};
use crate::transactions::unique::Upkeep;
use crate::transactions::{
    Caller, Coordinators, Handle, Liveness, NodeCluster, Resolver, Sender, Transactions,
};

pub(crate) fn start(shared: &NodeShared, requests: &super::Handle) -> Handle {
    let transport = Arc::clone(&shared.transport);
    let ask_coordinator: Rpc<u64, bool> = Arc::new(move |to, attempt, timeout| {
        let transport = Arc::clone(&transport);
        Box::pin(async move {
            let answer = ask(transport.as_ref(), to, &Ask::Attempt { attempt }, timeout).await?;
            Ok(matches!(answer, Answer::Attempt { is_working: true }))
        })
    });
    let cluster = Arc::new(NodeCluster {
        node: shared.id,
        view: Arc::clone(&shared.view),
        shards: Arc::clone(&shared.shards),
        clock: Arc::clone(&shared.clock),
        router: requests.router.clone(),
        liveness: Liveness::new(shared.id, ask_coordinator),
        started: Instant::now(),
        unsettled: Mutex::default(),
    });
    let resolver = Resolver::new(Arc::clone(&cluster));
    shared.tasks.spawn("transaction-resolver", resolver.clone().run(shared.tasks.stop.clone()));
    shared.tasks.spawn("unique-upkeep", Upkeep::new(&cluster).run(shared.tasks.stop.clone()));
    let locks = Arc::new(start_locks(shared, &cluster));
    shared.tasks.spawn("lock-upkeep", Arc::clone(&locks).run(shared.tasks.stop.clone()));
    let coordinators = Coordinators::new(
        Arc::clone(&locks),
        Arc::clone(&shared.activity),
        shared.request_memory.clone(),
        shared.tasks.stop.clone(),
    );
    Handle { cluster, coordinators, resolver, locks }
}

fn start_locks(shared: &NodeShared, cluster: &Arc<NodeCluster>) -> Locks {
    let transport = Arc::clone(&shared.transport);
    let list: Rpc<(), Vec<Lock>> = Arc::new(move |to, (), timeout| {
        let transport = Arc::clone(&transport);
        Box::pin(async move {
            match ask(transport.as_ref(), to, &Ask::Locks, timeout).await? {
                Answer::Connections { locks, .. } => Ok(locks),
                _ => Err(AskError::unexpected()),
            }
        })
    });
    let transport = Arc::clone(&shared.transport);
    let bequeath: Rpc<Succession, ()> = Arc::new(move |to, succession, timeout| {
        let transport = Arc::clone(&transport);
        Box::pin(async move {
            ask(transport.as_ref(), to, &Ask::InheritLocks { succession }, timeout).await.map(drop)
        })
    });
    Locks::new(Arc::clone(cluster), list, bequeath)
}

impl Node {
    /// Returns the interface for transactions, which can span tables and shards.
    #[must_use]
    pub fn transactions(&self) -> Transactions<'_> {
        Transactions {
            caller: self,
            handle: &self.inner.transactions,
            sender: Sender::Patient,
            spilled: None,
            trusted: &[],
            verdict: None,
        }
    }
}

impl Caller for Node {
    fn table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Self::table(self, name)
    }

    fn user(&self) -> Option<&str> {
        self.identity().user()
    }

    fn reasons(&self) -> Reasons {
        self.access().reasons()
    }

    fn refresh(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(Self::refresh(self))
    }

    fn check_permission(&self, table: &Table, step: &Step) -> Result<(), RequestError> {
        match step {
            Step::Check { key, .. } => self.access().check_keys(Right::Read, table, Keys::One(key)),
            Step::Write(write) => self.access().check_write(table, write),
            Step::Edit(edit) => {
                self.access().check_keys(Right::Write, table, Keys::One(&edit.key))?;
                if edit.reads() {
                    self.access().check_keys(Right::Read, table, Keys::One(&edit.key))?;
                }
                Ok(())
            }
            _ => Err(unknown_step()),
        }
    }

    fn check_writer(&self, name: &str) -> Result<(), RequestError> {
        let is_writer =
            self.access().signed_in().is_some_and(|it| !it.prefixes(Right::Write, name).is_empty());
        if is_writer {
            self.access().check_right(Right::Write)
        } else {
            self.access().check_right_on(Right::Write, name)
        }
    }

    fn check_row(&self, table: &Table, step: &Step) -> Result<(), RequestError> {
        match step {
            Step::Check { .. } if table.options.kind.row_kind() == RowKind::Monoid => {
                Err(RequestError::WrongKind {
                    table: table.name.clone(),
                    kind: table.options.kind.name(),
                    operation: "check",
                    needed: "plain or versioned",
                })
            }
            Step::Check { key, .. } => check_key(key),
            Step::Write(write) => check(table, write, self.clock()),
            Step::Edit(edit) if !edit.action.stores() => check_key(&edit.key),
            Step::Edit(_) if table.options.kind.row_kind() == RowKind::Monoid => {
                needs(table, RowKind::Plain, "an insert or update")
            }
            Step::Edit(edit) => check_key(&edit.key).and(check_expiry(table, edit.action.expiry)),
            _ => Err(unknown_step()),
        }
    }
}

fn unknown_step() -> RequestError {
    RequestError::internal("a transaction has a kind of step that the node cannot check")
}
