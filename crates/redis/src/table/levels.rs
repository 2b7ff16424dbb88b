//! The command table as a command list of a given feature level sees it.
//!
//! A list from before [`Level::REFERENCE_LUA`] must get the replies that a node of that time gives.
//! Scripts can act on errors, and even the size of a reply to COMMAND decides whether the later
//! commands of its log entry run.

use breccia_types::Level;

use super::{Spec, all, find};
use crate::{connection, geo, keys, server, sorted_sets};

/// The commands that [`Level::REFERENCE_LUA`] added.
const ADDED: &[&[Spec]] = &[geo::COMMANDS, server::SNAPSHOTS, server::latency::COMMANDS];
/// The earlier definitions of the commands that [`Level::REFERENCE_LUA`] changed.
const LEGACY: &[&[Spec]] =
    &[sorted_sets::LEGACY, keys::dump::LEGACY, keys::object::LEGACY, connection::client::LEGACY];

/// The command of this name, in any case, at a feature level.
pub(crate) fn find_at(name: &[u8], level: Level) -> Option<&'static Spec> {
    definition_at(find(name)?.1, level)
}

/// All commands of a feature level, in the order in which COMMAND reports them.
pub(crate) fn all_at(level: Level) -> impl Iterator<Item = &'static Spec> {
    all().filter_map(move |spec| definition_at(spec, level))
}

fn definition_at(spec: &'static Spec, level: Level) -> Option<&'static Spec> {
    if level >= Level::REFERENCE_LUA {
        return Some(spec);
    }
    let among = |parts: &[&'static [Spec]]| {
        parts.iter().copied().flatten().find(|other| other.name == spec.name)
    };
    among(ADDED).is_none().then(|| among(LEGACY).unwrap_or(spec))
}
