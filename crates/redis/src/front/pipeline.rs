//! The commands of one connection, executed together and replied to in order.
//!
//! Writes are accumulated and passed to the node together, at the latest at the end of a batch. A
//! read runs immediately unless a pending write affects its key. A command that covers all keys
//! waits for every write. Commands on the same key therefore take effect in the order in which they
//! were sent, and a batch of writes waits for the log only once.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_resources::memory::Reservation;
use breccia_types::RequestError;
use breccia_types::strings::{StringReply, StringWrite};
use bytes::Bytes;

use super::replies::Replies;
use super::socket::Socket;
use crate::arguments::Arguments;
use crate::command::ReadMany;
use crate::connection::client::ReplyMode;
use crate::connection::clients::Client;
use crate::connection::transaction::Transaction;
use crate::connection::{self, ConnectionCommand, Next, ReadFrom, access};
use crate::front::{Backend, Front, InFlight, read};
use crate::keys::keyspace;
use crate::limits::{
    REPLY_BYTES_HELD_MAX, STALENESS_MAX, VALUES_READ_TOGETHER_MAX, WRITE_BYTES_GATHERED_MAX,
};
use crate::parser::{CommandBatch, ProtocolError};
use crate::server::{self, ServerCommand};
use crate::tables::{self, TableCommand};
use crate::{Command, Parsed, ReplyError, slots, table};

/// Replies are charged in steps of this many bytes, a power of two.
const REPLY_BYTES_STEP: usize = 8 << 10;

/// The in-flight commands of one connection.
pub(crate) struct Pipeline {
    front: Front,
    client: Arc<Client>,
    replies: Replies,
    /// Covers the replies. The node adds the rows that it reads for this connection.
    memory: Arc<Reservation>,
    gathered: Vec<StringWrite>,
    gathered_bytes: usize,
    in_flight: Vec<SubmittedWrites>,
    written: WrittenKeys,
    calls: ConsecutiveCalls,
    mode: ReplyMode,
    /// The node handle for reads, which allows stale reads after READONLY.
    reader: Arc<dyn Backend>,
    read_from: ReadFrom,
    transaction: Transaction,
    ends: bool,
}

/// Writes that were handed to the node together.
enum SubmittedWrites {
    Going(Box<dyn InFlight>),
    Done(Vec<Result<StringReply, RequestError>>),
}

