//! Queues the commands of a transaction, and executes them.

use std::collections::HashSet;
use std::io;

use breccia_types::redis::Database;
use breccia_types::strings::StringWrite;
use breccia_types::{RequestError, Right, Slot};
use bytes::Bytes;

use super::Pipeline;
use super::in_shard::Ran;
use crate::arguments::{Arguments, Words};
use crate::batch::{ListBuilder, Mode};
use crate::command::{Command, WriteReply};
use crate::connection::ConnectionCommand;
use crate::connection::transaction::{Queued, Transaction, TransactionCommand};
use crate::encoder::{Encoder, Protocol};
use crate::front::socket::Socket;
use crate::messages::MessageCommand;
use crate::reply::{self, Reply};
use crate::server::ServerCommand;
use crate::table::Spec;
use crate::tables::TableCommand;
use crate::tracking::TrackingCommand;
use crate::{ReplyError, slots};

const OK: &[u8] = b"+OK\r\n";

impl Pipeline {
    /// Queues a command of an open transaction, or rejects it and the transaction. Returns `false`
    /// if the command must be executed at once.
    pub(super) async fn queue(
        &mut self,
        spec: &Result<&'static Spec, ReplyError>,
        arguments: Arguments<'_>,
    ) -> bool {
        let queued = match spec {
            Ok(Spec {
                name: "exec" | "discard" | "multi" | "watch" | "quit" | "reset", ..
            }) => return false,
            Ok(spec) => self.admit(spec, arguments).await,
            Err(error) if arguments.is(0, "EXEC") => {
                self.end_transaction();
                let reason = error.to_string();
                let reason = reason.strip_prefix("ERR ").unwrap_or(&reason);
                let text = format!("EXECABORT Transaction discarded because of: {reason}");
                self.reply(Err(ReplyError::Message(text)));
                return true;
            }
            Err(error) => Err(error.clone()),
        };
        self.transaction.is_aborted |= queued.is_err();
        self.reply(queued.map(|()| b"+QUEUED\r\n".as_slice()));
        true
    }

    /// Checks a command, and adds it to the transaction.
    async fn admit(
        &mut self,
        spec: &'static Spec,
        arguments: Arguments<'_>,
    ) -> Result<(), ReplyError> {
        let is_spread = self.database == Database::SPREAD;
        let parsed = spec.parse(arguments, self.database, self.front.node.clock());
        if let Ok(Command::Tables(TableCommand::Call(call))) = &parsed
            && let Some(script) = self.current_script_for(call).await
        {
            let (spec, words) = script?.with_source()?;
            return self.enqueue(spec, words.arguments(), true).await;
        }
        if let Ok(Command::Messages(MessageCommand::Publish { channel, .. })) = &parsed {
            self.check_publishing(channel)?;
        }
        let is_in_shard = match parsed {
            Ok(Command::FlushAll) => None,
            Ok(Command::Write(StringWrite::Flush, _)) if is_spread => None,
            Ok(Command::InShard) if is_spread && spec.name.starts_with("script|") => None,
            Ok(
                Command::Tables(_)
                | Command::Messages(
                    MessageCommand::Subscribe(..)
                    | MessageCommand::Unsubscribe(..)
                    | MessageCommand::Monitor,
                )
                | Command::Connection(
                    ConnectionCommand::Select(_)
                    | ConnectionCommand::Reply(_)
                    | ConnectionCommand::Hello { .. }
                    | ConnectionCommand::Auth(_)
                    // These would run after the reads that they concern.
                    | ConnectionCommand::Tracking(TrackingCommand::On(_) | TrackingCommand::Caching(_)),
                ),
            ) => None,
            Ok(Command::Keyspace(_)) => Some(!is_spread),
            Ok(Command::Server(command)) => Some(command == ServerCommand::Time),
            Ok(Command::Connection(_) | Command::Messages(_) | Command::Transaction(_)) => {
                Some(false)
            }
            // An error in the arguments is reported by EXEC, among the replies.
            Ok(_) | Err(_) => Some(true),
        };
        let is_in_shard =
            is_in_shard.ok_or(ReplyError::Text("ERR Command not allowed inside a transaction"))?;
        self.enqueue(spec, arguments, is_in_shard).await
    }

