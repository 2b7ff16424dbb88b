//! The positions of a command's keys among its arguments.

use bytes::Bytes;

/// The positions of the keys: from `first` to `last`, in increments of `step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRange {
    /// The first; 0 if the command has no keys.
    pub(crate) first: usize,
    /// The last; negative positions count from the end.
    pub(crate) last: i64,
    /// How far each is from the one before.
    pub(crate) step: usize,
    /// The position of the argument that gives the number of keys following it, which replaces the
    /// range; 0 if there is none.
    pub(crate) count_at: usize,
}

/// None.
pub(crate) const NO_KEYS: KeyRange = range(0, 0, 0);
/// The first argument.
pub(crate) const FIRST: KeyRange = range(1, 1, 1);
/// The first two arguments.
pub(crate) const FIRST_TWO: KeyRange = range(1, 2, 1);
/// The second argument: of subcommands.
pub(crate) const SECOND: KeyRange = range(2, 2, 1);
/// All arguments but the first.
pub(crate) const FROM_SECOND: KeyRange = range(2, -1, 1);
/// All arguments.
pub(crate) const ALL: KeyRange = range(1, -1, 1);
/// Every other argument, from the first on.
pub(crate) const EVERY_OTHER: KeyRange = range(1, -1, 2);
/// The keys follow the second argument, which gives their number.
pub(crate) const COUNTED: KeyRange = KeyRange { count_at: 2, ..NO_KEYS };

const fn range(first: usize, last: i64, step: usize) -> KeyRange {
    KeyRange { first, last, step, count_at: 0 }
}

impl KeyRange {
    /// Whether there may be keys.
    pub(crate) const fn may_have(self) -> bool {
        self.first > 0 || self.count_at > 0
    }

    /// The key positions in a command, whose name is at position 0. Returns `None` if the number of
    /// keys is invalid or exceeds the number of arguments.
    pub(crate) fn positions(self, words: &[Bytes]) -> Option<impl Iterator<Item = usize>> {
        let (first, end) = if self.count_at > 0 {
            let count = std::str::from_utf8(words.get(self.count_at)?).ok()?;
            let first = self.count_at + 1;
            (first, first.checked_add(count.parse().ok()?).filter(|end| *end <= words.len())?)
        } else {
            let end = usize::try_from(self.last).map_or(words.len(), |last| last + 1);
            (self.first, end.min(words.len()))
        };
        Some((first..end).step_by(self.step.max(1)))
    }
}
