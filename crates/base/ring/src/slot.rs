//! Maps keys to slots, exactly as Redis Cluster does.

use std::borrow::Cow;

use breccia_types::reduce::KeyRange;
use breccia_types::{Partition, Slot};

use crate::shard_key::{Block, leading_columns};

/// A range with more blocks of integers counts as spanning all slots.
const BLOCKS_MAX: usize = 128;

/// Returns the slot of a key under a table's partition rule.
#[must_use]
pub fn slot_of(partition: Partition, key: &[u8]) -> Slot {
    let hash = || Slot::from_crc(crc16(&partition_key(partition, key)));
    match partition {
        Partition::Slot(slot) => slot,
        Partition::Integer => Block::of(key).map_or_else(hash, Block::slot),
        _ => hash(),
    }
}

/// Returns the slot of all keys with this prefix, if the prefix determines it.
#[must_use]
pub fn slot_of_prefix(partition: Partition, prefix: &[u8]) -> Option<Slot> {
    let is_decided = match partition {
        Partition::WholeKey => false,
        Partition::Before(delimiter) => prefix.contains(&delimiter),
        Partition::SECOND_COMPONENT => prefix.split(|byte| *byte == 0).nth(2).is_some(),
        Partition::FirstBytes(count) => prefix.len() >= usize::from(count),
        Partition::HashTag => hash_tag(prefix).is_some(),
        Partition::Slot(_) => true,
        Partition::Integer => match Block::of(prefix) {
            Some(first) => Block::last_of(prefix) == Some(first),
            None => prefix.contains(&b'/'),
        },
        Partition::Columns(count) => leading_columns(prefix, count).is_some(),
    };
    is_decided.then(|| slot_of(partition, prefix))
}

/// Returns the slots that the keys in a range can have, of which there is at least one, or `None`
/// if they can be in any slot. A slot may be listed more than once.
#[must_use]
pub fn slots_of_range(partition: Partition, keys: &KeyRange) -> Option<Vec<Slot>> {
    if let Some(key) = keys.only_key() {
        return Some(vec![slot_of(partition, key)]);
    }
    // The index of a service may be listed with the rule of its table, so only a prefix is trusted.
    let bounds =
        keys.from.as_deref().zip(keys.to.as_deref()).filter(|_| !partition.has_components());
    let implied = bounds.map(|(from, to)| common_prefix(from, to)).unwrap_or_default();
    let prefix: &[u8] = if implied.len() > keys.prefix.len() { implied } else { &keys.prefix };
    if let Some(slot) = slot_of_prefix(partition, prefix) {
        return Some(vec![slot]);
    }
    if partition != Partition::Integer {
        return None;
    }
    let first = keys.from.as_deref().and_then(Block::of).max(Block::of(prefix))?;
    let ends = [keys.to.as_deref().and_then(Block::of), Block::last_of(prefix)];
    let blocks = first.through(ends.into_iter().flatten().min()?);
    blocks.clone().nth(BLOCKS_MAX).is_none().then(|| blocks.map(Block::slot).collect())
}

/// Returns a prefix of all keys with `from <= key < to`.
fn common_prefix<'k>(from: &'k [u8], to: &[u8]) -> &'k [u8] {
    let length = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    // The keys with the prefix `a/` end at `a0`.
    let next = from.get(length).and_then(|byte| byte.checked_add(1));
    let ends_prefix = next.is_some_and(|next| to.get(length..) == Some(&[next][..]));
    from.get(..length + usize::from(ends_prefix)).unwrap_or_default()
}

/// Returns the part of a key that is hashed, unless it is a block of integers.
fn partition_key(partition: Partition, key: &[u8]) -> Cow<'_, [u8]> {
    let before = |delimiter| key.split(|byte| *byte == delimiter).next().unwrap_or(key);
    Cow::Borrowed(match partition {
        Partition::WholeKey => key,
        Partition::Before(delimiter) => before(delimiter),
        Partition::SECOND_COMPONENT => key.split(|byte| *byte == 0).nth(1).unwrap_or(key),
        Partition::FirstBytes(count) => key.get(..usize::from(count)).unwrap_or(key),
        Partition::HashTag => hash_tag(key).unwrap_or(key),
        Partition::Slot(_) => &[],
        Partition::Integer => before(b'/'),
        Partition::Columns(count) => return leading_columns(key, count).unwrap_or(key.into()),
    })
}