    async fn enqueue(
        &mut self,
        spec: &'static Spec,
        arguments: Arguments<'_>,
        is_in_shard: bool,
    ) -> Result<(), ReplyError> {
        if is_in_shard {
            self.check_keys(spec, arguments)?;
        }
        self.reserve(arguments).await?;
        let words = Words::new(&arguments.from(0).collect::<Vec<_>>());
        self.transaction.queue.get_or_insert_default().push(Queued { spec, words, is_in_shard });
        Ok(())
    }

    async fn reserve(&mut self, arguments: Arguments<'_>) -> Result<(), ReplyError> {
        let bytes = self.transaction.grow(arguments)?;
        let reserved = self.transaction_memory.resize(bytes).await;
        reserved.map_err(|error| ReplyError::Message(format!("BUSY {error}")))
    }

    /// Forgets the queued commands and the watched keys, and returns them.
    pub(super) fn end_transaction(&mut self) -> Transaction {
        self.transaction_memory.set(0);
        std::mem::take(&mut self.transaction)
    }

    /// Executes MULTI, EXEC, DISCARD, WATCH or UNWATCH.
    pub(super) async fn control_transaction(
        &mut self,
        command: TransactionCommand,
        arguments: Arguments<'_>,
        socket: &mut Socket,
    ) -> io::Result<()> {
        let rejected = |text| Err(ReplyError::Text(text));
        let result = match (command, self.transaction.is_open()) {
            (TransactionCommand::Begin, true) => rejected("ERR MULTI calls can not be nested"),
            (TransactionCommand::Execute, false) => rejected("ERR EXEC without MULTI"),
            (TransactionCommand::Discard, false) => rejected("ERR DISCARD without MULTI"),
            (TransactionCommand::Watch, true) => rejected("ERR WATCH inside MULTI is not allowed"),
            (TransactionCommand::Watch, false) => self.watch(arguments).await,
            (TransactionCommand::Begin, false) => {
                self.transaction.queue = Some(Vec::new());
                Ok(())
            }
            (TransactionCommand::Discard | TransactionCommand::Unwatch, _) => {
                self.end_transaction();
                Ok(())
            }
            (TransactionCommand::Execute, true) => {
                let transaction = self.end_transaction();
                match self.check_transaction(&transaction).await {
                    Ok(Some(slot)) => {
                        return self.execute_transaction(transaction, slot, socket).await;
                    }
                    Ok(None) => {
                        let mut conflict = Encoder::default();
                        conflict.protocol = self.replies.protocol();
                        conflict.null_array();
                        self.reply(Ok(conflict.bytes()));
                        return Ok(());
                    }
                    Err(error) => Err(error),
                }
            }
        };
        self.reply(result.map(|()| OK));
        Ok(())
    }

    /// Marks the rows of keys, and then reads their digests. A key that is already watched keeps
    /// its first mark and digest too, so the transaction fails if it has changed since then.
    async fn watch(&mut self, arguments: Arguments<'_>) -> Result<(), ReplyError> {
        let mut seen = HashSet::new();
        let keys: Vec<_> = arguments.from(1).filter(|key| seen.insert(*key)).collect();
        for key in &keys {
            self.front.databases().check_key(Right::Read, self.database, Some(key))?;
        }
        let slot =
            self.database.slot().map_or_else(|| slots::shared(keys.iter()), |it| Ok(Some(it)))?;
        let place = (self.database, slot.unwrap_or_default());
        self.reserve(arguments).await?;
        self.settle().await;
        let mut list = ListBuilder::new(Mode::Internal, Protocol::Resp2, &[], 0);
        for command in [b"marks".as_slice(), b"digests"] {
            list.push([&[command], keys.as_slice()].concat().into_iter(), false);
        }
        let mut replies = self.read_from_leader(list.finish(place.0, place.1)).await?.reply;
        let (marks, digests) = (take_array(&mut replies)?, take_array(&mut replies)?);
        self.transaction.marks.extend(marks);
        for (key, digest) in keys.into_iter().zip(digests) {
            let digest = if let Reply::Text(digest) = digest { digest } else { Bytes::new() };
            self.transaction.guards.push((Bytes::copy_from_slice(key), digest));
        }
        if self.transaction.watched_in.last() != Some(&place) {
            self.transaction.watched_in.push(place);
        }
        Ok(())
    }

