//! Change feeds: the committed changes of a table, as consumers receive them.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use bytes::Bytes;

use crate::RequestError;
use crate::id::{SLOT_COUNT, Slot};
use crate::kv::Row;
use crate::time::Timestamp;

/// A committed change to a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change<R = Row> {
    /// The timestamp of the command that made the change. A row of the initial copy has the time
    /// as of which it was read.
    pub at: Timestamp,
    /// What has changed.
    pub event: Event<R>,
}

/// The effect of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<R = Row> {
    /// A row was written. In a monoid table, the value is the whole merged state.
    Put {
        /// The slot of the row's key.
        slot: Slot,
        /// The row after the change.
        row: R,
    },
    /// A row was deleted.
    Delete {
        /// The slot of the key.
        slot: Slot,
        /// The key.
        key: Bytes,
        /// The timestamp of the deletion's version, in a versioned table.
        version: Option<Timestamp>,
    },
    /// The rows in a range of keys were deleted, as far as they are in a range of slots. The
    /// deletion in other slots is a separate change.
    DeleteRange {
        /// The slots.
        slots: RangeInclusive<u16>,
        /// The inclusive lower bound.
        from: Bytes,
        /// The exclusive upper bound, or `None` for no bound.
        to: Option<Bytes>,
    },
}

impl Change {
    /// Returns the approximate memory that the change takes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.event {
                Event::Put { row, .. } => row.key.len() + row.value.len(),
                Event::Delete { key, .. } => key.len(),
                Event::DeleteRange { from, to, .. } => {
                    from.len() + to.as_ref().map_or(0, Bytes::len)
                }
            }
    }
}

/// Consecutive changes, and the cursor that follows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePage<R = Row> {
    /// The changes, in order within each slot. A page without changes only advances the cursor.
    pub changes: Vec<Change<R>>,
    /// The position after these changes, from which a consumer can resume.
    pub cursor: String,
    /// Whether the initial copy, and every change that was committed before the stream was opened,
    /// have been delivered.
    pub is_caught_up: bool,
    /// Every change with an earlier timestamp has been delivered. `None` during the initial copy.
    pub complete_until: Option<Timestamp>,
}

/// The point at which a consumer starts to read a feed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Start {
    /// After the changes that are committed when the stream is opened.
    #[default]
    Now,
    /// At the first change with this timestamp or a later one.
    Since(Timestamp),
    /// With a copy of all rows, which is followed by their changes.
    Initial,
    /// At the cursor of an earlier page.
    After(String),
}

/// One of several equal shares of the slots, written as `2/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    number: u16,
    count: u16,
}

impl Part {
    /// All slots.
    pub const ALL: Self = Self { number: 1, count: 1 };

    /// Returns the part with this number, from 1 to `count`. There can be at most 16,384 parts.
    #[must_use]
    pub const fn new(number: u16, count: u16) -> Option<Self> {
        match number >= 1 && number <= count && count <= SLOT_COUNT {
            true => Some(Self { number, count }),
            false => None,
        }
    }

    /// Returns the slots of the part, of which there is at least one.
    #[must_use]
    pub fn slots(self) -> RangeInclusive<u16> {
        let end_of = |number: u16| {
            let end = u32::from(number) * u32::from(SLOT_COUNT) / u32::from(self.count);
            u16::try_from(end).unwrap_or(SLOT_COUNT)
        };
        end_of(self.number - 1)..=end_of(self.number) - 1
    }
}

impl Default for Part {
    fn default() -> Self {
        Self::ALL
    }
}

impl FromStr for Part {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        let numbers = text.split_once('/').and_then(|(number, count)| {
            Self::new(number.trim().parse().ok()?, count.trim().parse().ok()?)
        });
        numbers.ok_or_else(|| RequestError::InvalidArgument {
            argument: "part",
            reason: format!(
                "{text:.40?} is not I/N, such as 2/8, with I from 1 to N and N at most {SLOT_COUNT}"
            ),
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_any_count_cover_every_slot_once() {
        for count in [1, 2, 3, 7, 1_000, SLOT_COUNT - 1, SLOT_COUNT] {
            let parts = (1..=count).map(|number| Part::new(number, count).expect("valid"));
            assert!(parts.clone().all(|part| !part.slots().is_empty()), "{count}");
            assert!(parts.flat_map(Part::slots).eq(0..SLOT_COUNT), "{count}");
        }
    }

    #[test]
    fn a_part_is_numbered_from_one() {
        assert_eq!("2/8".parse::<Part>().map(Part::slots), Ok(2_048..=4_095));
        for text in ["", "2", "0/8", "9/8", "1/0", "-1/8", "1/16385", "a/b", "1/2/3"] {
            assert!(text.parse::<Part>().is_err(), "{text}");
        }
    }
}
