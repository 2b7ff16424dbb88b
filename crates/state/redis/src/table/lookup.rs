//! Finding a command by its name.

use std::sync::LazyLock;

use super::Spec;
use crate::{
    bits, connection, functions, geo, hashes, hyperloglog, keys, lists, messages, scripts, server,
    sets, sorted_sets, streams, strings, tables, tracking, transfer, upkeep,
};

/// The parts of the table, in the order in which COMMAND reports them.
const PARTS: &[&[Spec]] = &[
    strings::get::COMMANDS,
    strings::set::COMMANDS,
    strings::edit::COMMANDS,
    strings::increment::COMMANDS,
    strings::lcs::COMMANDS,
    bits::COMMANDS,
    bits::combine::COMMANDS,
    bits::field::COMMANDS,
    hyperloglog::COMMANDS,
    hashes::COMMANDS,
    hashes::expiry::COMMANDS,
    lists::COMMANDS,
    lists::pop::COMMANDS,
    sets::COMMANDS,
    sorted_sets::COMMANDS,
    sorted_sets::range::COMMANDS,
    sorted_sets::pop::COMMANDS,
    sorted_sets::combine::COMMANDS,
    geo::COMMANDS,
    streams::COMMANDS,
    keys::COMMANDS,
    keys::sort::COMMANDS,
    keys::rename::COMMANDS,
    keys::dump::COMMANDS,
    keys::object::COMMANDS,
    keys::expire::COMMANDS,
    keys::keyspace::COMMANDS,
    keys::keyspace::OF_SERVER,
    connection::COMMANDS,
    connection::access::COMMANDS,
    server::acl::COMMANDS,
    connection::OF_CLUSTER,
    connection::client::COMMANDS,
    server::COMMANDS,
    server::SNAPSHOTS,
    server::latency::COMMANDS,
    server::WAIT,
    server::command::COMMANDS,
    server::cluster::COMMANDS,
    server::sentinel::COMMANDS,
    connection::transaction::COMMANDS,
    messages::COMMANDS,
    messages::monitor::COMMANDS,
    scripts::COMMANDS,
    tables::FUNCTIONS,
    functions::COMMANDS,
    tables::COMMANDS,
];

/// The commands that only nodes send to shards.
const INTERNAL: &[&[Spec]] = &[
    upkeep::COMMANDS,
    transfer::COMMANDS,
    connection::transaction::INTERNAL,
    tracking::shard::COMMANDS,
];

/// The internal command of this name.
pub(crate) fn find_internal(name: &[u8]) -> Option<&'static Spec> {
    INTERNAL.iter().copied().flatten().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// All commands, in the order in which COMMAND reports them.
pub(crate) fn all() -> impl Iterator<Item = &'static Spec> {
    PARTS.iter().copied().flatten()
}

/// The command of this name, in any case, and its position among all. Nothing is allocated.
pub(crate) fn find(name: &[u8]) -> Option<(usize, &'static Spec)> {
    let mut place = hash(name);
    // Half of the buckets are empty, so this ends.
    loop {
        let bucket = BUCKETS.get(place % BUCKET_COUNT)?.as_ref()?;
        if bucket.spec.name.as_bytes().eq_ignore_ascii_case(name) {
            return Some((bucket.position, bucket.spec));
        }
        place += 1;
    }
}

/// The name of the command at a position.
pub(crate) fn name_at(position: usize) -> Option<&'static str> {
    all().nth(position).map(|spec| spec.name)
}

const BUCKET_COUNT: usize = 1_024;

struct Bucket {
    position: usize,
    spec: &'static Spec,
}

static BUCKETS: LazyLock<Vec<Option<Bucket>>> = LazyLock::new(|| {
    let mut buckets: Vec<Option<Bucket>> = Vec::new();
    buckets.resize_with(BUCKET_COUNT, || None);
    for (position, spec) in all().enumerate() {
        let mut place = hash(spec.name.as_bytes());
        while let Some(bucket) = buckets.get_mut(place % BUCKET_COUNT) {
            if bucket.is_none() {
                *bucket = Some(Bucket { position, spec });
                break;
            }
            place += 1;
        }
    }
    buckets
});

/// A case-insensitive hash.
fn hash(name: &[u8]) -> usize {
    let mix = |hash: usize, byte: &u8| (hash ^ usize::from(byte | 0x20)).wrapping_mul(0x0100_0193);
    let hash = name.iter().fold(name.len(), mix);
    (hash ^ (hash >> 15)) % BUCKET_COUNT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        assert!(all().count() * 2 <= BUCKET_COUNT);
        for (position, spec) in all().enumerate() {
            for name in [spec.name.to_owned(), spec.name.to_uppercase()] {
                let (found, row) = find(name.as_bytes()).expect(&name);
                assert_eq!((found, row.name), (position, spec.name));
            }
        }
        for name in ["", "g", "gett", "foo", "client|id", "\u{0}"] {
            assert!(find(name.as_bytes()).is_none(), "{name}");
        }
    }

    #[test]
    fn subcommands_carry_their_containers_name_and_help() {
        for container in all().filter(|spec| !spec.subcommands().is_empty()) {
            assert!(container.subcommand(b"HELP").is_some(), "{}", container.name);
            for sub in container.subcommands() {
                assert_eq!(sub.name, format!("{}|{}", container.name, sub.own_name()));
            }
        }
    }

    #[test]
    fn no_command_waits_for_a_level_that_this_build_does_not_know() {
        for spec in all() {
            let level = crate::table::applied(spec.name.as_bytes()).map(|(level, _)| level);
            assert!(
                level <= Some(breccia_types::Level::KNOWN),
                "{}: raise Level::KNOWN",
                spec.name
            );
        }
    }

    /// In the table of its first section.
    #[test]
    fn the_manual_names_every_command_and_no_other() {
        let page = include_str!("../../../../../docs/redis.md");
        let table = page.split("\n## ").nth(1).expect("a section of commands");
        let cells =
            table.lines().filter(|line| line.starts_with("| ")).flat_map(|line| line.split('`'));
        let named = cells.filter(|cell| cell.len() > 2 && cell.bytes().all(is_of_name));
        let mut named: Vec<_> = named.map(str::to_lowercase).collect();
        named.sort_unstable();
        let mut known: Vec<_> = all().map(|spec| spec.name.to_owned()).collect();
        known.sort_unstable();
        assert_eq!(named, known);
    }

    fn is_of_name(byte: u8) -> bool {
        byte.is_ascii_uppercase() || matches!(byte, b'.' | b'_')
    }
}
