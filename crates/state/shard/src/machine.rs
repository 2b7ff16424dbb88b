//! The state machine of one shard, which applies the entries of its log in order.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_schema::limits::COMMAND_COST_MAX;
use breccia_store::{
    Applied, HeldSnapshot, Reader, ShardBatch, ShardEngine, StoreError, Transaction,
};
use breccia_types::limits::{ENTRY_FUEL_MAX, ENTRY_REPLY_BYTES_MAX, ENTRY_WRITTEN_BYTES_MAX};
use breccia_types::{Command, Entry, Level, Outcome, Rejected, ShardId, TableId, Timestamp};

use bytes::Bytes;

use crate::applied;
pub use crate::applied::{read_applied, read_durable_applied};
use crate::changes::Feeds;
use crate::commit::CommitCounts;
use crate::entries::{IndexedTables, Maintainer};
use crate::loads::{self, Load, Loaded};
use crate::requests::{self, IdentifiedRequest, NewRequests};
use crate::service::{DroppedTables, ServiceContext, Services, WriteError};
use crate::transactions::{self, Applier, LockChanges, LockTable, Locks, Request, WorkingLocks};
use crate::typed::{Enforcer, Schemas};
use crate::{builds, frozen, rules, split, upgrade, watched};

/// Applies entries to one shard.
///
/// Entries are first prepared, which determines their writes and replies, and then committed once
/// the writes are stored. Preparing alone has no effect.
pub struct ShardMachine {
    shard: State,
    services: Services,
    applied: Applied,
    dropped: DroppedTables,
    feeds: Feeds,
    locks: Locks,
    indexed: IndexedTables,
    schemas: Schemas,
    commits: CommitCounts,
    level: Level,
    is_sealed: bool,
}

enum State {
    Current(Arc<dyn ShardEngine>),
    Held(ShardId, Arc<dyn HeldSnapshot>),
}

impl State {
    fn id(&self) -> ShardId {
        match self {
            Self::Current(engine) => engine.shard(),
            Self::Held(id, _) => *id,
        }
    }

    fn reader(&self) -> &dyn Reader {
        match self {
            Self::Current(engine) => engine.as_ref(),
            Self::Held(_, snapshot) => snapshot.reader(),
        }
    }
}

/// The effects of entries, decided but not yet written.
pub struct Prepared {
    /// The writes to store, including the applied position.
    pub batch: ShardBatch,
    /// The outcomes of each entry's commands, in order.
    pub outcomes: Vec<Vec<Outcome>>,
    applied: Applied,
    dropped: Option<DroppedTables>,
    feeds: Feeds,
    locks: Option<LockChanges>,
    indexed: IndexedTables,
    schemas: Schemas,
    changed: BTreeSet<TableId>,
    commits: CommitCounts,
    level: Level,
    is_sealed: bool,
    fuel_used: u64,
}

impl Prepared {
    /// The position after the entries.
    #[must_use]
    pub const fn applied(&self) -> Applied {
        self.applied
    }

    /// The fuel that functions used.
    #[must_use]
    pub const fn fuel_used(&self) -> u64 {
        self.fuel_used
    }

    /// The shard's dropped tables after this batch is written, if the batch changes them.
    #[must_use]
    pub const fn dropped(&self) -> Option<&DroppedTables> {
        self.dropped.as_ref()
    }

    /// Takes the tables whose feeds have new changes or new settings in this batch.
    pub fn take_changed(&mut self) -> BTreeSet<TableId> {
        std::mem::take(&mut self.changed)
    }
}

impl ShardMachine {
    /// Opens the state machine of a shard at the position stored in the shard.
    ///
    /// # Errors
    /// Any error from reading the shard's own records, or [`StoreError::TooOld`] if this build does
    /// not support the shard's feature level.
    pub fn open(shard: Arc<dyn ShardEngine>, services: Services) -> Result<Self, StoreError> {
        Self::over(State::Current(shard), services)
    }

    /// Opens a state machine that prepares entries as if the shard still had an earlier state.
    pub(crate) fn at(
        (id, snapshot): (ShardId, Arc<dyn HeldSnapshot>),
        services: Services,
    ) -> Result<Self, StoreError> {
        Self::over(State::Held(id, snapshot), services)
    }

