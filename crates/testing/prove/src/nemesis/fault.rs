//! The kinds of faults.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;

/// Something that happens to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// A node is killed at once and started again.
    Kill,
    /// All nodes are killed together and started again.
    KillAll,
    /// A node is ended by SIGTERM and started again.
    Terminate,
    /// A node stands still for longer than an election, and is asked the moment it goes on.
    Pause,
    /// A node runs a third of the time, in slices.
    Slow,
    /// A node and all others do not hear each other. Clients hear all.
    Partition,
    /// A node hears all others and is not heard, or the other way round.
    OneWay,
    /// Two nodes do not hear each other; a third hears both.
    Link,
    /// A node's disk is full, or nearly.
    Disk,
    /// The disks of most nodes are full, or nearly: too few have room to agree on anything.
    Disks,
    /// A node loses its data and joins again, empty.
    Wipe,
    /// A node comes back with a clock that is hours or days ahead or behind.
    Clock,
    /// A node is away while values of up to 64 MB are written, or of 8 MB if its disk is small.
    Big,
    /// Idle, half-open, slow and very large clients compete for a node's descriptors and memory.
    Hog,
    /// A majority of the nodes is lost for good. The others recover, and new nodes join them.
    Lose,
    /// A backup is taken, sometimes while a node is killed, and restored into another process.
    Backup,
    /// Shards are split, while nodes are killed or paused. Some splits overlap the next fault.
    Split,
    /// A byte is inverted in a live data file of a node, whose replica must then be rebuilt.
    Corrupt,
    /// Each sync of a node takes a second longer.
    SlowDisk,
    /// The syncs of a node block.
    HungDisk,
    /// A node cannot connect to one other node, which can still connect to it.
    OneWayLink,
    /// Methods of the `register` example block, spin, panic and overflow their stacks.
    BadCode,
}

/// There is no such fault.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{name:?} is not a valid fault; use one of {}", Fault::names())]
pub struct UnknownFault {
    /// What was asked for.
    pub name: String,
}

impl Fault {
    /// All of them.
    pub const ALL: [Self; 22] = [
        Self::Kill,
        Self::KillAll,
        Self::Terminate,
        Self::Pause,
        Self::Slow,
        Self::Partition,
        Self::OneWay,
        Self::Link,
        Self::Disk,
        Self::Disks,
        Self::Wipe,
        Self::Clock,
        Self::Big,
        Self::Hog,
        Self::Lose,
        Self::Backup,
        Self::Split,
        Self::Corrupt,
        Self::SlowDisk,
        Self::HungDisk,
        Self::OneWayLink,
        Self::BadCode,
    ];

    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillAll => "kill-all",
            Self::Terminate => "terminate",
            Self::Pause => "pause",
            Self::Slow => "slow",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::Link => "link",
            Self::Disk => "disk",
            Self::Disks => "disks",
            Self::Wipe => "wipe",
            Self::Clock => "clock",
            Self::Big => "big",
            Self::Hog => "hog",
            Self::Lose => "lose",
            Self::Backup => "backup",
            Self::Split => "split",
            Self::Corrupt => "corrupt",
            Self::SlowDisk => "slow-disk",
            Self::HungDisk => "hung-disk",
            Self::OneWayLink => "one-way-link",
            Self::BadCode => "bad-code",
        }
    }

    fn names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }

    /// Whether it cuts links between nodes.
    #[must_use]
    pub const fn needs_network(self) -> bool {
        matches!(self, Self::Partition | Self::OneWay | Self::Link | Self::OneWayLink)
    }

    /// Whether it fills disks.
    #[must_use]
    pub const fn needs_small_disks(self) -> bool {
        matches!(self, Self::Disk | Self::Disks)
    }

    /// Whether the fault delays syncs.
    pub(crate) const fn delays_syncs(self) -> bool {
        matches!(self, Self::SlowDisk | Self::HungDisk)
    }

    /// Whether the victim keeps responding, so that an operator depends on `doctor` to find the
    /// fault. The diagnosis of such a fault is checked in every run.
    pub(crate) const fn is_hidden(self) -> bool {
        self.delays_syncs() || matches!(self, Self::Corrupt | Self::OneWayLink)
    }

    /// Whether the fault can be held while advice is tested or a second fault begins.
    pub(crate) const fn is_lasting(self) -> bool {
        self.can_be_second()
            || matches!(self, Self::Terminate | Self::Wipe | Self::Clock | Self::Corrupt)
    }

    /// Whether the fault is lasting and needs no healthy cluster to begin.
    pub(crate) const fn can_be_second(self) -> bool {
        self.needs_network()
            || self.delays_syncs()
            || matches!(self, Self::Kill | Self::Pause | Self::Disk)
    }

    /// How long the victim of a disk fault may keep its leaders, and thus hold up writes.
    pub(crate) const fn leaders_move_within(self) -> Option<Duration> {
        match self {
            Self::HungDisk => Some(Duration::from_secs(5)),
            Self::SlowDisk => Some(Duration::from_secs(30)),
            _ => None,
        }
    }

    /// Whether enough nodes are left to take writes meanwhile.
    #[must_use]
    pub const fn spares_a_majority(self) -> bool {
        !matches!(self, Self::KillAll | Self::Disks | Self::Lose | Self::Split)
    }

    /// Whether a cluster of so many nodes promises to lose nothing by it, or can suffer it
    /// at all.
    #[must_use]
    pub const fn is_survivable(self, nodes: usize) -> bool {
        match self {
            Self::Partition
            | Self::OneWay
            | Self::Link
            | Self::Disks
            | Self::Wipe
            | Self::Clock
            | Self::Lose
            | Self::Corrupt
            | Self::SlowDisk
            | Self::HungDisk
            | Self::OneWayLink
            | Self::Big => nodes >= 3,
            _ => true,
        }
    }

    /// All that a cluster of so many nodes should survive, except those that need a service.
    #[must_use]
    pub fn survivable(nodes: usize) -> Vec<Self> {
        let fits =
            |fault: &Self| fault.is_survivable(nodes) && (nodes > 1 || *fault != Self::KillAll);
        Self::ALL.into_iter().filter(fits).filter(|fault| *fault != Self::BadCode).collect()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Self, UnknownFault> {
        let found = Self::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| UnknownFault { name: name.to_owned() })
    }
}