/// The keys that pending writes affect. They are recorded only when a read needs them.
#[derive(Default)]
struct WrittenKeys {
    keys: HashSet<Bytes>,
    /// The number of gathered writes whose keys have been recorded.
    noted: usize,
    /// Whether a pending write affects all keys.
    all: bool,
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
            memory,
            replies: Replies::new(front.metrics().clone()),
            reader: Arc::clone(&front.node),
            read_from: ReadFrom::Leaders,
            front,
            client,
            gathered: Vec::new(),
            gathered_bytes: 0,
            in_flight: Vec::new(),
            written: WrittenKeys::default(),
            calls: ConsecutiveCalls { position: None, count: 0, since: Instant::now() },
            mode: ReplyMode::default(),
            transaction: Transaction::default(),
            ends: false,
        }
    }

    /// Whether the connection must be closed, for example because the client sent QUIT.
    pub(crate) const fn ends(&self) -> bool {
        self.ends
    }

    /// The idle time after which the connection is closed, if there is a limit.
    pub(crate) fn silence_max(&self) -> Option<Duration> {
        self.transaction.silence_max()
    }

    /// Whether [`Pipeline::free_buffers`] would free a significant amount of memory.
    pub(crate) fn has_large_buffers(&self) -> bool {
        self.replies.has_large_buffers()
    }

    /// Frees the buffers that are kept between batches.
    pub(crate) fn free_buffers(&mut self) {
        self.replies.free_buffers();
        self.written = WrittenKeys::default();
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
        let mut ahead = batch.commands();
        for (at, arguments) in batch.commands().enumerate() {
            if at.is_multiple_of(read::PREFETCHED_COMMANDS) && at + 1 < batch.command_count() {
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
        self.client.on_command(self.calls.position, self.front.node.clock().now());
        self.count_calls(None);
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
        let refused = self.transaction.refuse(arguments);
        self.ends = self.transaction.is_too_long();
        let parsed = match found {
            _ if refused.is_some() => refused.map_or(Err(ReplyError::InTransaction), Err),
            Some((_, spec)) => spec.called(arguments).and_then(|spec| {
                access::check(&*self.front.node, spec)?;
                let command = spec.parse(arguments, self.front.node.clock())?;
                access::check_all(&*self.front.node, &command)?;
                Ok(command)
            }),
            None if is_http(arguments) => {
                self.ends = true;
                return Ok(());
            }
            None => Err(ReplyError::unknown_command(arguments)),
        };
        let muted = self.is_muted();
        let parsed = match parsed {
            Ok(command) => self.redirect(command).await,
            refused => refused,
        };
        match parsed {
            Ok(Command::Write(write, _)) if muted => {
                self.gather([write]).await;
                self.replies.expect_nothing(1);
            }
            Ok(Command::Write(write, shown)) => {
                self.gather([write]).await;
                self.replies.expect(shown);
            }
            Ok(Command::WriteScattered(writes)) => {
                let count = writes.len();
                self.gather(writes).await;
                match muted {
                    true => self.replies.expect_nothing(count),
                    false => self.replies.expect_sum(count),
                }
            }
            Ok(Command::Connection(command)) => self.connection(&command, muted, socket).await,
            Ok(Command::Tables(command)) => self.tables(command, muted).await,
            Ok(Command::Server(command)) => self.server(&command, muted).await,
            _ if muted => {}
            Ok(Command::Read(key, show)) => {
                self.before_read([&key].into_iter()).await;
                let result = match read::get(&*self.reader, &key).await {
                    Ok(row) => show(row.as_ref(), self.front.node.clock(), self.replies.place()),
                    Err(error) => Err(error.into()),
                };
                self.placed(result);
            }
            Ok(Command::ReadMany(read)) => return self.read_many(&read, socket).await,
            Ok(Command::Keyspace(query)) => {
                self.await_writes().await;
                let result = keyspace::execute(&self.front, &query, self.replies.place()).await;
                self.placed(result);
            }
            Ok(Command::Answer(answer)) => self.replies.encode(answer),
            Err(error) => self.replies.error(&error),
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
        let slot = slots::of(key);
        let is_read = matches!(command, Command::Read(..) | Command::ReadMany(_));
        let or_replica = is_read && self.read_from == ReadFrom::Replicas;
        if self.front.node.serves(slot, or_replica) {
            return Ok(command);
        }
        match self.front.node.other_leader(slot).await {
            // Clients split the address at the last colon, and do not accept brackets around an
            // IPv6 address.
            Some(at) => {
                Err(ReplyError::Moved { slot: slot.get(), address: at.replace(['[', ']'], "") })
            }
            None => Ok(command),
        }
    }

    /// Sets whether later reads go to leaders or may use replicas.
    fn read_from(&mut self, from: ReadFrom) {
        self.read_from = from;
        self.reader = match from {
            ReadFrom::Leaders => Arc::clone(&self.front.node),
            ReadFrom::Replicas => self.front.node.reading_stale(STALENESS_MAX),
        };
    }

    /// Whether the reply to the current command is suppressed.
    fn is_muted(&mut self) -> bool {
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

    async fn gather(&mut self, writes: impl IntoIterator<Item = StringWrite>) {
        for write in writes {
            self.written.all |= matches!(write, StringWrite::Flush);
            self.gathered_bytes += write.bytes();
            self.gathered.push(write);
        }
        if self.gathered_bytes > WRITE_BYTES_GATHERED_MAX {
            self.written.note(&self.gathered);
            self.launch().await;
        }
    }

    /// Passes the gathered writes to the node, after the earlier ones. This happens immediately if
    /// the earlier writes are already queued for this node's logs, and otherwise once they
    /// complete.
    async fn launch(&mut self) {
        if self.gathered.is_empty() {
            return;
        }
        if let Some(last) = self.in_flight.last_mut()
            && let SubmittedWrites::Going(before) = last
            && !before.let_follow()
        {
            *last = SubmittedWrites::Done(before.await);
        }
        let writes = std::mem::take(&mut self.gathered);
        self.in_flight.push(SubmittedWrites::Going(self.front.node.write(writes)));
        self.gathered_bytes = 0;
        self.written.noted = 0;
    }

    /// Waits for every write, so that all replies up to here can be sent.
    async fn await_writes(&mut self) {
        if !self.replies.is_expecting() {
            return;
        }
        self.launch().await;
        let mut outcomes = Vec::new();
        for writes in self.in_flight.drain(..) {
            let some = match writes {
                SubmittedWrites::Going(writes) => writes.await,
                SubmittedWrites::Done(outcomes) => outcomes,
            };
            if outcomes.is_empty() {
                outcomes = some;
            } else {
                outcomes.extend(some);
            }
        }
        self.replies.fill_in(outcomes);
        self.written.clear();
    }

    /// Executes a server command. It runs even if its reply is suppressed, because it may change
    /// settings.
    async fn server(&mut self, command: &ServerCommand, muted: bool) {
        // Writes that precede a change of permissions are checked against the old permissions.
        if muted || matches!(command, ServerCommand::Acl(_)) {
            self.await_writes().await;
        }
        let encoder = self.replies.place();
        let start = encoder.len();
        let result = server::execute(&self.front, &self.client, command, encoder).await;
        self.placed(result);
        if muted {
            self.replies.place().truncate(start);
        }
    }

    /// Executes a command that may access any key, after all pending writes have completed.
    async fn tables(&mut self, command: TableCommand, muted: bool) {
        self.await_writes().await;
        let encoder = self.replies.place();
        let start = encoder.len();
        let result = tables::execute(&*self.reader, command, encoder).await;
        self.placed(result);
        if muted {
            self.replies.place().truncate(start);
        }
    }

    /// Waits for the pending writes if any of them affects one of these keys.
    async fn before_read<'k>(&mut self, mut keys: impl Iterator<Item = &'k Bytes>) {
        if self.replies.is_expecting() {
            self.written.note(&self.gathered);
            if keys.any(|key| self.written.has(key)) {
                self.await_writes().await;
            }
        }
    }

    async fn read_many(&mut self, read: &ReadMany, socket: &mut Socket) -> io::Result<()> {
        if let ReadMany::Values { keys } = read {
            self.await_writes().await;
            return self.values(keys, socket).await;
        }
        self.before_read(read.keys()).await;
        let encoder = self.replies.place();
        let result = read::several(&self.front, &*self.reader, read, encoder).await;
        self.placed(result);
        Ok(())
    }

    /// Replies with many values, and sends them as they are read because together they may not fit
    /// in memory. No write may be in flight.
    async fn values(&mut self, keys: &[Bytes], socket: &mut Socket) -> io::Result<()> {
        let start = self.replies.ready().len();
        let mut sent = false;
        self.replies.encode(|encoder| encoder.array(keys.len()));
        let mut rest = keys;
        while !rest.is_empty() {
            let some = rest.get(..VALUES_READ_TOGETHER_MAX).unwrap_or(rest);
            match read::in_time(self.reader.multi_get(some)).await {
                Ok(rows) => {
                    for row in &rows {
                        self.replies.encode(|encoder| match row {
                            Some(row) => encoder.bulk(&row.value),
                            None => encoder.null(),
                        });
                    }
                    rest = rest.get(rows.len()..).unwrap_or_default();
                }
                Err(error) if sent => return Err(io::Error::other(error)),
                Err(error) => {
                    self.replies.place().truncate(start);
                    self.replies.error(&ReplyError::from(error));
                    return Ok(());
                }
            }
            if self.must_send() {
                self.send(socket).await?;
                sent = true;
            }
        }
        Ok(())
    }

    /// Executes a connection command after all earlier writes have completed. The command may
    /// change how later replies are encoded.
    async fn connection(&mut self, command: &ConnectionCommand, muted: bool, socket: &mut Socket) {
        self.await_writes().await;
        self.client.on_command(self.calls.position, self.front.node.clock().now());
        let from = self.client.address.ip().to_canonical();
        let signed_in = access::sign_in(&*self.front.node, command, from).await;
        if let Ok(Some(node)) = &signed_in {
            self.front.node = Arc::clone(node);
            self.read_from(self.read_from);
            socket.limit_queue(self.is_stranger());
            let user = node.user().map(str::to_owned);
            self.client.label(|labels| labels.user = user);
        }
        match command {
            ConnectionCommand::ReadFrom(from) => self.read_from(*from),
            ConnectionCommand::Reset => self.read_from(ReadFrom::Leaders),
            _ => {}
        }
        let encoder = self.replies.place();
        let start = encoder.len();
        // A command that turns replies back on gets a reply itself.
        let begins = match command {
            ConnectionCommand::Reply(ReplyMode::On) => true,
            ConnectionCommand::Reset => self.mode == ReplyMode::Off,
            _ => false,
        };
        let muted = muted && !begins;
        let answered = match signed_in {
            Ok(_) => connection::execute(&self.front, &self.client, command, encoder).await,
            Err(error) => Err(error),
        };
        match answered {
            Ok(Next::GoesOn) => {}
            Ok(Next::Replies(ReplyMode::SkipNext)) if self.mode == ReplyMode::Off => {}
            Ok(Next::Replies(mode)) => self.mode = mode,
            Ok(Next::Ends) => self.ends = true,
            Err(error) => self.replies.error(&error),
        }
        if muted {
            self.replies.place().truncate(start);
        }
        self.replies.align_protocols();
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
        }
        self.calls = ConsecutiveCalls { position: next, count: 0, since: now };
    }
}

impl WrittenKeys {
    fn note(&mut self, gathered: &[StringWrite]) {
        for write in gathered.iter().skip(self.noted) {
            self.keys.extend(write.keys().cloned());
        }
        self.noted = gathered.len();
    }

    fn has(&self, key: &Bytes) -> bool {
        self.all || self.keys.contains(key)
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.noted = 0;
        self.all = false;
    }
}

/// Detects a browser that was tricked into posting to this port. Commands in the body of its
/// request must not be executed.
fn is_http(arguments: Arguments<'_>) -> bool {
    arguments.is(0, "POST") || arguments.is(0, "Host:")
}