    fn over(shard: State, services: Services) -> Result<Self, StoreError> {
        // Read the level first, because it gives the clearest error if a newer version wrote the
        // other records.
        let level = upgrade::level_of(shard.reader())?;
        let applied = read_applied(shard.reader())?;
        let dropped = DroppedTables::read(shard.reader())?;
        let feeds = Feeds::of(&Transaction::new(shard.reader()))?;
        let indexed = IndexedTables::of(&Transaction::new(shard.reader()))?;
        let schemas = Schemas::default().reloaded(&Transaction::new(shard.reader()))?;
        let commits = CommitCounts::read(shard.reader())?;
        let is_sealed = split::sealed_at(shard.reader())?.is_some();
        let loaded = LockTable::load(shard.reader())?;
        let locks = Locks::default();
        locks.update(|table| *table = loaded);
        Ok(Self {
            shard,
            services,
            applied,
            dropped,
            feeds,
            locks,
            indexed,
            schemas,
            commits,
            level,
            is_sealed,
        })
    }

    /// The position up to which the log has been applied.
    #[must_use]
    pub const fn applied(&self) -> Applied {
        self.applied
    }

    /// The shard's feature level.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// Whether the shard is [sealed](split), so that it rejects all commands.
    #[must_use]
    pub const fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// The dropped tables, for which this shard no longer accepts rows.
    #[must_use]
    pub const fn dropped(&self) -> &DroppedTables {
        &self.dropped
    }

    /// The number of commits in each lane.
    #[must_use]
    pub const fn commits(&self) -> &CommitCounts {
        &self.commits
    }

    /// The parts, locks and open decisions of transactions.
    #[must_use]
    pub const fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Moves the lock table into a handle that outlives this state machine. A state machine that
    /// used the handle before must not apply any more entries.
    pub fn share_locks(&mut self, shared: &Locks) {
        let own = self.locks.update(std::mem::take);
        shared.update(|table| *table = own);
        self.locks = shared.clone();
    }

    /// Determines the writes and replies of entries, in order. The effects do not depend on which
    /// entries are prepared together, so replicas may batch them differently.
    ///
    /// # Errors
    /// Any error from reading the shard, or [`StoreError::TooOld`] if this build does not support a
    /// command. The shard must then be taken out of service, because other replicas may have
    /// applied the entries.
    pub fn prepare(&self, entries: &[Entry]) -> Result<Prepared, StoreError> {
        self.prepare_up_to(entries, None)
    }

    /// Like [`ShardMachine::prepare`], and also stores the log's `position` after the entries in
    /// the same batch as their effects.
    ///
    /// # Errors
    /// See [`ShardMachine::prepare`].
    pub fn prepare_up_to(
        &self,
        entries: &[Entry],
        position: Option<&[u8]>,
    ) -> Result<Prepared, StoreError> {
        let locks = self.locks.read();
        let mut transaction = Transaction::new(self.shard.reader());
        self.feeds.capture_in(&mut transaction);
        let mut state = BatchState {
            indexes: Maintainer::start(self.indexed.clone(), self.level, &mut transaction),
            transaction,
            typed: Enforcer::new(self.schemas.clone()),
            dropped: self.dropped.clone(),
            feeds: self.feeds.clone(),
            changed: BTreeSet::new(),
            locks: WorkingLocks::new(&locks),
            commits: self.commits.clone(),
            requests: NewRequests::default(),
            level: self.level,
        };
        let mut applied = self.applied;
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut fuel_used = 0;
        let mut is_sealed = self.is_sealed;
        for entry in entries {
            if is_sealed {
                outcomes.push(entry.commands.iter().map(after_seal).collect());
                continue;
            }
            let done = self.run_entry(&mut state, entry)?;
            outcomes.push(done.outcomes);
            applied =
                Applied { index: entry.index, timestamp: applied.timestamp.max(done.timestamp) };
            fuel_used += done.fuel_used;
            is_sealed = done.is_sealed;
        }
        let locks = state.locks.into_changes(&mut state.transaction);
        let mut batch = state.transaction.into_batch();
        applied::put(&mut batch, applied, position, [self.level, state.level]);
        Ok(Prepared {
            batch,
            outcomes,
            applied,
            dropped: (state.dropped != self.dropped).then_some(state.dropped),
            feeds: state.feeds,
            locks,
            indexed: state.indexes.into_tables(),
            schemas: state.typed.into_schemas(),
            changed: state.changed,
            commits: state.commits,
            level: state.level,
            is_sealed,
            fuel_used,
        })
    }

