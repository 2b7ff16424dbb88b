//! The commands of one connection, executed together and replied to in order.
//!
//! Writes are accumulated and passed to the node together, at the latest at the end of a batch. A
//! read runs immediately unless a pending write affects its key. A command that covers all keys
//! waits for every write. Commands on the same key therefore take effect in the order in which they
//! were sent, and a batch of writes waits for the log only once.

mod activity;
mod blocked;
mod functions;
mod in_shard;
mod monitor;
mod session;
mod strings;
mod subscribed;
mod tracking;
mod transaction;
mod writes;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_resources::memory::Reservation;
use breccia_types::Slot;
use breccia_types::redis::Database;
use breccia_types::strings::StringWrite;
use tokio_util::sync::DropGuard;

use self::tracking::Tracker;
use self::writes::PendingWrites;
use super::metrics::Lookups;
use super::replies::Replies;
use super::socket::Socket;
use crate::arguments::Arguments;
use crate::command::ReadMany;
use crate::connection::client::ReplyMode;
use crate::connection::clients::Client;
use crate::connection::transaction::Transaction;
use crate::connection::{ReadFrom, access};
use crate::encoder::Encoder;
use crate::front::{Backend, Endpoint, Front, emptied, read};
use crate::keys::{dump, keyspace};
use crate::limits::REPLY_BYTES_HELD_MAX;
use crate::messages::subscriptions::Subscriber;
use crate::parser::{CommandBatch, ProtocolError};
use crate::server::{self, ServerCommand};
use crate::table::Spec;
use crate::tables::{self, TableCommand};
use crate::{Command, Parsed, ReplyError, slots, table};

/// The time after which a batch of commands lets other tasks run.
const TURN_MAX: Duration = Duration::from_millis(2);
/// Replies are charged in steps of this many bytes, a power of two.
const REPLY_BYTES_STEP: usize = 8 << 10;

/// The in-flight commands of one connection.
pub(crate) struct Pipeline {
    front: Front,
    client: Arc<Client>,
    database: Database,
    /// Whether the table of the database is known to exist, and the client may use it.
    is_database_open: bool,
    replies: Replies,
    /// Covers the replies. The node adds the rows that it reads for this connection.
    memory: Arc<Reservation>,
    writes: PendingWrites,
    calls: ConsecutiveCalls,
    /// The lookups that have not been added to the node's counters yet.
    lookups: Lookups,
    mode: ReplyMode,
    /// Whether the reply to the current command is suppressed.
    is_muted: bool,
    /// The node handle for reads, which allows stale reads after READONLY.
    reader: Arc<dyn Backend>,
    read_from: ReadFrom,
    transaction: Transaction,
    /// Covers the commands and the watched keys of the transaction.
    transaction_memory: Reservation,
    /// The subscriptions, while the client has any.
    subscriber: Option<Subscriber>,
    /// After MONITOR, keeps all nodes reporting their commands.
    monitoring: Option<DropGuard>,
    /// The state of CLIENT TRACKING, while it is on.
    tracker: Option<Box<Tracker>>,
    ends: bool,
}

/// Consecutive calls to the same command, which are counted together.
struct ConsecutiveCalls {
    position: Option<usize>,
    count: u64,
    /// The start time of the first call.
    since: Instant,
}

impl Pipeline {
    pub(crate) fn new(front: Front, client: Arc<Client>, memory: Arc<Reservation>) -> Self {
        Self {
            transaction_memory: memory.account().reservation(),
            memory,
            replies: Replies::new(front.metrics().clone()),
            reader: Arc::clone(&front.node),
            read_from: ReadFrom::Leaders,
            database: front.endpoint.database_zero(),
            is_database_open: front.endpoint == Endpoint::Cluster,
            front,
            client,
            lookups: Lookups::default(),
            writes: PendingWrites::default(),
            calls: ConsecutiveCalls { position: None, count: 0, since: Instant::now() },
            mode: ReplyMode::default(),
            is_muted: false,
            transaction: Transaction::default(),
            subscriber: None,
            monitoring: None,
            tracker: None,
            ends: false,
        }
    }

