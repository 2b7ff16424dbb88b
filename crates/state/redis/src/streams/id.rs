//! The ids of stream entries.

use std::fmt;

use breccia_store::Bounds;
use breccia_types::wire::{DecodeError, Reader};

use crate::collection::layout::{Place, Section};
use crate::encoder::Encoder;
use crate::rows::{Outcome, reject};

const ID_BYTES: usize = 16;
/// The longest text of an id, in bytes.
const TEXT_BYTES_MAX: usize = 127;
const INVALID: &str = "ERR Invalid stream ID specified as stream command argument";

/// The id of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Id {
    pub(super) millis: u64,
    pub(super) sequence: u64,
}

/// A range of ids that includes both ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interval {
    pub(super) start: Id,
    pub(super) end: Id,
}

impl Id {
    pub(super) const ZERO: Self = Self { millis: 0, sequence: 0 };
    pub(super) const MAX: Self = Self { millis: u64::MAX, sequence: u64::MAX };

    /// Parses `millis-sequence`, or `millis` alone, which gets the sequence number `missing`.
    pub(super) fn from_text(text: &[u8], missing: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        let number = |text: &str| text.trim_ascii_start().parse::<u64>().ok();
        Some(match text.split_once('-') {
            Some((millis, rest)) => Self { millis: number(millis)?, sequence: number(rest)? },
            None => Self { millis: number(text)?, sequence: missing },
        })
    }

    /// Parses an argument that must be a numeric id.
    pub(super) fn parse(text: &[u8]) -> Outcome<Self> {
        Self::from_text(text, 0).map_or_else(|| reject(INVALID), Ok)
    }

    /// Parses an argument that may also be `-` or `+`.
    pub(super) fn parse_bound(text: &[u8], missing: u64) -> Outcome<Self> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::from_text(text, missing).map_or_else(|| reject(INVALID), Ok),
        }
    }

    /// Parses the start of a range, which `(` makes exclusive.
    pub(super) fn parse_start(text: &[u8]) -> Outcome<Self> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, 0) };
        Self::parse(text)?
            .next()
            .map_or_else(|| reject("ERR invalid start ID for the interval"), Ok)
    }

    /// Parses the end of a range, which `(` makes exclusive.
    pub(super) fn parse_end(text: &[u8]) -> Outcome<Self> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, u64::MAX) };
        let Some(id) = Self::from_text(text, u64::MAX) else { return reject(INVALID) };
        id.previous().map_or_else(|| reject("ERR invalid end ID for the interval"), Ok)
    }

    /// The next greater id, if there is one.
    pub(super) fn next(self) -> Option<Self> {
        match self.sequence.checked_add(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => Some(Self { millis: self.millis.checked_add(1)?, sequence: 0 }),
        }
    }

    /// The next smaller id, if there is one.
    fn previous(self) -> Option<Self> {
        match self.sequence.checked_sub(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => Some(Self { millis: self.millis.checked_sub(1)?, sequence: u64::MAX }),
        }
    }

    /// The stored form, which sorts like the ids.
    pub(super) fn encode(self) -> [u8; ID_BYTES] {
        (u128::from(self.millis) << 64 | u128::from(self.sequence)).to_be_bytes()
    }

    /// Decodes the id at the end of a raw key or of a mark. An empty mark yields `0-0`.
    pub(super) fn decode(encoded: &[u8]) -> Self {
        let id: [u8; ID_BYTES] = encoded.last_chunk().copied().unwrap_or_default();
        Self {
            millis: u64::from_be_bytes(id.first_chunk().copied().unwrap_or_default()),
            sequence: u64::from_be_bytes(id.last_chunk().copied().unwrap_or_default()),
        }
    }

    /// Reads the stored form from the value of a row.
    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self::decode(&from.take_array::<ID_BYTES>()?))
    }

    /// Appends the id to a reply.
    pub(super) fn reply(self, reply: &mut Encoder) {
        reply.bulk(self.to_string().as_bytes());
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.sequence)
    }
}

impl Interval {
    pub(super) const ALL: Self = Self::starting(Id::ZERO);

    /// The ids from `start` on.
    pub(super) const fn starting(start: Id) -> Self {
        Self { start, end: Id::MAX }
    }

    /// The ids that are greater than `id`.
    pub(super) fn after(id: Id) -> Self {
        id.next().map_or(Self { start: Id::MAX, end: Id::ZERO }, Self::starting)
    }

    /// The rows of a section whose suffix is `prefix` and an id in the interval.
    pub(super) fn bounds(self, place: Place, section: Section, prefix: &[u8]) -> Bounds {
        Bounds {
            lower: place.key(section, &[prefix, &self.start.encode()]),
            upper: place.key(section, &[prefix, &self.end.encode(), &[0]]),
        }
    }
}