    fn run_entry(
        &self,
        state: &mut BatchState<'_>,
        entry: &Entry,
    ) -> Result<EntryResult, StoreError> {
        let mut outcomes = Vec::with_capacity(entry.commands.len());
        let mut timestamp = entry.timestamp;
        let mut written_bytes = 0;
        let mut reply_bytes = 0;
        let mut typed_cost = 0;
        let mut fuel_used = 0;
        let mut is_sealed = false;
        for command in &entry.commands {
            if is_sealed {
                outcomes.push(after_seal(command));
                continue;
            }
            state.transaction.begin(timestamp);
            timestamp = timestamp.next();
            let is_full = written_bytes >= ENTRY_WRITTEN_BYTES_MAX
                || reply_bytes >= ENTRY_REPLY_BYTES_MAX
                || typed_cost >= COMMAND_COST_MAX
                || fuel_used >= ENTRY_FUEL_MAX;
            if is_full && !transactions::is_cleanup(command) {
                outcomes.push(Err(Rejected::TooMuch { service: command.service }));
                continue;
            }
            let written_before = state.transaction.bytes_written();
            let outcome = if command.service == transactions::SERVICE_ID {
                self.run_transaction_command(state, command)?
            } else {
                self.run_command(state, command, &mut fuel_used)?
            };
            typed_cost += state.typed.end_command();
            let BatchState { transaction, dropped, feeds, changed, locks, indexes, .. } = state;
            feeds.record(transaction, dropped, changed)?;
            // Index entries do not count, so that an index never causes a command to be rejected.
            written_bytes += match command.service {
                builds::SERVICE_ID => 0,
                loads::SERVICE_ID => command.payload.len(),
                _ => transaction.bytes_written() - written_before,
            };
            indexes.update(transaction)?;
            if command.service == rules::SERVICE_ID {
                *feeds = Feeds::of(transaction)?;
                feeds.capture_in(transaction);
                changed.extend(feeds.tables());
                locks.set_tables_with_feeds(feeds.tables().collect());
                locks.set_frozen(frozen::installed(transaction)?);
                state.typed.reload(transaction)?;
            }
            if matches!(command.service, rules::SERVICE_ID | upgrade::SERVICE_ID) {
                *indexes =
                    Maintainer::start(IndexedTables::of(transaction)?, state.level, transaction);
            }
            // The reply to a `Resolve` can differ between replicas.
            if state.level < Level::SAFE_DEFAULTS || !transactions::is_cleanup(command) {
                reply_bytes += outcome.as_ref().map_or(0, Bytes::len);
            }
            is_sealed = command.service == split::SERVICE_ID && outcome.is_ok();
            outcomes.push(outcome);
        }
        state.requests.end_entry(&mut state.transaction)?;
        Ok(EntryResult { outcomes, timestamp, fuel_used, is_sealed })
    }

    /// Runs a command, unless its request id has an outcome or its rows are locked.
    fn run_command(
        &self,
        state: &mut BatchState<'_>,
        command: &Command,
        fuel_used: &mut u64,
    ) -> Result<Outcome, StoreError> {
        let BatchState { transaction, dropped, locks, commits, requests, level, .. } = state;
        let request = command
            .request_id
            .map(|id| IdentifiedRequest::new(id, command, (*level, &self.services)));
        if let Some(request) = &request
            && let Some(outcome) = requests::recall(transaction, request)?
        {
            return Ok(outcome);
        }
        if command.service == rules::SERVICE_ID
            && let Some(table) = frozen::probed(&command.payload)
        {
            let reply = if locks.is_final(table) { Bytes::new() } else { frozen::UNSETTLED.into() };
            return Ok(Ok(reply));
        }
        if command.service == rules::SERVICE_ID
            && let Some(probe) = watched::Probe::decode(&command.payload)
        {
            return probe.reply(transaction, locks.is_final(probe.table)).map(Ok);
        }
        if command.service == upgrade::SERVICE_ID {
            return raise(transaction, level, command);
        }
        if !locks.is_empty() && locks.hold_back(&self.services.claims(command), transaction)? {
            return Ok(Err(Rejected::Locked { service: command.service }));
        }
        let mut context = ServiceContext { transaction, dropped, fuel_used };
        let CommandResult { outcome, is_done } = if command.service == loads::SERVICE_ID {
            self.load(&mut context, &mut state.typed, &mut state.indexes, command)?
        } else {
            run(&self.services, &mut context, commits, &mut state.typed, command, *level)?
        };
        // A request that had no effect may be retried with the same id.
        if let Some(request) = request.filter(|_| is_done) {
            requests.remember(transaction, &request, &outcome);
        }
        Ok(outcome)
    }

    fn load(
        &self,
        context: &mut ServiceContext<'_, '_>,
        typed: &mut Enforcer,
        indexes: &mut Maintainer,
        command: &Command,
    ) -> Result<CommandResult, StoreError> {
        let (load, rows) = Load::decode(command.payload.clone()).map_err(|_| unknown(command))?;
        let loaded = if load.shard == self.shard.id() {
            load.apply(&rows, context, typed, indexes)?
        } else {
            Loaded::Moved
        };
        // A delayed copy of the command must not succeed after its failure has been reported.
        Ok(CommandResult { outcome: Ok(loaded.encode()), is_done: true })
    }