    /// Whether the connection must be closed, for example because the client sent QUIT.
    pub(crate) const fn ends(&self) -> bool {
        self.ends
    }

    /// Whether [`Pipeline::free_buffers`] would free a significant amount of memory.
    pub(crate) fn has_large_buffers(&self) -> bool {
        self.replies.has_large_buffers()
    }

    /// Frees the buffers that are kept between batches.
    pub(crate) fn free_buffers(&mut self) {
        self.replies.free_buffers();
        self.writes.free_buffers();
    }

    /// Whether the client must sign in and has not done so.
    pub(crate) fn is_stranger(&self) -> bool {
        self.front.node.user().is_none() && self.front.node.check(None).is_err()
    }

    /// Executes a batch, and sends all its replies.
    ///
    /// # Errors
    /// If writing to the client fails, or a partially sent reply cannot be completed.
    pub(crate) async fn run(
        &mut self,
        batch: &CommandBatch,
        socket: &mut Socket,
    ) -> io::Result<()> {
        self.calls.since = Instant::now();
        let began = self.calls.since;
        let (mut ahead, mut turn_began) = (batch.commands(), began);
        for (at, arguments) in batch.commands().enumerate() {
            if at.is_multiple_of(read::PREFETCHED_COMMANDS) && at + 1 < batch.command_count() {
                // Reads from memory never wait, so they would not let other connections run.
                if at > 0 && turn_began.elapsed() > TURN_MAX {
                    tokio::task::yield_now().await;
                    turn_began = Instant::now();
                }
                read::prefetch(&*self.reader, &mut ahead);
            }
            self.step(arguments, socket).await?;
            if self.ends {
                break;
            }
            if self.must_send() {
                self.await_writes().await;
                self.send(socket).await?;
            }
        }
        self.await_writes().await;
        if self.tracker.is_some() {
            Box::pin(self.finish_tracked_batch()).await;
        }
        self.client.on_command(self.calls.position, self.front.node.clock().now());
        self.count_calls(None);
        breccia_activity::trace::finish(|trace| {
            self.record_activity(batch, began..self.calls.since, trace)
        });
        self.send(socket).await
    }

    /// Whether the replies so far must be sent before more are produced. Between two commands only
    /// replies are held, so the memory of the rows that were read is released.
    fn must_send(&self) -> bool {
        let bytes = self.replies.len();
        // Rounding leaves the reservation unchanged after most commands.
        bytes > REPLY_BYTES_HELD_MAX || !self.memory.try_resize(bytes & !(REPLY_BYTES_STEP - 1))
    }

    /// Sends the error with which the connection is closed.
    ///
    /// # Errors
    /// If writing to the client fails.
    pub(crate) async fn refuse(
        &mut self,
        error: ProtocolError,
        socket: &mut Socket,
    ) -> io::Result<()> {
        tracing::debug!(client = self.client.id, %error, "closing a connection with an error");
        self.replies.error(&error);
        self.send(socket).await
    }

    async fn step(&mut self, arguments: Arguments<'_>, socket: &mut Socket) -> io::Result<()> {
        let found = table::find(arguments.get(0));
        let position = found.map(|(position, _)| position);
        if self.calls.position != position {
            self.count_calls(position);
        }
        self.calls.count += 1;
        if found.is_none() && is_http(arguments) {
            self.ends = true;
            return Ok(());
        }
        self.is_muted = self.take_muted();
        self.await_served().await;
        let spec = found.ok_or_else(|| ReplyError::unknown_command(arguments));
        let spec = spec.and_then(|(_, spec)| spec.called(arguments));
        let mut spec = spec.and_then(|spec| self.check_command(spec).map(|()| spec));
        // The futures of rare commands are boxed, so that every other command need not move them.
        if let Ok(called) = spec {
            self.report_to_monitors(called, arguments);
            if !self.is_database_open && session::uses_database(called) {
                spec = Box::pin(self.select(self.database)).await.map(|()| called);
            }
            if self.tracker.is_some() {
                Box::pin(self.track(called, arguments)).await;
            }
        }
        if self.transaction.is_open() && Box::pin(self.queue(&spec, arguments)).await {
            return Ok(());
        }
        let parsed = match spec {
            Ok(spec) if self.subscriber.is_some() && self.intercept(spec, arguments) => {
                return Ok(());
            }
            Ok(spec) => match self.parse(spec, arguments) {
                Ok(command) => self.redirect(command).await.map(|command| (spec, command)),
                Err(error) => Err(error),
            },
            Err(error) => Err(error),
        };
        match parsed {
            Ok((spec, Command::InShard)) => self.in_shard(spec, arguments, socket).await,
            Ok((_, Command::Transaction(command))) => {
                Box::pin(self.control_transaction(command, arguments, socket)).await
            }
            Ok((_, command)) => self.execute(command, socket).await,
            Err(error) => {
                self.reply(Err(error));
                Ok(())
            }
        }
    }

