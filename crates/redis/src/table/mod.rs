//! The command table: everything that is known about a command before its arguments are read.
//!
//! COMMAND tells clients what is here. Arity, flags and key positions are those of Redis
//! 7.0, because cluster-aware clients route by them.

pub(crate) mod flags;
pub(crate) mod key_range;
mod lookup;

use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{Level, NodeClock, Right};
use bytes::Bytes;

use self::flags::Flags;
use self::key_range::KeyRange;
use crate::arguments::Arguments;
use crate::command::{Command, Parsed, WriteReply};
use crate::error::{ReplyError, shown};
use crate::rows::{Rows, Stop};
use crate::slots;

pub(crate) use self::lookup::{all, find, name_at};

/// Makes a command of its words.
pub(crate) type Parse = fn(Arguments<'_>, &NodeClock) -> Parsed;
/// Carries a command out, on every replica.
pub(crate) type Apply = fn(&mut Rows<'_, '_>, &Operands<'_>) -> Result<StringReply, Stop>;

/// The words of a command behind its name.
pub(crate) struct Operands<'w> {
    pub(crate) keys: &'w [Bytes],
    pub(crate) others: &'w [Bytes],
}

/// A command, or one of the subcommands of a container such as CLIENT.
pub(crate) struct Spec {
    /// Its name in lower case; of a subcommand with its container's: `client|id`.
    pub(crate) name: &'static str,
    /// How many arguments it has, its name included; negative: at least so many.
    pub(crate) arity: i64,
    /// What kind of command it is.
    pub(crate) flags: Flags,
    /// Where its keys are.
    pub(crate) keys: KeyRange,
    /// What it is about.
    pub(crate) group: Group,
    /// The version of Redis that first had it; empty if none has.
    pub(crate) since: &'static str,
    /// What it costs.
    pub(crate) complexity: &'static str,
    /// What it does.
    pub(crate) summary: &'static str,
    pub(crate) run: Run,
}

/// How a command is carried out.
pub(crate) enum Run {
    /// As what its words are made to.
    Parse(Parse),
    /// In the log of its keys' shard, from this level on.
    Apply(Level, Apply),
    /// By its subcommands, or by itself if none is named.
    Contain(Parse, &'static [Spec]),
}

pub(crate) const fn parse(parse: Parse) -> Run {
    Run::Parse(parse)
}

pub(crate) const fn logged(since: Level, apply: Apply) -> Run {
    Run::Apply(since, apply)
}

/// The arity of such a command demands a subcommand.
pub(crate) const fn contain(subcommands: &'static [Spec]) -> Run {
    Run::Contain(|_, _| Err(ReplyError::Syntax), subcommands)
}

/// A part of the command table. Each line has a command's name, arity, flags, where its keys are, and how
/// it is carried out; then since when Redis has it, what it costs, and what it does.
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

/// Since when a command is carried out in the log, and how; `None` if it is none of those.
pub(crate) fn applied(command: &[u8]) -> Option<(Level, Apply)> {
    match find(command)?.1.run {
        Run::Apply(since, apply) => Some((since, apply)),
        _ => None,
    }
}

/// What a command is about.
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
    /// Functions.
    Scripting,
}

impl Group {
    /// What Redis calls it.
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
        }
    }
}

impl Spec {
    /// Reads the arguments of a command that [is called](Self::called).
    ///
    /// # Errors
    /// What Redis would answer to a command that it cannot read.
    pub(crate) fn parse(&self, arguments: Arguments<'_>, clock: &NodeClock) -> Parsed {
        match &self.run {
            Run::Parse(parse) | Run::Contain(parse, _) => parse(arguments, clock),
            Run::Apply(..) => self.to_the_log(arguments),
        }
    }

    /// A command that is read where it is applied.
    fn to_the_log(&self, arguments: Arguments<'_>) -> Parsed {
        let words: Vec<_> = arguments.bytes_from(0).collect();
        let at = self.keys.positions(&words).ok_or(ReplyError::InvalidArguments)?;
        let at: Vec<_> = at.collect();
        let (mut keys, mut others) = (Vec::new(), Vec::new());
        for (position, word) in words.into_iter().enumerate().skip(1) {
            if at.contains(&position) { keys.push(word) } else { others.push(word) }
        }
        slots::check_one(keys.iter().map(AsRef::as_ref))?;
        let command = Bytes::from_static(self.name.as_bytes());
        Ok(Command::Write(StringWrite::Run { command, keys, others }, WriteReply::Plain))
    }

    /// The right that whoever calls it must have somewhere; `None` if it is enough to be signed in.
    pub(crate) const fn right(&self) -> Option<Right> {
        if self.flags.has(flags::ADMIN) {
            Some(Right::Operate)
        } else if self.flags.has(flags::WRITE) {
            Some(Right::Write)
        } else if self.flags.has(flags::READ) {
            Some(Right::Read)
        } else {
            None
        }
    }

    /// What arguments that start with this command's name call: it, or a subcommand.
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

    /// Whether it takes so many arguments, its name included.
    pub(crate) fn takes(&self, count: usize) -> bool {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    /// Its ACL categories, in the order in which Redis tells them.
    pub(crate) fn categories(&self) -> Vec<&'static str> {
        let is = |flag| self.flags.has(flag);
        let of = |group| self.group == group;
        [
            (is(flags::KEYSPACE), "@keyspace"),
            (is(flags::READ), "@read"),
            (is(flags::WRITE), "@write"),
            (of(Group::String), "@string"),
            (of(Group::Bitmap), "@bitmap"),
            (of(Group::Hyperloglog), "@hyperloglog"),
            (is(flags::ADMIN), "@admin"),
            (is(flags::FAST), "@fast"),
            (!is(flags::FAST), "@slow"),
            (is(flags::ADMIN) || is(flags::DANGEROUS), "@dangerous"),
            (of(Group::Connection), "@connection"),
            (of(Group::Scripting), "@scripting"),
        ]
        .into_iter()
        .filter_map(|(applies, category)| applies.then_some(category))
        .collect()
    }
}
