//! A service with in-memory rows and its own clock, for tests.

use std::sync::Arc;
use std::time::Duration;

use breccia_service::commit::later::{LaterCall, LaterId, first};
use breccia_service::commit::{self, Commit, CommitService, Committed, Lane};
use breccia_service::{DroppedTables, Service as Applier, Services, ShardMachine};
use breccia_store::{Durability, Engine, MemoryEngine, StoreError, Transaction as Work};
use breccia_types::table::FIRST_USER_TABLE_ID;
use breccia_types::{Entry, LogIndex, ShardId, Slot, Table, TableId, Timestamp};
use tonic::Status;

use crate::Result;
use crate::called_by::CalledBy;
use crate::registry::{Method, Opened};
use crate::service::OpenService;
use crate::snapshot::Snapshot;
use crate::table::Tables;
use crate::transaction::{Transaction, Written};
use crate::view::{Failure, Scope};

const SHARD: ShardId = ShardId::new(0);
/// The initial time of the clock: January 1, 2030.
const BEGIN: Timestamp = Timestamp::from_micros(1_893_456_000_000_000);

/// A service without a cluster, for tests. Its functions run on the current thread, with their rows
/// in memory.
///
/// Writes take the same path as in a cluster: they become a commit that a replica applies.
pub struct Alone<S> {
    name: &'static str,
    open: OpenService<S>,
    engine: MemoryEngine,
    machine: ShardMachine,
    now: Timestamp,
}

impl<S: Send + Sync + 'static> Alone<S> {
    pub(crate) fn new(name: &'static str, open: OpenService<S>, tables: Tables) -> Self {
        for (id, declared) in (FIRST_USER_TABLE_ID.get()..).zip(tables.into_declared()) {
            let (name, options) = (declared.name.clone(), declared.options.lock().clone());
            declared.set(Arc::new(Table { id: TableId::new(id), name, options }));
        }
        let engine = MemoryEngine::default();
        let machine = machine_of(&engine);
        Self { name, open, engine, machine, now: BEGIN }
    }

    /// Calls a write function. The call's partition is that of the first row that it accesses.
    ///
    /// # Errors
    /// The function's own error, or the error that a cluster would report. Nothing is written.
    pub fn write<T>(
        &mut self,
        call: impl FnOnce(&S, &mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        self.now = self.now.next();
        self.run(None, |open, tx| call(&open.service, tx))?
    }

    /// Runs a call and commits its effects. The inner result is the function's own.
    fn run<T>(
        &mut self,
        was: Option<LaterId>,
        call: impl FnOnce(&OpenService<S>, &mut Transaction<'_>) -> Result<T>,
    ) -> Result<Result<T>> {
        let shard = self.engine.open_shard(SHARD).map_err(broken)?;
        let snapshot = shard.snapshot();
        let mut work = Work::new(snapshot.as_ref());
        work.begin(self.now);
        let lane = Lane::of(Slot::from_crc(0));
        let number = self.machine.commits().of(lane);
        let mut transaction = Transaction::new(work, Scope::First, DroppedTables::default());
        let reply = call(&self.open, &mut transaction);
        let Written { writes, later, failure, .. } = transaction.end();
        check(failure)?;
        let call = match reply {
            Ok(_) => commit::Call { writes, later, was, ..commit::Call::default() },
            Err(_) => commit::Call { was, ..commit::Call::default() },
        };
        if !call.is_empty() {
            self.apply(&Commit { lanes: vec![(lane, number)], calls: vec![call] })?;
        }
        Ok(reply)
    }

    fn apply(&mut self, commit: &Commit) -> Result<()> {
        let index = LogIndex::new(self.machine.applied().index.get() + 1);
        let entry = Entry { index, stamp: self.now, commands: vec![commit.command()] };
        let mut prepared = self.machine.prepare(&[entry]).map_err(broken)?;
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(SHARD, batch)], Durability::Volatile).map_err(broken)?;
        let outcome = self.machine.commit(prepared).into_iter().flatten().next();
        match outcome.and_then(std::result::Result::ok).map(Committed::decode) {
            Some(Ok(Committed::Done)) => Ok(()),
            other => Err(Status::internal(format!("the commit was not applied: {other:?}"))),
        }
    }

    /// Calls a read function. Like a reduce function, it can access all rows.
    ///
    /// # Errors
    /// The function's own error, or the error that a cluster would report.
    pub fn read<T>(&self, call: impl FnOnce(&S, &Snapshot<'_>) -> Result<T>) -> Result<T> {
        let shard = self.engine.open_shard(SHARD).map_err(broken)?;
        let snapshot = shard.snapshot();
        let view =
            Snapshot::new((snapshot.as_ref(), DroppedTables::default()), self.now, Scope::Shard);
        let reply = call(&self.open.service, &view);
        check(view.into_failure())?;
        reply
    }

    /// Advances the clock, and runs the scheduled calls that become due. Calls to other services
    /// are skipped.
    ///
    /// # Panics
    /// If a scheduled call fails.
    pub fn advance(&mut self, by: Duration) {
        let until = self.now.saturating_add(by);
        while let Some(call) = self.next_due(until) {
            let LaterCall { id, service, method, request } = call;
            self.now = self.now.next().max(id.due());
            let is_own = service == self.name;
            let made = self.run(Some(id), |open, tx| match open.method(&method) {
                Some(Method::Write { run, .. }) if is_own => {
                    CalledBy::Service.run(|| run(tx, request).map(drop))
                }
                _ => Ok(()),
            });
            let reason = made.as_ref().err().map(Status::message);
            assert!(made.is_ok(), "the scheduled call to {service}/{method} failed: {reason:?}");
        }
        self.now = self.now.max(until);
    }

    fn next_due(&self, until: Timestamp) -> Option<LaterCall> {
        let shard = self.engine.open_shard(SHARD).ok()?;
        let snapshot = shard.snapshot();
        let found = first(&Work::new(snapshot.as_ref()), LaterId::FIRST, 1).ok()?;
        found.into_iter().next().filter(|call| call.id.due() <= until)
    }

    /// The current time of the test clock, in microseconds since 1970.
    #[must_use]
    pub const fn now(&self) -> i64 {
        self.now.as_micros()
    }
}

fn machine_of(engine: &MemoryEngine) -> ShardMachine {
    let services = Services::new([Arc::new(CommitService) as Arc<dyn Applier>]);
    let machine = engine.open_shard(SHARD).and_then(|shard| ShardMachine::open(shard, services));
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
