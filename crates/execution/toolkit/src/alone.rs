//! A service with in-memory rows and its own clock, for tests.

mod call;
mod due;
mod effects;
mod typed;

use std::sync::Arc;

use breccia_shard::commit::envelope::{Address, Target};
use breccia_shard::commit::pending::PendingCall;
use breccia_shard::commit::{self, Commit, CommitService, Committed, Lane, Operation};
use breccia_shard::{DroppedTables, Service as Applier, Services, ShardMachine, upgrade};
use breccia_store::{
    Durability, Engine, MemoryEngine, ShardBatch, StoreError, Transaction as Work,
};
use breccia_types::table::FIRST_USER_TABLE_ID;
use breccia_types::{Entry, Level, LogIndex, ShardId, Slot, Table, TableId, Timestamp};
use bytes::Bytes;
use tonic::Status;

use crate::Result;
use crate::registry::AnyService;
use crate::sends::{self, Inputs, Request, Unsendable, Unsent};
use crate::service::{OpenService, Service};
use crate::snapshot::Snapshot;
use crate::table::Tables;
use crate::transaction::{Transaction, Written};
use crate::view::{Failure, Scope};
use effects::Effects;

pub use typed::{AloneClient, AloneMocks};

const SHARD: ShardId = ShardId::new(0);
/// The initial time of the clock: January 1, 2030.
const BEGIN: Timestamp = Timestamp::from_micros(1_893_456_000_000_000);

/// A service without a cluster, for tests. Its functions run on the current thread, with their rows
/// in memory.
///
/// Writes take the same path as in a cluster: they become a commit that a replica applies. Sends,
/// timers, workflows and effects follow the same rules too, but on the test's own clock: see
/// [`Alone::advance`].
pub struct Alone<S> {
    service: Service<S>,
    open: OpenService<S>,
    engine: MemoryEngine,
    machine: ShardMachine,
    now: Timestamp,
    effects: Effects,
}