/// Returns the part between the first `{` and the next `}`, unless it is empty. See "Hash tags" in
/// the Redis Cluster specification.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|byte| *byte == b'{')?;
    let rest = key.get(open + 1..)?;
    let close = rest.iter().position(|byte| *byte == b'}')?;
    rest.get(..close).filter(|tag| !tag.is_empty())
}

/// CRC-16/XMODEM: polynomial 0x1021, initial value 0, not reflected.
#[must_use]
pub fn crc16(bytes: &[u8]) -> u16 {
    // The four lookups of a step do not depend on each other, so they run in parallel.
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0, |crc: u16, [a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        entry::<3>(high ^ a) ^ entry::<2>(low ^ b) ^ entry::<1>(*c) ^ entry::<0>(*d)
    });
    rest.iter().fold(crc, |crc, byte| {
        let [high, _] = crc.to_be_bytes();
        (crc << 8) ^ entry::<0>(high ^ byte)
    })
}

/// Returns the checksum of a byte that is followed by `ZEROS` zero bytes.
#[allow(clippy::indexing_slicing, reason = "a byte indexes a table of 256")]
fn entry<const ZEROS: usize>(byte: u8) -> u16 {
    TABLES[ZEROS][usize::from(byte)]
}

static TABLES: [[u16; 256]; 4] = [table(0), table(1), table(2), table(3)];

#[allow(clippy::indexing_slicing, reason = "evaluated at compile time")]
const fn table(zeros: u8) -> [u16; 256] {
    let mut table = [0; 256];
    let mut byte: u16 = 0;
    while byte < 256 {
        let mut crc = byte << 8;
        let mut bit = 0;
        while bit < 8 * (zeros + 1) {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        table[byte as usize] = crc;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_checksum_is_the_one_that_the_redis_cluster_specification_tests() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // As `CLUSTER KEYSLOT` of redis-server 7.0 answers.
        for (key, slot) in [
            (&b"foo"[..], 12_182),
            (b"bar", 5_061),
            (b"", 0),
            (b"{user1000}.following", 3_443),
            (b"{user1000}.followers", 3_443),
        ] {
            assert_eq!(slot_of(Partition::HashTag, key).get(), slot);
        }
    }

    #[test]
    fn each_rule_takes_its_part_of_the_key() {
        for (rule, key, part) in [
            (Partition::WholeKey, "a/b", "a/b"),
            (Partition::Before(b'/'), "a/b/c", "a"),
            (Partition::Before(b'/'), "abc", "abc"),
            (Partition::Before(b'/'), "/abc", ""),
            (Partition::SECOND_COMPONENT, "a\0b\0c\0", "b"),
            (Partition::SECOND_COMPONENT, "abc", "abc"),
            (Partition::FirstBytes(2), "abc", "ab"),
            (Partition::FirstBytes(2), "a", "a"),
            (Partition::HashTag, "x{a}y{b}", "a"),
            (Partition::HashTag, "foo{}{bar}", "foo{}{bar}"),
            (Partition::HashTag, "foo{{bar}}zap", "{bar"),
            (Partition::HashTag, "foo{bar", "foo{bar"),
        ] {
            assert_eq!(partition_key(rule, key.as_bytes()), part.as_bytes(), "{rule} of {key}");
        }
    }

    proptest! {
        #[test]
        fn keys_with_one_partition_key_share_a_slot(tag in "[a-z]{1,5}", a in "[a-z]*", b in "[a-z]*") {
            let with = |rest: &str| format!("{{{tag}}}{rest}");
            prop_assert_eq!(
                slot_of(Partition::HashTag, with(&a).as_bytes()),
                slot_of(Partition::HashTag, with(&b).as_bytes())
            );
        }

        #[test]
        fn keys_with_a_deciding_prefix_share_its_slot(prefix in "[a-c{}/]{0,8}", rest in "[a-c{}/]{0,8}") {
            let rules = [
                Partition::WholeKey,
                Partition::Before(b'/'),
                Partition::FirstBytes(3),
                Partition::HashTag,
            ];
            for rule in rules {
                if let Some(slot) = slot_of_prefix(rule, prefix.as_bytes()) {
                    prop_assert_eq!(slot_of(rule, format!("{prefix}{rest}").as_bytes()), slot, "{}", rule);
                }
            }
        }

        #[test]
        fn the_table_gives_what_dividing_bit_by_bit_gives(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut crc: u16 = 0;
            for byte in &bytes {
                crc ^= u16::from(*byte) << 8;
                for _ in 0..8 {
                    crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
                }
            }
            prop_assert_eq!(crc16(&bytes), crc);
        }
    }
}
