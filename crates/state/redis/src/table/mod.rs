//! The command table: everything that is known about a command before its arguments are read.
//!
//! COMMAND reports this table to clients. Arity, flags and key positions are those of Redis 7.0,
//! because cluster-aware clients route by them.

pub(crate) mod flags;
pub(crate) mod key_range;
mod levels;
mod lookup;

use breccia_types::redis::Database;
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{Level, Right};
use bytes::Bytes;

use self::flags::Flags;
use self::key_range::KeyRange;
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, WriteReply};
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::keys::rename;
use crate::rows::{ApplyError, Outcome, Rows};

pub(crate) use self::levels::{all_at, find_at};
pub(crate) use self::lookup::{all, find, find_internal, name_at};

/// Parses the arguments of a command.
pub(crate) type Parse = fn(Arguments<'_>, &dyn Now) -> Parsed;
/// Executes a command, on every replica.
pub(crate) type Apply = fn(&mut Rows<'_, '_>, &Operands<'_>) -> Result<StringReply, ApplyError>;

/// Executes a command and encodes its reply: on every replica, or on a snapshot if it only reads.
pub(crate) type Execute = fn(&mut Rows<'_, '_>, Arguments<'_>, &mut Encoder) -> Outcome;

/// The arguments of a command after its name.
pub(crate) struct Operands<'w> {
    pub(crate) keys: &'w [Bytes],
    pub(crate) others: &'w [Bytes],
}

/// A command, or one of the subcommands of a container such as CLIENT.
pub(crate) struct Spec {
    /// The name in lower case. A subcommand's name includes its container's, as in `client|id`.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub(crate) arity: i64,
    /// The flags that classify the command.
    pub(crate) flags: Flags,
    /// The positions of the keys.
    pub(crate) keys: KeyRange,
    /// The group in which COMMAND DOCS lists the command.
    pub(crate) group: Group,
    /// The version of Redis that introduced the command; empty if Redis does not have it.
    pub(crate) since: &'static str,
    /// The time complexity.
    pub(crate) complexity: &'static str,
    /// The description for COMMAND DOCS and HELP.
    pub(crate) summary: &'static str,
    pub(crate) run: Run,
}

/// The way in which a command is executed.
pub(crate) enum Run {
    /// The arguments are parsed into a [`Command`].
    Parse(Parse),
    /// The command goes through the log of its keys' shard. It requires this feature level.
    Apply(Level, Apply),
    /// The command runs in its keys' shard, as part of a command list.
    Execute(Execute),
    /// A subcommand is executed, or the command itself if no subcommand is named.
    Contain(Parse, &'static [Spec]),
}

pub(crate) const fn parse(parse: Parse) -> Run {
    Run::Parse(parse)
}

pub(crate) const fn logged(since: Level, apply: Apply) -> Run {
    Run::Apply(since, apply)
}

pub(crate) const fn execute(execute: Execute) -> Run {
    Run::Execute(execute)
}

/// The arity of such a command demands a subcommand.
pub(crate) const fn contain(subcommands: &'static [Spec]) -> Run {
    Run::Contain(|_, _| Err(ReplyError::Syntax), subcommands)
}

/// Defines a part of the command table. Each line has a command's name, arity, flags, key positions
/// and implementation, followed by its Redis version, complexity and summary.
macro_rules! commands {
    ($group:ident $(
        $name:literal $arity:literal [$($flag:ident)*] $keys:ident $run:expr,
        $since:literal $complexity:literal $summary:literal;
    )*) => {
        &[$($crate::table::Spec {
            name: $name,
            arity: $arity,
            flags: $crate::table::flags::Flags::new(0 $(| $crate::table::flags::$flag)*),
            keys: $crate::table::key_range::$keys,
            group: $crate::table::Group::$group,
            since: $since,
            complexity: $complexity,
            summary: $summary,
            run: $run,
        }),*]
    };
}
pub(crate) use commands;

/// The feature level and the function of a [`logged`] command; `None` for any other command.
pub(crate) fn applied(command: &[u8]) -> Option<(Level, Apply)> {
    match find(command)?.1.run {
        Run::Apply(since, apply) => Some((since, apply)),
        _ => None,
    }
}

/// The group that a command belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    /// Values.
    String,
    /// Bits of values.
    Bitmap,
    /// Sketches of how many elements are distinct.
    Hyperloglog,
    /// Keys, whatever their values.
    Generic,
    /// The connection.
    Connection,
    /// The server.
    Server,
    /// The cluster.
    Cluster,
    /// Scripts and functions.
    Scripting,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Sorted sets.
    SortedSet,
    /// Positions on Earth.
    Geo,
    /// Streams.
    Stream,
    /// Messages.
    Pubsub,
    /// Transactions.
    Transactions,
}

impl Group {
    /// The name of the group in Redis.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::Hyperloglog => "hyperloglog",
            Self::Generic => "generic",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
            Self::Scripting => "scripting",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Geo => "geo",
            Self::Stream => "stream",
            Self::Pubsub => "pubsub",
            Self::Transactions => "transactions",
        }
    }
}

impl Spec {
    /// Parses the arguments of the command that [`Self::called`] returned.
    ///
    /// # Errors
    /// The error that Redis returns for the same invalid arguments.
    pub(crate) fn parse(
        &self,
        arguments: Arguments<'_>,
        database: Database,
        clock: &dyn Now,
    ) -> Parsed {
        if matches!(self.name, "copy" | "move" | "swapdb") {
            rename::check_database(self.name, arguments, database, clock.level())?;
        }
        match &self.run {
            Run::Parse(parse) | Run::Contain(parse, _) => parse(arguments, clock),
            Run::Apply(..) => self.to_the_log(arguments),
            Run::Execute(_) => Ok(Command::InShard),
        }
    }