    /// Returns the slot of a transaction, or `None` if a watched key was written.
    async fn check_transaction(
        &mut self,
        transaction: &Transaction,
    ) -> Result<Option<Slot>, ReplyError> {
        let (slot, guards) = (self.slot_of(transaction)?, &transaction.guards);
        if guards.is_empty() {
            return Ok(Some(slot));
        }
        // The guards make the leader read the rows before their marks, as the marks require.
        let mut list = ListBuilder::new(Mode::Internal, Protocol::Resp2, guards, 0);
        let keys = guards.iter().map(|(key, _)| key.as_ref());
        let words: Vec<_> = [b"marks".as_slice()].into_iter().chain(keys).collect();
        list.push(words.into_iter(), false);
        self.settle().await;
        let mut reply = self.read_from_leader(list.finish(self.database, slot)).await?.reply;
        let is_unchanged =
            !reply.starts_with(b"*-1") && take_array(&mut reply)? == transaction.marks;
        Ok(is_unchanged.then_some(slot))
    }

    /// Checks the commands of a transaction again, and returns its slot.
    fn slot_of(&self, transaction: &Transaction) -> Result<Slot, ReplyError> {
        if transaction.is_aborted {
            return Err(ReplyError::TransactionAborted);
        }
        if transaction.watched_in.iter().any(|(database, _)| *database != self.database) {
            return Err(ReplyError::Text(
                "EXECABORT Transaction discarded because it watches keys of another database",
            ));
        }
        let mut slots: Vec<_> = transaction.watched_in.iter().map(|(_, slot)| *slot).collect();
        for queued in transaction.queue.iter().flatten().filter(|queued| queued.is_in_shard) {
            slots.extend(self.check_keys(queued.spec, queued.words.arguments())?);
        }
        slots.dedup();
        match slots.as_slice() {
            [] => Ok(self.database.slot().unwrap_or_default()),
            [slot] => Ok(*slot),
            _ => Err(ReplyError::CrossSlot),
        }
    }

    async fn execute_transaction(
        &mut self,
        transaction: Transaction,
        slot: Slot,
        socket: &mut Socket,
    ) -> io::Result<()> {
        let queue = transaction.queue.unwrap_or_default();
        let in_shard = || queue.iter().filter(|queued| queued.is_in_shard);
        let mut list =
            ListBuilder::new(Mode::Transaction, self.replies.protocol(), &transaction.guards, 0);
        in_shard().for_each(|it| list.push(it.words.arguments().from(0), it.spec.needs_space()));
        let list = list.finish(self.database, slot);
        let is_read = in_shard().all(|queued| queued.spec.is_read());
        let is_whole = in_shard().count() == queue.len();
        if is_whole && !is_read {
            self.writes.affect_all = true;
            self.write(StringWrite::Commands(list), WriteReply::Plain).await;
            return Ok(());
        }
        self.settle().await;
        let ran = match is_read && !transaction.guards.is_empty() {
            true => self.read_from_leader(list).await,
            false => self.run_list(list, is_read).await,
        };
        let Ran { reply: mut replies, signals } = match ran {
            Ok(ran)
                if !is_whole && ran.reply.starts_with(b"*") && !ran.reply.starts_with(b"*-") =>
            {
                ran
            }
            ran => {
                self.reply_with(ran);
                return Ok(());
            }
        };
        self.signal(&signals, Vec::new());
        reply::take_line(&mut replies);
        let mut header = Encoder::default();
        header.array(queue.len());
        self.reply(Ok(header.bytes()));
        for Queued { spec, words, is_in_shard } in &queue {
            if *is_in_shard {
                self.reply(Ok(&reply::split_first(&mut replies).unwrap_or_default()));
                continue;
            }
            match self.check_command(spec).and_then(|()| self.parse(spec, words.arguments())) {
                Ok(command) => self.execute(command, socket).await?,
                Err(error) => self.reply(Err(error)),
            }
        }
        Ok(())
    }
}

/// Removes the first of the replies of internal commands, which must be an array.
fn take_array(replies: &mut Bytes) -> Result<Vec<Reply>, ReplyError> {
    match reply::split_first(replies).and_then(|first| Reply::parse(&first)) {
        Some(Reply::Array(items)) => Ok(items),
        Some(Reply::Error(text)) => Err(ReplyError::Message(text)),
        _ => Err(RequestError::internal("unexpected reply about watched keys").into()),
    }
}
