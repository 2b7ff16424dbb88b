//! The names of objects, relative to the store's root.

use breccia_types::{ClusterId, ShardId};

use crate::{Error, hashes};

/// How the name of an attempt's marker begins.
pub(crate) const MARKER_PREFIX: &str = "begun.";

/// Returns the folder that has a folder of records for each backup.
pub(crate) fn backups(cluster: ClusterId) -> String {
    format!("{cluster}/backups")
}

/// Returns the folder that has a folder of pieces for each backup.
pub(crate) fn data(cluster: ClusterId) -> String {
    format!("{cluster}/data")
}

/// Returns the folder with the markers, the lists and `done` of one backup.
pub(crate) fn records(cluster: ClusterId, number: u64) -> String {
    format!("{cluster}/backups/{number}")
}

/// Returns the folder that has an object for each node that a recovery has banned.
pub(crate) fn bans(cluster: ClusterId) -> String {
    format!("{cluster}/banned")
}

/// Returns the folder that has an object for each backup that retention must keep.
pub(crate) fn pins(cluster: ClusterId) -> String {
    format!("{cluster}/pinned")
}

pub(crate) fn pin(cluster: ClusterId, number: u64) -> String {
    format!("{cluster}/pinned/{number}")
}

/// Returns the name of a marker, a list or `done`.
pub(crate) fn record(cluster: ClusterId, number: u64, name: &str) -> String {
    format!("{cluster}/backups/{number}/{name}")
}

pub(crate) fn done(cluster: ClusterId, number: u64) -> String {
    record(cluster, number, "done")
}

pub(crate) fn piece(cluster: ClusterId, number: u64, name: &str) -> String {
    format!("{cluster}/data/{number}/{name}")
}

/// Returns a new name for a list. Even a duplicated upload therefore never overwrites a list.
pub(crate) fn new_list_name(shard: ShardId) -> Result<String, Error> {
    Ok(format!("{shard}.{}", hashes::random()?))
}

/// Parses a cluster's id, but only in the form that names its folder.
pub(crate) fn parse_cluster(name: &str) -> Option<ClusterId> {
    ClusterId::parse(name).filter(|cluster| cluster.to_string() == name)
}

/// Parses a backup's number, but only in the form that names its folder.
pub(crate) fn parse_number(name: &str) -> Option<u64> {
    name.parse().ok().filter(|number: &u64| number.to_string() == name)
}

/// Returns whether `name` is a single, ordinary path component, which cannot leave its directory.
pub(crate) fn is_plain_name(name: &str) -> bool {
    (1..=255).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
