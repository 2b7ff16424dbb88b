//! Identifiers, each with its own type so that they cannot be confused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::wire::{DecodeError, Reader};

/// The number of hash slots, which is the same as in Redis Cluster.
pub const SLOT_COUNT: u16 = 16_384;

macro_rules! numeric_id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        numeric_id!($(#[$doc])* $name($inner));

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name($inner);

        impl $name {
            /// Creates the id from its number.
            #[must_use]
            pub const fn new(raw: $inner) -> Self {
                Self(raw)
            }

            /// Returns the id's number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }
    };
}

numeric_id!(
    /// The id of a shard, which is a range of hash slots with its own log. Displayed as `s3`, or as
    /// `meta` for the meta shard.
    ShardId(u32)
);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::META { f.write_str("meta") } else { write!(f, "s{}", self.0) }
    }
}

numeric_id!(
    /// The id of a table. Ids are never reused: a table that is dropped and created again gets a
    /// new one. Zero is reserved for a shard's own records. Displayed as `t12`.
    TableId(u32),
    "t"
);
numeric_id!(
    /// The id of an index on a table. Ids are never reused, so an id determines the table, the
    /// columns and their types. Displayed as `i17`.
    IndexId(u32),
    "i"
);
numeric_id!(
    /// The id of a node, chosen at random when its data directory is initialized and stored there.
    /// Displayed as `n` followed by the last twelve hexadecimal digits, for readability.
    NodeId(u64)
);
numeric_id!(
    /// The id of a replica, which is the copy of a shard on one node. Ids are never reused: a
    /// replica that is removed and created again gets a new one, even on the same node. Displayed
    /// as `r7`.
    ReplicaId(u64),
    "r"
);
numeric_id!(
    /// The position of an entry in a shard's log; the first entry has index 1.
    LogIndex(u64),
    ""
);
numeric_id!(
    /// The version number of the placement, which increases with every change.
    Epoch(u64),
    "e"
);
numeric_id!(
    /// The id of the service that applies a command in a log entry.
    ServiceId(u16),
    "service "
);
numeric_id!(
    /// The id of a reduction, used in requests between nodes.
    ReductionId(u16),
    "reduction "
);

impl ShardId {
    /// The meta shard, which has no slots and stores the state that all nodes must agree on.
    pub const META: Self = Self(u32::MAX);
}

impl ServiceId {
    /// Reads a service's number, written as a varint.
    ///
    /// # Errors
    /// [`DecodeError`]; [`DecodeError::OutOfRange`] if it is above 65535.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        from.take_number().map(Self)
    }
}

impl ReductionId {
    /// Reads a reduction's number, written as a varint.
    ///
    /// # Errors
    /// [`DecodeError`]; [`DecodeError::OutOfRange`] if it is above 65535.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        from.take_number().map(Self)
    }
}

impl ShardId {
    /// Reads a shard's number, written as a varint.
    ///
    /// # Errors
    /// [`DecodeError`]; [`DecodeError::OutOfRange`] if it does not fit 32 bits.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        from.take_number().map(Self)
    }
}

impl LogIndex {
    /// Returns the index after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{:x}", self.0 & 0xffff_ffff_ffff)
    }
}

impl NodeId {
    /// Formats the id as a Redis Cluster node name: forty hexadecimal digits.
    #[must_use]
    pub fn to_cluster_name(self) -> String {
        format!("{:040x}", self.0)
    }
}

/// The id of a cluster, chosen at random when the first node bootstraps it. Displayed as 32
/// hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Creates the id from sixteen bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the sixteen bytes of the id.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Parses 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        sixteen_bytes(text).map(Self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// A hash slot, `0..16384`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Slot(u16);

impl Slot {
    /// Creates a slot from its number. Returns `None` unless the number is below [`SLOT_COUNT`].
    #[must_use]
    pub const fn new(raw: u16) -> Option<Self> {
        if raw < SLOT_COUNT { Some(Self(raw)) } else { None }
    }

    /// Returns the slot for a CRC16: the checksum modulo [`SLOT_COUNT`].
    #[must_use]
    pub const fn from_crc(crc: u16) -> Self {
        Self(crc % SLOT_COUNT)
    }

    /// Returns the slot's number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies a client's request, so that the request is applied only once despite retries.
///
/// The id consists of sixteen bytes that the client either chooses, such as a random UUID, or
/// derives from a name. A different request with the same id is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId([u8; 16]);

impl RequestId {
    /// Creates the id from sixteen bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the sixteen bytes of the id.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Derives the id for retrying the same request on another table. The result is deterministic.
    ///
    /// A shard remembers that it rejected a request because the table was dropped. That reply must
    /// not be returned for a new table with the same name.
    #[must_use]
    pub const fn for_table(self, table: TableId) -> Self {
        // The factor is odd so that no two tables collide, and large so that sequential ids do not.
        const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        let table = SPREAD.wrapping_mul(table.get() as u128 + 1);
        Self((u128::from_be_bytes(self.0) ^ table).to_be_bytes())
    }

    /// Parses 32 hexadecimal digits, with or without the dashes of a UUID.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        sixteen_bytes(text).map(Self)
    }

    /// Derives an id from any name. A name that [`RequestId::parse`] accepts is parsed, and any
    /// other name is hashed.
    #[must_use]
    pub fn named(name: &[u8]) -> Self {
        let written = str::from_utf8(name).ok().and_then(Self::parse);
        written.unwrap_or_else(|| Self(digest(name)))
    }
}

/// Computes the 128-bit FNV-1a hash, which must stay the same in every version.
#[must_use]
pub fn digest(bytes: &[u8]) -> [u8; 16] {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let mix = |digest: u128, byte: &u8| (digest ^ u128::from(*byte)).wrapping_mul(PRIME);
    bytes.iter().fold(BASIS, mix).to_be_bytes()
}

fn sixteen_bytes(text: &str) -> Option<[u8; 16]> {
    hex::FromHex::from_hex(text.replace('-', "")).ok()
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_reads_what_it_shows_with_or_without_dashes() {
        let id = RequestId::new(*b"0123456789abcdef");
        assert_eq!(RequestId::parse(&id.to_string()), Some(id));
        assert_eq!(RequestId::parse("30313233-3435-3637-3839-616263646566"), Some(id));
        assert_eq!(RequestId::parse("30"), None);
        assert_eq!(RequestId::parse(&format!("{id}00")), None);
        assert_eq!(RequestId::named(id.to_string().as_bytes()), id);
        // The published digests of these texts.
        let digest = |name: &str| RequestId::named(name.as_bytes()).to_string();
        assert_eq!(digest(""), "6c62272e07bb014262b821756295c58d");
        assert_eq!(digest("a"), "d228cb696f1a8caf78912b704e4a8964");
    }

    #[test]
    fn a_request_id_is_another_one_for_each_table_and_always_the_same() {
        let ids: std::collections::HashSet<_> = (0..100_u8)
            .flat_map(|id| (0..100).map(move |table| (id, TableId::new(table))))
            .map(|(id, table)| RequestId::new([id; 16]).for_table(table))
            .collect();
        assert_eq!(ids.len(), 10_000);
        let id = RequestId::new([7; 16]);
        assert_ne!(id.for_table(TableId::new(0)), id);
        assert_eq!(id.for_table(TableId::new(3)), id.for_table(TableId::new(3)));
    }

    #[test]
    fn slots_end_at_16384() {
        assert_eq!(Slot::new(16_383).map(Slot::get), Some(16_383));
        assert_eq!(Slot::new(16_384), None);
    }
}
