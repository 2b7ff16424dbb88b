//! The commands that are sent to their shard as words.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use breccia_store::Reader;
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{RequestError, Right, Slot};
use bytes::Bytes;
use tokio::time::timeout;

use super::Pipeline;
use crate::arguments::Arguments;
use crate::batch::{ListBuilder, Mode};
use crate::command::{WriteReply, kind_of};
use crate::front::metrics::Lookups;
use crate::front::ranges::RangeRequest;
use crate::front::read::{self, in_time};
use crate::front::socket::Socket;
use crate::messages::signal::{self, Signal};
use crate::table::{Group, Run, Spec, flags};
use crate::{ReplyError, rdb, run, slots};

/// How long SCRIPT LOAD waits for the shards of other databases.
const OTHER_SHARDS_WITHIN: Duration = Duration::from_secs(1);

/// The reply to a command list, and its signals.
pub(super) struct Ran {
    pub(super) reply: Bytes,
    pub(super) signals: Bytes,
}

impl Ran {
    fn of(outcome: Option<Result<StringReply, RequestError>>) -> Result<Self, ReplyError> {
        match outcome.transpose()? {
            Some(StringReply::Encoded { reply, signals }) => Ok(Self { reply, signals }),
            _ => Err(RequestError::internal("unexpected reply to a command list").into()),
        }
    }
}

impl Pipeline {
    /// Executes a command in the shard of its keys.
    pub(super) async fn in_shard(
        &mut self,
        spec: &'static Spec,
        arguments: Arguments<'_>,
        socket: &mut Socket,
    ) -> io::Result<()> {
        let mut slot = self.check_keys(spec, arguments);
        if let Ok(Some(of_keys)) = slot
            && self.client.follows_slots()
        {
            slot = self.redirect_slot(of_keys, spec.is_read()).await.map(|()| Some(of_keys));
        }
        match slot.map(Option::unwrap_or_default) {
            Err(error) => self.reply(Err(error)),
            Ok(slot) if spec.flags.has(flags::BLOCKING) => {
                return Box::pin(self.block(spec, arguments, slot, socket)).await;
            }
            Ok(_) if spec.name.starts_with("script|") => {
                let reply = Box::pin(self.manage_scripts(spec, arguments)).await;
                self.reply(reply.as_deref().map_err(Clone::clone));
            }
            Ok(slot) if spec.name == "dump" => Box::pin(self.dump(spec, arguments, slot)).await,
            Ok(slot) if spec.is_read() => self.read_in_shard(spec, arguments, slot).await,
            Ok(slot) => {
                self.writes.affect_all |= !names_all_keys(spec);
                self.writes
                    .listed_keys
                    .extend(spec.key_positions(arguments).map(|at| arguments.bytes(at)));
                let list = self.list_of(Mode::Single, spec, arguments, slot);
                self.write(StringWrite::Commands(list), WriteReply::Plain).await;
            }
        }
        Ok(())
    }

    /// Checks the keys of a command and the client's permissions on them, and returns their slot.
    /// Only a command without keys in database 0 has none.
    pub(super) fn check_keys(
        &self,
        spec: &Spec,
        arguments: Arguments<'_>,
    ) -> Result<Option<Slot>, ReplyError> {
        let databases = self.front.databases();
        let rights = match spec.run {
            Run::Execute(_) => spec.key_rights(),
            _ => match spec.parse(arguments, self.database, self.front.node.clock()) {
                Ok(command) => command.key_rights(spec),
                Err(_) => &[],
            },
        };
        let keys = || spec.key_positions(arguments).map(|at| arguments.get(at));
        for key in keys() {
            if key.len() > KEY_BYTES_MAX {
                return Err(RequestError::KeyTooLong { bytes: key.len() }.into());
            }
            rights
                .iter()
                .try_for_each(|right| databases.check_key(*right, self.database, Some(key)))?;
        }
        if spec.flags.has(flags::KEYSPACE) && !spec.keys.may_have() {
            rights.iter().try_for_each(|right| databases.check_key(*right, self.database, None))?;
        }
        if spec.name == "script|flush" {
            // All databases and users of a shard share its scripts.
            databases.check_key(Right::Write, Database::SPREAD, None)?;
        }
        self.database.slot().map_or_else(|| slots::shared(keys()), |slot| Ok(Some(slot)))
    }

    /// The list for a single command.
    pub(super) fn list_of(
        &self,
        mode: Mode,
        spec: &Spec,
        arguments: Arguments<'_>,
        slot: Slot,
    ) -> CommandList {
        let bytes = arguments.size() + 3 * arguments.len();
        let mut list = ListBuilder::new(mode, self.replies.protocol(), &[], bytes);
        list.push(arguments.from(0), spec.needs_space());
        list.finish(self.database, slot)
    }

    /// Executes DUMP. A string is read as a row, because its payload may exceed the reply to a
    /// command list.
    async fn dump(&mut self, spec: &Spec, arguments: Arguments<'_>, slot: Slot) {
        if self.is_muted {
            return;
        }
        self.before_read([arguments.get(1)].into_iter()).await;
        match read::get(&*self.reader, &arguments.bytes(1)).await {
            Ok(Some(row)) if kind_of(&row).is_some() => {
                self.read_in_shard(spec, arguments, slot).await;
            }
            Ok(row) => {
                let payload = row.map(|row| rdb::dump_string(&row.value));
                self.replies.encode(|reply| reply.optional(payload.as_deref()));
            }
            Err(error) => self.reply(Err(error.into())),
        }
    }