impl<S: Send + Sync + 'static> Alone<S> {
    pub(crate) fn new(service: Service<S>, open: OpenService<S>, tables: Tables) -> Self {
        for (id, declared) in (FIRST_USER_TABLE_ID.get()..).zip(tables.into_declared()) {
            let (name, options) = (declared.name.clone(), declared.options.lock().clone());
            declared.set(Arc::new(Table::new(TableId::new(id), name, options)));
        }
        let engine = MemoryEngine::default();
        let machine = machine_of(&engine);
        Self { service, open, engine, machine, now: BEGIN, effects: Effects::default() }
    }

    /// Calls a write function. The call's partition is that of the first row that it accesses, so a
    /// function that uses timers or buckets is better tested with [`Alone::call`]. Its sends stay
    /// pending until the next [`Alone::advance`] or [`Alone::call`].
    ///
    /// # Errors
    /// The function's own error, or the error that a cluster would report. Nothing is written.
    pub fn write<T>(
        &mut self,
        call: impl FnOnce(&S, &mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        self.now = self.now.next();
        let (reply, changes) =
            self.run(Scope::First, None, |open, tx| call(&open.service, tx))??;
        self.commit(changes)?;
        Ok(reply)
    }

    /// Runs a write function, and returns its response together with the changes to commit. The
    /// inner error is the function's own. `cause` is the pending call that invokes the function.
    fn run<T>(
        &self,
        scope: Scope,
        cause: Option<&PendingCall>,
        call: impl FnOnce(&OpenService<S>, &mut Transaction<'_>) -> Result<T>,
    ) -> Result<Result<(T, commit::Call)>> {
        let shard = self.engine.open_shard(SHARD).map_err(broken)?;
        let snapshot = shard.snapshot();
        let mut work = Work::new(snapshot.as_ref());
        work.begin(self.now);
        let is_routed = matches!(scope, Scope::Partition(_));
        let transaction = Transaction::new(work, scope, DroppedTables::default());
        let mut transaction = transaction.of(self.service.name(), cause, self.inputs(cause));
        let reply = call(&self.open, &mut transaction);
        let key = transaction.partition().unwrap_or_default();
        let Written { writes, mut later, unsent, failure, .. } = transaction.end();
        check(failure)?;
        let reply = match reply {
            Ok(reply) => reply,
            Err(status) => return Ok(Err(status)),
        };
        let mut operations = match self.place(&unsent, &key) {
            Ok(operations) => operations,
            Err(Unsendable::Invalid(reason)) => return Ok(Err(Status::invalid_argument(reason))),
            Err(error) => return Err(Status::internal(error)),
        };
        // A call that was not routed by its key schedules calls that are not routed either.
        for scheduled in later.extract_if(.., |_| is_routed) {
            let (service, method) = (scheduled.service.clone(), scheduled.method.clone());
            let request = Request { service, method, request: scheduled.request.clone() };
            for part in self.locate(&request)? {
                let unfit = || Status::internal("only write methods can be scheduled");
                let to = part.key().cloned().ok_or_else(unfit)?;
                let call = commit::later::LaterCall { request: part.request, ..scheduled.clone() };
                operations.push(sends::schedule(call, &key, &to));
            }
        }
        Ok(Ok((reply, commit::Call { writes, later, operations, ..commit::Call::default() })))
    }

    /// Returns the operations that store the sends and timers of a function with this key.
    fn place(&self, unsent: &Unsent, key: &[u8]) -> Result<Vec<Operation>, Unsendable> {
        unsent.place_by((self.service.name(), key), |call| self.locate(call))
    }

    /// Checks the workflows that a method has started.
    fn check_workflows(&self, method: &str, changes: &commit::Call) -> Result<()> {
        let (method, operations) = ((self.service.name(), method), &changes.operations);
        sends::check_workflows(operations, method, |name| self.find_service(name))
            .map_err(Status::internal)
    }

    fn inputs(&self, cause: Option<&PendingCall>) -> Inputs {
        let context = cause.and_then(|call| call.envelope.context.as_deref());
        Inputs::of(context, |name| self.find_service(name))
    }

    fn find_service(&self, name: &str) -> Option<&dyn AnyService> {
        let service: &dyn AnyService = &self.service;
        (name == service.name()).then_some(service)
    }

    /// Splits a call by key. The keys of another service are unknown, and its calls never run.
    fn locate(&self, call: &Request) -> Result<Vec<Target>> {
        if call.service == self.service.name() {
            return sends::locate(&self.service, call);
        }
        let Request { service, method, request } = call;
        let (service, method, request) = (service.clone(), method.clone(), request.clone());
        Ok(vec![Target { service, method, request, address: Address::Key(Bytes::new()) }])
    }

    fn commit(&mut self, call: commit::Call) -> Result<()> {
        if call.is_empty() {
            return Ok(());
        }
        let lane = Lane::of(Slot::from_crc(0));
        self.apply(&Commit::new(vec![(lane, self.machine.commits().of(lane))], vec![call]))
    }

    fn apply(&mut self, commit: &Commit) -> Result<()> {
        let index = LogIndex::new(self.machine.applied().index.get() + 1);
        let entry = Entry { index, timestamp: self.now, commands: vec![commit.command()] };
        let mut prepared = self.machine.prepare(&[entry]).map_err(broken)?;
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(SHARD, batch)], Durability::Volatile).map_err(broken)?;
        let outcome = self.machine.commit(prepared).into_iter().flatten().next();
        match outcome.and_then(std::result::Result::ok).map(Committed::decode) {
            Some(Ok(Committed::Done)) => Ok(()),
            other => Err(Status::internal(format!("the commit was not applied: {other:?}"))),
        }
    }

    /// Calls a read function. Like a reduce function, it can access all rows; [`Alone::call`]
    /// restricts it to the rows of its key, as a node does.
    ///
    /// # Errors
    /// The function's own error, or the error that a cluster would report.
    pub fn read<T>(&self, call: impl FnOnce(&S, &Snapshot<'_>) -> Result<T>) -> Result<T> {
        self.view(Scope::Shard, |view| call(&self.open.service, view))
    }

    fn view<T>(&self, scope: Scope, call: impl FnOnce(&Snapshot<'_>) -> Result<T>) -> Result<T> {
        let shard = self.engine.open_shard(SHARD).map_err(broken)?;
        let snapshot = shard.snapshot();
        let view = Snapshot::new((snapshot.as_ref(), DroppedTables::default()), self.now, scope);
        let reply = call(&view);
        check(view.into_failure())?;
        reply
    }

    /// Reads the shard's own records.
    fn records<T>(&self, read: impl FnOnce(&Work<'_>) -> Result<T, StoreError>) -> Result<T> {
        let shard = self.engine.open_shard(SHARD).map_err(broken)?;
        let snapshot = shard.snapshot();
        let mut work = Work::new(snapshot.as_ref());
        work.begin(self.now);
        read(&work).map_err(broken)
    }

    /// The current time of the test clock, in microseconds since 1970.
    #[must_use]
    pub const fn now(&self) -> i64 {
        self.now.as_micros()
    }
}

fn machine_of(engine: &MemoryEngine) -> ShardMachine {
    let services = Services::new([Arc::new(CommitService) as Arc<dyn Applier>]);
    let mut batch = ShardBatch::default();
    upgrade::put_level(&mut batch, Level::KNOWN);
    let machine = engine.open_shard(SHARD).and_then(|shard| {
        engine.write(&[(SHARD, batch)], Durability::Volatile)?;
        ShardMachine::open(shard, services)
    });
    match machine {
        Ok(machine) => machine,
        Err(error) => unreachable!("cannot open an empty in-memory shard: {error}"),
    }
}

fn broken(error: StoreError) -> Status {
    Status::internal(error.to_string())
}

fn check(failure: Option<Failure>) -> Result<()> {
    match failure {
        None => Ok(()),
        Some(Failure::Store(error)) => Err(broken(error)),
        Some(Failure::Misuse(reason)) => Err(Status::internal(reason)),
        Some(Failure::Dropped(table)) => {
            Err(Status::not_found(format!("table {table} was dropped")))
        }
        Some(Failure::GivenUp) => Err(Status::cancelled("the call was abandoned")),
    }
}
