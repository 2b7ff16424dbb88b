//! The cursor of a feed: a consumer's position in each range of slots.
//!
//! A cursor names no shard, so it stays valid when shards move or are split. Consumers store it for
//! as long as the retention, so every later release must read this format.
//!
//! ```text
//! base64url of   01 | cluster, 16 bytes | table | feed | CRC-32C of the prefix | first slot
//!                | ranges: count, and each last slot | position | CRC-32C of all before, u32 BE
//! position       optional (timestamp, relative to the previous one | number)
//!                | 00 copied, 01 not copied, or 02 and the last key that was copied
//! ```

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use breccia_types::wire::{DecodeError, Reader};
use breccia_types::{ClusterId, RequestError, TableId, Timestamp};
use bytes::Bytes;

use super::read::Position;
use super::wire::{decoded, encoded, take_slot};

/// Consecutive ranges of slots, each with the consumer's position in it.
pub type Positions = Vec<(RangeInclusive<u16>, Position)>;

/// The changes to which a cursor refers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject {
    cluster: ClusterId,
    table: TableId,
    feed: u64,
    prefix: u32,
}

impl Subject {
    /// Describes the changes of the keys with a prefix, in the feed with the id `feed`.
    #[must_use]
    pub fn new(cluster: ClusterId, table: TableId, feed: u64, prefix: &[u8]) -> Self {
        Self { cluster, table, feed, prefix: crc32c::crc32c(prefix) }
    }

    /// Encodes a cursor with these positions, whose ranges of slots must be consecutive.
    pub fn cursor<'p>(
        &self,
        positions: impl ExactSizeIterator<Item = (&'p RangeInclusive<u16>, &'p Position)>,
    ) -> String {
        let body = encoded(|to| {
            to.put_array(self.cluster.as_bytes());
            to.put_varint(u64::from(self.table.get()));
            to.put_varint(self.feed);
            to.put_array(&self.prefix.to_be_bytes());
            let (count, mut positions) = (positions.len(), positions.peekable());
            to.put_varint(positions.peek().map_or(0, |(slots, _)| u64::from(*slots.start())));
            to.put_count(count);
            let mut base = Timestamp::from_micros(0);
            for (slots, position) in positions {
                to.put_varint(u64::from(*slots.end()));
                position.put(to, base);
                base = position.next.map_or(base, |next| next.at);
            }
        });
        URL_SAFE_NO_PAD.encode([&body[..], &crc32c::crc32c(&body).to_be_bytes()].concat())
    }

    /// Returns the positions that a cursor has in these slots. It may cover further slots.
    ///
    /// # Errors
    /// [`RequestError::FeedChanged`] if the cursor belongs to another feed, and
    /// [`RequestError::InvalidArgument`] if it is garbled or does not cover the request.
    pub fn resume(
        &self,
        cursor: &str,
        slots: &RangeInclusive<u16>,
    ) -> Result<Positions, RequestError> {
        let invalid = |reason| RequestError::InvalidArgument { argument: "cursor", reason };
        let garbled = "it is damaged or incomplete, or does not come from a change feed";
        let (subject, positions) = decode(cursor).ok_or_else(|| invalid(garbled.to_owned()))?;
        if let Some(reason) = self.difference(&subject) {
            return Err(RequestError::FeedChanged { reason: reason.to_owned() });
        }
        if subject.prefix != self.prefix {
            return Err(invalid("it was returned for another prefix".to_owned()));
        }
        let clip = |(own, position)| Some((overlap(&own, slots)?, position));
        let clipped: Positions = positions.into_iter().filter_map(clip).collect();
        if clipped.iter().map(|(slots, _)| slots.len()).sum::<usize>() != slots.len() {
            return Err(invalid(
                "it was returned for another part, and lacks some slots".to_owned(),
            ));
        }
        Ok(clipped)
    }

    fn difference(&self, other: &Self) -> Option<&'static str> {
        if self.cluster != other.cluster {
            Some("the cursor comes from another cluster, or from before this one was restored")
        } else if self.table != other.table {
            Some("the cursor belongs to another table, or the table was replaced or dropped since")
        } else if self.feed != other.feed {
            Some("the feed was turned off, or the cluster recovered, after the cursor was returned")
        } else {
            None
        }
    }
}