    async fn read_in_shard(&mut self, spec: &Spec, arguments: Arguments<'_>, slot: Slot) {
        if names_all_keys(spec) {
            self.before_read(spec.key_positions(arguments).map(|at| arguments.get(at))).await;
            if self.is_muted || self.read_at_once(spec, arguments, slot) {
                return;
            }
        } else {
            self.settle().await;
        }
        let list = self.list_of(Mode::Single, spec, arguments, slot);
        let ran = Box::pin(self.run_list(list, true)).await;
        self.reply_with(ran);
    }

    /// Replies to a read from memory, if that is possible without waiting.
    fn read_at_once(&mut self, spec: &Spec, arguments: Arguments<'_>, slot: Slot) -> bool {
        let (database, encoder) = (self.database, self.replies.place());
        let start = encoder.len();
        let ranges = &self.front.shared.ranges;
        let range = RangeRequest::of((database, encoder.protocol), spec, arguments);
        // The head from which the reply to `range` is computed, if that reply is not cached.
        let mut head = None;
        let mut lookups = Some(Lookups::one(true));
        let mut read = |shard: &dyn Reader, now| {
            if let Some(range) = &range
                && let Some(found) = run::stored_at_once((shard, now), database, arguments.get(1))
            {
                if let Some(cached) = ranges.get(range, &found) {
                    encoder.raw(&cached.reply);
                    return true;
                }
                head = Some(found);
            }
            lookups = run::read_at_once((shard, now), database, spec, arguments, encoder);
            lookups.is_some()
        };
        if !self.reader.databases().read_at_once(slot, &mut read) {
            encoder.truncate(start);
            return false;
        }
        if let Some((range, head)) = range.zip(head) {
            ranges.insert(range, head, encoder.bytes().get(start..).unwrap_or_default());
        }
        self.lookups = self.lookups + lookups.unwrap_or_default();
        self.replies.placed();
        true
    }

    /// Runs a command list as a read or as a write, and waits for its reply. Pending writes that
    /// may affect it must have completed.
    pub(super) async fn run_list(
        &mut self,
        list: CommandList,
        is_read: bool,
    ) -> Result<Ran, ReplyError> {
        if is_read {
            return Ran::of(Some(in_time(self.reader.databases().read(list)).await));
        }
        let mut ran =
            Ran::of(self.front.node.write(vec![StringWrite::Commands(list)]).await.pop())?;
        self.count_receivers(&mut ran.reply, &mut ran.signals).await;
        Ok(ran)
    }

    /// Like [`Pipeline::run_list`] for a read, which is never stale.
    pub(super) async fn read_from_leader(&mut self, list: CommandList) -> Result<Ran, ReplyError> {
        Ran::of(Some(in_time(self.front.databases().read(list)).await))
    }

    /// Handles the signals of a command list, and appends its reply.
    pub(super) fn reply_with(&mut self, ran: Result<Ran, ReplyError>) {
        match ran {
            Ok(Ran { reply, signals }) => {
                if let Some(Signal::Lookups(lookups)) = signal::decode(signals.clone()).last() {
                    self.lookups = self.lookups + lookups;
                }
                self.signal(&signals, Vec::new());
                self.reply(Ok(&reply));
            }
            Err(error) => self.reply(Err(error)),
        }
    }

    /// Executes SCRIPT LOAD, EXISTS or FLUSH in every shard where the client's scripts can run.
    async fn manage_scripts(
        &mut self,
        spec: &Spec,
        arguments: Arguments<'_>,
    ) -> Result<Bytes, ReplyError> {
        self.settle().await;
        let is_flush = spec.name == "script|flush";
        let list = self.list_of(Mode::Single, spec, arguments, Slot::default());
        let in_slot = |slot| StringWrite::Commands(CommandList { slot, ..list.clone() });
        if spec.name == "script|load" && self.database.slot().is_some() {
            self.load_in_other_databases(in_slot).await;
        }
        let outcomes = loop {
            let placement = self.front.node.placement();
            let slots = match self.database.slot() {
                Some(slot) if !is_flush => vec![slot],
                _ => placement.shards().map(|(_, slots)| Slot::from_crc(*slots.start())).collect(),
            };
            let outcomes = self.front.node.write(slots.into_iter().map(in_slot).collect()).await;
            // A command that waited for a split has reached only one of the children.
            if self.front.node.placement().split_count() == placement.split_count() {
                break outcomes;
            }
        };
        let mut replies = Vec::new();
        for outcome in outcomes {
            replies.push(Ran::of(Some(outcome))?.reply);
        }
        // The replies are equal, apart from the digits of EXISTS. A script must be in every shard.
        let lowest =
            |all: Bytes, next: Bytes| all.iter().zip(&next).map(|(a, b)| *a.min(b)).collect();
        Ok(replies.into_iter().reduce(lowest).unwrap_or_default())
    }

    /// Loads a script in the shards of the other databases that have one slot, because Redis shares
    /// scripts between its databases. A failure is ignored: clients reload a script that is missing.
    async fn load_in_other_databases(&mut self, in_slot: impl Fn(Slot) -> StringWrite) {
        let placement = self.front.node.placement();
        let slots = Database::of_both_endpoints().filter_map(Database::slot);
        let mut by_shard: BTreeMap<_, _> = slots.map(|it| (placement.shard_of(it), it)).collect();
        by_shard.remove(&placement.shard_of(self.database.slot().unwrap_or_default()));
        if !by_shard.is_empty() {
            let loading = self.front.node.write(by_shard.into_values().map(in_slot).collect());
            let _ = timeout(OTHER_SHARDS_WITHIN, loading).await;
        }
    }
}

/// Whether a command accesses only the keys that are among its arguments.
fn names_all_keys(spec: &Spec) -> bool {
    spec.keys.may_have() && spec.group != Group::Scripting && !spec.name.starts_with("sort")
}