    fn run_transaction_command(
        &self,
        state: &mut BatchState<'_>,
        command: &Command,
    ) -> Result<Outcome, StoreError> {
        let request = Request::decode(command.payload.clone()).map_err(|_| unknown(command))?;
        let BatchState { transaction, locks, dropped, feeds, changed, requests, typed, .. } = state;
        let shard = self.shard.id();
        Applier { shard, transaction, locks, dropped, feeds, changed, requests, typed }
            .apply(request, command.request_id)
    }

    /// Marks prepared entries as applied after their batch has been written, and returns their
    /// outcomes.
    pub fn commit(&mut self, prepared: Prepared) -> Vec<Vec<Outcome>> {
        debug_assert!(prepared.applied.index >= self.applied.index, "entries apply in order");
        self.applied = prepared.applied;
        self.level = prepared.level;
        self.is_sealed = prepared.is_sealed;
        self.commits = prepared.commits;
        self.feeds = prepared.feeds;
        self.indexed = prepared.indexed;
        self.schemas = prepared.schemas;
        if let Some(dropped) = prepared.dropped {
            self.dropped = dropped;
        }
        if let Some(changes) = prepared.locks {
            self.locks.update(|table| changes.apply_to(table));
        }
        prepared.outcomes
    }
}

/// The result of applying an entry.
struct EntryResult {
    outcomes: Vec<Outcome>,
    /// The timestamp that follows the last command's.
    timestamp: Timestamp,
    fuel_used: u64,
    is_sealed: bool,
}

/// The result of applying a command.
struct CommandResult {
    outcome: Outcome,
    /// Whether the command's request id is consumed.
    is_done: bool,
}

/// The pending writes of a batch, and the shard's cached records as the batch has left them.
struct BatchState<'s> {
    transaction: Transaction<'s>,
    dropped: DroppedTables,
    feeds: Feeds,
    /// The tables whose feeds have changed.
    changed: BTreeSet<TableId>,
    locks: WorkingLocks<'s>,
    indexes: Maintainer,
    typed: Enforcer,
    commits: CommitCounts,
    requests: NewRequests,
    level: Level,
}

fn run(
    services: &Services,
    context: &mut ServiceContext<'_, '_>,
    commits: &mut CommitCounts,
    typed: &mut Enforcer,
    command: &Command,
    level: Level,
) -> Result<CommandResult, StoreError> {
    let done = |outcome| Ok(CommandResult { outcome, is_done: true });
    // At the initial feature level, replicas of all versions reject unknown commands instead of
    // stopping.
    let may_reject = |outcome: Rejected| match level > Level::INITIAL && !services.know(command) {
        true => Err(unknown(command)),
        false => done(Err(outcome)),
    };
    let Some(service) = services.get(command.service) else {
        return may_reject(Rejected::UnknownService { service: command.service });
    };
    match service.write_checked(context, commits, typed, command.payload.clone()) {
        Ok(reply) => done(Ok(reply)),
        Err(WriteError::Malformed { .. }) => {
            may_reject(Rejected::Malformed { service: command.service })
        }
        Err(WriteError::Missing) => {
            let outcome = Err(Rejected::Missing { service: command.service });
            Ok(CommandResult { outcome, is_done: false })
        }
        Err(WriteError::Undone { reply }) => {
            Ok(CommandResult { outcome: Ok(reply), is_done: level == Level::INITIAL })
        }
        Err(WriteError::Store(error)) => Err(error),
    }
}

const fn after_seal(command: &Command) -> Outcome {
    Err(Rejected::Sealed { service: command.service })
}

/// Raises the shard's feature level.
fn raise(
    transaction: &mut Transaction<'_>,
    level: &mut Level,
    command: &Command,
) -> Result<Outcome, StoreError> {
    let raise = upgrade::decode(&command.payload).map_err(|_| unknown(command))?;
    if raise.level > Level::KNOWN {
        return Err(upgrade::too_new(raise.level));
    }
    let before = *level;
    let reply = raise.carry_out(transaction, level)?;
    if before < Level::SAFE_DEFAULTS && *level >= Level::SAFE_DEFAULTS {
        builds::restart_outdated(transaction)?;
    }
    Ok(Ok(reply))
}

/// The error for a command that this build cannot decode. The replica must stop, because other
/// replicas may apply the command.
fn unknown(command: &Command) -> StoreError {
    StoreError::TooOld {
        detail: format!("its log contains an unknown command for {}", command.service),
    }
}
