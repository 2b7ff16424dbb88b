//! What the clients sent and received in one round of transactions on lists.

use std::collections::BTreeMap;
use std::fmt;

/// The key of a row, whose value is a list. An absent row is an empty list.
pub(super) type Key = i64;
/// A number that is appended to any one list at most once.
pub(super) type Item = i64;
/// A reading of the counter that orders the requests and responses of all clients.
pub(super) type Tick = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Isolation {
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

#[derive(Debug, Clone)]
pub(super) struct Attempt {
    /// A tick before the first request.
    pub(super) began: Tick,
    pub(super) steps: Vec<Step>,
    pub(super) ending: Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The commit succeeded before this tick.
    Acknowledged(Tick),
    /// The commit was rejected, or never sent.
    Aborted,
    /// The commit may take effect at any time, or never.
    Unknown,
}

/// One statement, which reads before it appends.
#[derive(Debug, Clone, Default)]
pub(super) struct Step {
    /// How the statement finds its rows, for counterexamples.
    pub(super) name: &'static str,
    /// A tick before the request.
    pub(super) sent: Tick,
    pub(super) reads: BTreeMap<Key, Seen>,
    pub(super) appends: BTreeMap<Key, Item>,
}

#[derive(Debug, Clone)]
pub(super) enum Seen {
    List(Vec<Item>),
    /// The row was not among those with at least this many items. With 1, it did not exist.
    ShorterThan(usize),
}

/// The items that these statements append to a list, in order.
pub(super) fn appended(steps: &[Step], key: Key) -> Vec<Item> {
    steps.iter().filter_map(|step| step.appends.get(&key).copied()).collect()
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "began at {}, ", self.began)?;
        match self.ending {
            Ending::Acknowledged(tick) => write!(f, "acknowledged at {tick}")?,
            Ending::Aborted => write!(f, "aborted")?,
            Ending::Unknown => write!(f, "unknown outcome")?,
        }
        for step in &self.steps {
            write!(f, "\n    at {}, {}:", step.sent, step.name)?;
            for (key, seen) in &step.reads {
                match seen {
                    Seen::List(items) => write!(f, " {key}={items:?}")?,
                    Seen::ShorterThan(1) => write!(f, " {key}=absent")?,
                    Seen::ShorterThan(length) => write!(f, " length({key})<{length}")?,
                }
            }
            for (key, item) in &step.appends {
                write!(f, " {key}+={item}")?;
            }
        }
        Ok(())
    }
}
