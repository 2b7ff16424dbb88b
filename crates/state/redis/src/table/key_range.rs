//! The positions of a command's keys among its arguments.

use crate::arguments::Arguments;
use crate::number::parse_integer;

/// The positions of the keys: from `first` to `last`, in increments of `step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRange {
    /// The first; 0 if the command has no keys.
    pub(crate) first: usize,
    /// The last; negative positions count from the end.
    pub(crate) last: i64,
    /// How far each is from the one before.
    pub(crate) step: usize,
    /// The position of the argument that gives the number of keys following it, in addition to
    /// the range; 0 if there is none.
    pub(crate) count_at: usize,
    /// The keyword that further keys follow, if there is one.
    pub(crate) keyword: Option<Keyword>,
}

/// A keyword that precedes keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keyword {
    /// `STREAMS`, which is followed by keys and then by as many ids.
    Streams,
    /// `STORE` in SORT, which is followed by one key.
    Store,
    /// `STORE` or `STOREDIST` in GEORADIUS and GEORADIUSBYMEMBER, which is followed by one key.
    GeoStore,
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
/// The keys follow the first argument, which gives their number.
pub(crate) const COUNTED_FIRST: KeyRange = KeyRange { count_at: 1, ..NO_KEYS };
/// The first argument, and the keys that follow the second, which gives their number.
pub(crate) const FIRST_AND_COUNTED: KeyRange = KeyRange { count_at: 2, ..FIRST };
/// All arguments but the last.
pub(crate) const ALL_BUT_LAST: KeyRange = range(1, -2, 1);
/// The first half of the arguments after `STREAMS`.
pub(crate) const STREAMS: KeyRange = KeyRange { keyword: Some(Keyword::Streams), ..NO_KEYS };
/// The first argument, and the one after `STORE`.
pub(crate) const FIRST_AND_STORE: KeyRange = KeyRange { keyword: Some(Keyword::Store), ..FIRST };
/// The first argument, and the one after `STORE` or `STOREDIST`.
pub(crate) const FIRST_AND_GEO_STORE: KeyRange =
    KeyRange { keyword: Some(Keyword::GeoStore), ..FIRST };

const fn range(first: usize, last: i64, step: usize) -> KeyRange {
    KeyRange { first, last, step, count_at: 0, keyword: None }
}

impl KeyRange {
    /// Whether there may be keys.
    pub(crate) const fn may_have(self) -> bool {
        self.first > 0 || self.count_at > 0 || self.keyword.is_some()
    }

    /// The key positions in a command, whose name is at position 0. Returns `None` if the number of
    /// keys is invalid or exceeds the number of arguments.
    pub(crate) fn positions(
        self,
        arguments: Arguments<'_>,
    ) -> Option<impl Iterator<Item = usize> + use<>> {
        let count = arguments.len();
        let end = match usize::try_from(self.last) {
            _ if self.first == 0 => 0,
            Ok(last) => count.min(last + 1),
            Err(_) => (count + 1).saturating_sub(usize::try_from(-self.last).ok()?),
        };
        let further = match self.keyword {
            Some(keyword) => keyword.keys(arguments)?,
            None if self.count_at == 0 => 0..0,
            None => {
                let keys = usize::try_from(parse_integer(arguments.get(self.count_at))?).ok()?;
                let first = self.count_at + 1;
                first..first.checked_add(keys).filter(|end| *end <= count)?
            }
        };
        Some((self.first..end).step_by(self.step.max(1)).chain(further))
    }
}

impl Keyword {
    /// The positions of the keys after the keyword.
    fn keys(self, arguments: Arguments<'_>) -> Option<std::ops::Range<usize>> {
        let (mut at, mut found) = match self {
            Self::Streams => (1, None),
            Self::Store => (2, Some(0..0)),
            Self::GeoStore => (5, Some(0..0)),
        };
        while at + 1 < arguments.len() {
            let is = |word| arguments.is(at, word);
            if self == Self::Streams && is("STREAMS") {
                return Some(at + 1..at + 1 + (arguments.len() - at - 1) / 2);
            } else if self == Self::Store && is("STORE") {
                found = Some(at + 1..at + 2);
            } else if self == Self::GeoStore && (is("STORE") || is("STOREDIST")) {
                found = Some(at + 1..at + 2);
                at += 2;
                continue;
            }
            // The value of an option can be any word, including the keyword.
            let has_one = ["COUNT", "BLOCK", "BY", "GET", "STORE"].into_iter().any(is);
            at += if is("GROUP") || is("LIMIT") { 3 } else { 1 + usize::from(has_one) };
        }
        found
    }
}
