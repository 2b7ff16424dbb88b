//! Divides the members of a collection into the values of the rows of an import.

use breccia_store::collection::Kind;
use breccia_types::Timestamp;
use breccia_types::limits::VALUE_BYTES_MAX;

use super::members::Member;

const PART_MEMBERS_MAX: usize = 1_000;
/// The size that a part does not exceed, unless it has only one member.
const PART_BYTES_MAX: usize = 1 << 20;
/// The longest member that fits in a row together with the rest of its part.
pub(super) const MEMBER_BYTES_MAX: usize = VALUE_BYTES_MAX - 256;

/// The parts of one copy of a collection.
pub(super) struct Parts {
    kind: Kind,
    version: Timestamp,
    /// The number of members in earlier parts.
    sent: usize,
    members: Vec<Member>,
    bytes: usize,
}

impl Parts {
    pub(super) const fn new(kind: Kind, version: Timestamp) -> Self {
        Self { kind, version, sent: 0, members: Vec::new(), bytes: 0 }
    }

    /// Adds a member, and returns the previous part if the member starts a new one.
    pub(super) fn add(&mut self, member: Member) -> Option<Vec<u8>> {
        let is_full =
            self.members.len() >= PART_MEMBERS_MAX || self.bytes + member.len() > PART_BYTES_MAX;
        let part = if is_full { self.take(false) } else { None };
        self.bytes += member.len();
        self.members.push(member);
        part
    }

    /// Returns the last part, or `None` if the collection has no members.
    pub(super) fn finish(mut self) -> Option<Vec<u8>> {
        // The objects of a stream are not all entries, so their number is not its length.
        self.take(self.sent == 0 && self.kind != Kind::Stream)
    }

    fn take(&mut self, is_whole: bool) -> Option<Vec<u8>> {
        let (members, first) = (std::mem::take(&mut self.members), self.sent);
        if members.is_empty() {
            return None;
        }
        (self.sent, self.bytes) = (first + members.len(), 0);
        let (kind, version) = (self.kind.name(), self.version.as_micros());
        let count = if is_whole { format!(r#""count":{},"#, members.len()) } else { String::new() };
        let mut part =
            format!(r#"{{"type":"{kind}","version":{version},{count}"members":["#).into_bytes();
        for (index, mut member) in (first..).zip(members) {
            if self.kind == Kind::List && !is_whole {
                member.pop();
                member.extend_from_slice(format!(r#","index":{index}}}"#).as_bytes());
            }
            part.extend_from_slice(if index == first { b"" } else { b"," });
            part.extend_from_slice(&member);
        }
        part.extend_from_slice(b"]}");
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts_of_list(length: usize) -> Vec<String> {
        let mut parts = Parts::new(Kind::List, Timestamp::from_micros(7));
        let member = |_| parts.add(br#"{"value":"a"}"#.to_vec());
        let mut all: Vec<_> = (0..length).filter_map(member).collect();
        all.extend(parts.finish());
        all.into_iter().map(|part| String::from_utf8(part).expect("text")).collect()
    }

    #[test]
    fn a_whole_list_has_a_count_and_its_parts_have_indexes() {
        assert!(parts_of_list(0).is_empty());
        let whole = r#"{"type":"list","version":7,"count":1,"members":[{"value":"a"}]}"#;
        assert_eq!(parts_of_list(1), [whole]);
        let last = r#"{"type":"list","version":7,"members":[{"value":"a","index":1000}]}"#;
        assert_eq!(parts_of_list(PART_MEMBERS_MAX + 1)[1..], [last]);
    }
}