    /// Rejects a command that the client may not call, or that its endpoint does not have.
    fn check_command(&self, spec: &Spec) -> Result<(), ReplyError> {
        access::check(&*self.front.node, spec)?;
        match self.front.endpoint {
            // Libraries recognize a single server by this error.
            Endpoint::Standalone if spec.name.starts_with("cluster|") => {
                Err(ReplyError::Text("ERR This instance has cluster support disabled"))
            }
            _ => Ok(()),
        }
    }

    /// Parses a command. A command on strings that its own encoding cannot express, because of its
    /// database or its notifications, is left to be parsed again in its shard.
    fn parse(&self, spec: &Spec, arguments: Arguments<'_>) -> Parsed {
        let clock = self.front.node.clock();
        let command = match spec.parse(arguments, self.database, clock)? {
            Command::InShard if spec.name == "restore" && dump::restores_string(arguments) => {
                dump::restore_string(arguments, clock)?
            }
            // Only a command list can access the pages of a long string.
            Command::ReadPart(..)
            | Command::Write(StringWrite::SetBit { .. } | StringWrite::BitFields { .. }, _) => {
                Command::InShard
            }
            command => command,
        };
        if self.database != Database::SPREAD {
            return Ok(match command {
                Command::ReadMany(ReadMany::CommonSubsequence { .. }) => command,
                Command::Write(..) | Command::WriteScattered(_) | Command::ReadMany(_) => {
                    Command::InShard
                }
                _ => command,
            });
        }
        slots::check(&command)?;
        access::check_all(&*self.front.node, &command)?;
        Ok(match command {
            Command::Write(StringWrite::Flush, _) => command,
            Command::Write(..) if self.front.keyspace_events().are_enabled() => Command::InShard,
            _ => command,
        })
    }

    /// Executes a command that was parsed on this node.
    async fn execute(&mut self, command: Command, socket: &mut Socket) -> io::Result<()> {
        match command {
            Command::Write(write, shown) => self.write(write, shown).await,
            Command::WriteScattered(writes) => self.write_scattered(writes).await,
            Command::FlushAll => Box::pin(self.flush_all()).await,
            Command::Connection(command) => Box::pin(self.connection(&command, socket)).await,
            Command::Messages(command) => return Box::pin(self.messages(command, socket)).await,
            Command::Tables(TableCommand::Call(call)) => Box::pin(self.call_function(call)).await,
            Command::Tables(command) => Box::pin(self.tables(command)).await,
            Command::Server(command) => Box::pin(self.server(&command)).await,
            _ if self.is_muted => {}
            Command::Read(key, show) => {
                self.before_read([key.as_ref()].into_iter()).await;
                let result = match emptied::get(&*self.reader, self.database, &key).await {
                    Ok(row) => {
                        self.lookups = self.lookups + Lookups::one(row.is_some());
                        show(row.as_ref(), self.front.node.clock(), self.replies.place())
                    }
                    Err(error) => Err(error.into()),
                };
                self.placed(result);
            }
            Command::ReadMany(read) => return self.read_many(&read, socket).await,
            Command::Keyspace(query) => {
                self.settle().await;
                let result = keyspace::execute(
                    &self.front,
                    &self.client,
                    self.database,
                    &query,
                    self.replies.place(),
                )
                .await;
                self.placed(result);
            }
            Command::Answer(answer) => self.replies.encode(answer),
            // Within a transaction, UNWATCH has nothing left to do.
            Command::InShard | Command::ReadPart(..) | Command::Transaction(_) => {
                self.replies.encode(Encoder::ok)
            }
        }
        Ok(())
    }