/// Returns the slots that two ranges have in common, if there are any.
#[must_use]
pub fn overlap(
    one: &RangeInclusive<u16>,
    other: &RangeInclusive<u16>,
) -> Option<RangeInclusive<u16>> {
    Some(*one.start().max(other.start())..=*one.end().min(other.end())).filter(|it| !it.is_empty())
}

fn decode(cursor: &str) -> Option<(Subject, Positions)> {
    let bytes = URL_SAFE_NO_PAD.decode(cursor.trim_start_matches('\u{feff}').trim()).ok()?;
    let (body, checksum) = bytes.split_last_chunk()?;
    let is_intact = crc32c::crc32c(body) == u32::from_be_bytes(*checksum);
    is_intact.then(|| decoded(Bytes::copy_from_slice(body), take).ok())?
}

fn take(from: &mut Reader) -> Result<(Subject, Positions), DecodeError> {
    let subject = Subject {
        cluster: ClusterId::new(from.take_array()?),
        table: TableId::new(from.take_number()?),
        feed: from.take_varint()?,
        prefix: u32::from_be_bytes(from.take_array()?),
    };
    let (mut first, mut base) = (take_slot(from)?.get(), Timestamp::from_micros(0));
    let mut positions = Vec::new();
    for _ in 0..from.take_count(3)? {
        let (last, position) = (take_slot(from)?.get(), Position::take(from, base)?);
        if last < first {
            return Err(DecodeError::OutOfRange { at: from.position() });
        }
        base = position.next.map_or(base, |next| next.at);
        positions.push((std::mem::replace(&mut first, last + 1)..=last, position));
    }
    Ok((subject, positions))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::read::Copied;
    use crate::changes::record::Sequence;

    const CLUSTER: ClusterId = ClusterId::new([7; 16]);

    fn subject() -> Subject {
        Subject::new(CLUSTER, TableId::new(16), 5, b"")
    }

    fn positions() -> Positions {
        let next = |micros, number| Some(Sequence { at: Timestamp::from_micros(micros), number });
        vec![
            (10..=19, Position { next: next(3, 0), copied: Copied::All }),
            (20..=20, Position { next: None, copied: Copied::Nothing }),
            (21..=99, Position { next: next(2, 4), copied: Copied::UpTo("k".into()) }),
        ]
    }

    fn cursor() -> String {
        subject().cursor(positions().iter().map(|(slots, position)| (slots, position)))
    }

    #[test]
    fn a_cursor_has_a_stable_format_and_resumes_any_part_of_its_slots() {
        let bytes = URL_SAFE_NO_PAD.decode(cursor()).expect("base64url");
        let ranges = b"\x0a\x03\x13\x01\x06\0\0\x14\0\x01\x63\x01\x01\x04\x02\x01k";
        let body = [&[1][..], &[7; 16], b"\x10\x05\0\0\0\0", ranges].concat();
        assert_eq!(bytes, [&body[..], &crc32c::crc32c(&body).to_be_bytes()].concat());
        assert_eq!(subject().resume(&format!("{}\r\n", cursor()), &(10..=99)), Ok(positions()));
        let narrowed = subject().resume(&cursor(), &(30..=40)).expect("resumes");
        assert_eq!(narrowed, [(30..=40, positions().remove(2).1)]);
    }

    #[test]
    fn a_garbled_or_foreign_cursor_is_rejected_with_its_cause() {
        let (cursor, table) = (cursor(), TableId::new(16));
        let rejection = |subject: Subject, cursor: &str, slots| {
            subject.resume(cursor, &slots).expect_err("rejected").to_string()
        };
        for (other, cause) in [
            (Subject::new(ClusterId::new([8; 16]), table, 5, b""), "another cluster"),
            (Subject::new(CLUSTER, TableId::new(17), 5, b""), "another table"),
            (Subject::new(CLUSTER, table, 6, b""), "turned off"),
            (Subject::new(CLUSTER, table, 5, b"p"), "another prefix"),
        ] {
            assert!(rejection(other, &cursor, 10..=99).contains(cause), "{cause}");
        }
        assert!(rejection(subject(), &cursor, 9..=99).contains("another part"));
        for at in 0..cursor.len() {
            let (before, rest) = cursor.split_at(at);
            let other = if rest.starts_with('A') { 'Q' } else { 'A' };
            for garbled in [before.to_owned(), format!("{before}{other}{}", &rest[1..])] {
                assert!(rejection(subject(), &garbled, 10..=99).contains("damaged"), "{garbled}");
            }
        }
    }
}