    /// Builds the write for a command whose arguments are parsed when it is applied.
    fn to_the_log(&self, arguments: Arguments<'_>) -> Parsed {
        let at = self.keys.positions(arguments).ok_or(ReplyError::InvalidArguments)?;
        let at: Vec<_> = at.collect();
        let (mut keys, mut others) = (Vec::new(), Vec::new());
        for (position, word) in arguments.bytes_from(0).enumerate().skip(1) {
            if at.contains(&position) { keys.push(word) } else { others.push(word) }
        }
        let command = Bytes::from_static(self.name.as_bytes());
        Ok(Command::Write(StringWrite::Run { command, keys, others }, WriteReply::Plain))
    }

    /// The positions of the keys among the arguments. Invalid arguments have none.
    pub(crate) fn key_positions(
        &self,
        arguments: Arguments<'_>,
    ) -> impl Iterator<Item = usize> + use<> {
        self.keys.positions(arguments).into_iter().flatten()
    }

    /// Whether the command must be rejected when the disk is full.
    pub(crate) fn needs_space(&self) -> bool {
        self.flags.has(flags::DENY_OOM) || self.group == Group::Scripting && !self.is_read()
    }

    /// Whether the command can run on a snapshot, outside the log.
    pub(crate) fn is_read(&self) -> bool {
        self.flags.has(flags::READ)
            || !self.flags.has(flags::WRITE) && self.group != Group::Scripting
    }

    /// The permissions that a client must have on each key of a command that runs in a shard.
    pub(crate) const fn key_rights(&self) -> &'static [Right] {
        match (self.flags.has(flags::WRITE), self.flags.has(flags::READ)) {
            (true, _) if self.flags.has(flags::BLIND) => &[Right::Write],
            (true, _) => &[Right::Write, Right::Read],
            (false, true) => &[Right::Read],
            (false, false) => &[],
        }
    }

    /// The permission that a client must have on at least one key or table; `None` if signing in is
    /// enough.
    pub(crate) const fn right(&self) -> Option<Right> {
        if self.flags.has(flags::ADMIN) {
            Some(Right::Operate)
        } else if self.flags.has(flags::WRITE) {
            Some(Right::Write)
        } else if self.flags.has(flags::READ) {
            Some(Right::Read)
        } else if matches!((self.group, &self.run), (Group::Scripting, Run::Execute(_))) {
            // These commands are written to the log, even if the script changes no key.
            Some(Right::Write)
        } else {
            None
        }
    }

    /// Resolves arguments that start with this command's name to the command or a subcommand.
    ///
    /// # Errors
    /// [`ReplyError::UnknownSubcommand`], or [`ReplyError::Arity`].
    pub(crate) fn called(
        &'static self,
        arguments: Arguments<'_>,
    ) -> Result<&'static Self, ReplyError> {
        let is_itself = self.subcommands().is_empty() || arguments.len() < 2;
        let named = if is_itself { Some(self) } else { self.subcommand(arguments.get(1)) };
        let spec = named.ok_or_else(|| ReplyError::UnknownSubcommand {
            name: shown(arguments.get(1)),
            container: self.name.to_ascii_uppercase(),
        })?;
        match spec.takes(arguments.len()) {
            true => Ok(spec),
            false => Err(ReplyError::Arity { command: spec.name }),
        }
    }

    /// Its subcommands, if it is a container.
    pub(crate) const fn subcommands(&self) -> &'static [Self] {
        match self.run {
            Run::Contain(_, subcommands) => subcommands,
            _ => &[],
        }
    }

    /// The subcommand of this name, in any case.
    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands().iter().find(|sub| sub.own_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Its name without that of its container.
    pub(crate) fn own_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, own)| own)
    }

    /// Whether the command accepts `count` arguments, including its name.
    pub(crate) fn takes(&self, count: usize) -> bool {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    /// The command's ACL categories, in the order in which Redis reports them.
    pub(crate) fn categories(&self) -> Vec<&'static str> {
        let is = |flag| self.flags.has(flag);
        let of = |group| self.group == group;
        [
            (is(flags::KEYSPACE), "@keyspace"),
            (is(flags::READ), "@read"),
            (is(flags::WRITE), "@write"),
            (of(Group::Set), "@set"),
            (of(Group::SortedSet), "@sortedset"),
            (of(Group::List), "@list"),
            (of(Group::Hash), "@hash"),
            (of(Group::String), "@string"),
            (of(Group::Bitmap), "@bitmap"),
            (of(Group::Hyperloglog), "@hyperloglog"),
            (of(Group::Geo), "@geo"),
            (of(Group::Stream), "@stream"),
            (of(Group::Pubsub), "@pubsub"),
            (is(flags::ADMIN), "@admin"),
            (is(flags::FAST), "@fast"),
            (!is(flags::FAST), "@slow"),
            (is(flags::BLOCKING), "@blocking"),
            (is(flags::ADMIN) || is(flags::DANGEROUS), "@dangerous"),
            (of(Group::Connection), "@connection"),
            (of(Group::Transactions), "@transaction"),
            (of(Group::Scripting), "@scripting"),
        ]
        .into_iter()
        .filter_map(|(applies, category)| applies.then_some(category))
        .collect()
    }
}