    /// Redirects a cluster-aware client with MOVED if another node leads the command's slot.
    async fn redirect(&mut self, command: Command) -> Parsed {
        if !self.client.follows_slots() {
            return Ok(command);
        }
        let key = match &command {
            Command::Write(write, _) => write.first_key(),
            Command::Read(key, _) => Some(key),
            Command::ReadMany(read) => read.keys().next(),
            Command::Tables(TableCommand::Call(call)) => call.keys.first(),
            _ => None,
        };
        let Some(key) = key else { return Ok(command) };
        let is_read = matches!(command, Command::Read(..) | Command::ReadMany(_));
        self.redirect_slot(slots::of(key), is_read).await.map(|()| command)
    }

    /// Returns MOVED if another node leads a slot of database 0.
    async fn redirect_slot(&mut self, slot: Slot, is_read: bool) -> Result<(), ReplyError> {
        let or_replica = is_read && self.read_from == ReadFrom::Replicas;
        if self.database != Database::SPREAD || self.front.node.serves(slot, or_replica) {
            return Ok(());
        }
        // Clients split the address at the last colon, and do not accept brackets around an IPv6
        // address.
        let moved = |at: String| ReplyError::Moved {
            slot: slot.get(),
            address: at.replace(['[', ']'], ""),
        };
        self.front.node.other_leader(slot).await.map(moved).map_or(Ok(()), Err)
    }

    /// Whether the reply to the current command is suppressed.
    fn take_muted(&mut self) -> bool {
        match self.mode {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                self.mode = ReplyMode::On;
                true
            }
        }
    }

    fn placed(&mut self, result: Result<(), ReplyError>) {
        match result {
            Ok(()) => self.replies.placed(),
            Err(error) => self.replies.error(&error),
        }
    }

    /// Appends an encoded reply or an error, unless the reply is suppressed.
    fn reply(&mut self, reply: Result<&[u8], ReplyError>) {
        match reply {
            _ if self.is_muted => {}
            Ok(encoded) => self.replies.encoded(encoded),
            Err(error) => self.replies.error(&error),
        }
    }

    /// Executes a server command. It runs even if its reply is suppressed, because it may change
    /// settings.
    async fn server(&mut self, command: &ServerCommand) {
        // Earlier writes are checked against the old permissions, and send the old notifications.
        if matches!(command, ServerCommand::Acl(_) | ServerCommand::ChangeSettings { .. }) {
            self.settle().await;
        }
        let mut encoder = Encoder::new(self.replies.protocol());
        let result = server::execute(&self.front, &self.client, command, &mut encoder).await;
        self.reply(result.map(|()| encoder.bytes().as_ref()));
    }

    /// Executes a command that may access any key, after all pending writes have completed.
    async fn tables(&mut self, command: TableCommand) {
        self.settle().await;
        let mut encoder = Encoder::new(self.replies.protocol());
        let result = tables::execute(&*self.reader, command, &mut encoder).await;
        self.reply(result.map(|()| encoder.bytes().as_ref()));
    }

    async fn send(&mut self, socket: &mut Socket) -> io::Result<()> {
        if !self.replies.ready().is_empty() {
            socket.write_all(self.replies.ready().bytes(), &self.memory).await?;
            self.replies.sent();
        }
        self.memory.set(0);
        Ok(())
    }

    fn count_calls(&mut self, next: Option<usize>) {
        let now = Instant::now();
        let ConsecutiveCalls { position, count, since } = self.calls;
        if count > 0 {
            self.front.metrics().on_commands(position, count, now.duration_since(since));
            self.front.metrics().on_lookups(std::mem::take(&mut self.lookups));
        }
        self.calls = ConsecutiveCalls { position: next, count: 0, since: now };
    }
}

/// Detects a browser that was tricked into posting to this port. Commands in the body of its
/// request must not be executed.
fn is_http(arguments: Arguments<'_>) -> bool {
    arguments.is(0, "POST") || arguments.is(0, "Host:")
}
