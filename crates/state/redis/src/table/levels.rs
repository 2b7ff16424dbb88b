//! The command table as a command list of a given feature level sees it.
//!
//! A list from an earlier level must get the replies that a node of that time gives. Scripts can act
//! on errors, and even the size of a reply to COMMAND decides whether the later commands of its log
//! entry run.

use breccia_types::Level;

use super::{Spec, all, find};
use crate::{connection, functions, geo, hashes, keys, messages, server, sorted_sets};

/// How a feature level changed the table.
struct Change {
    level: Level,
    added: &'static [&'static [Spec]],
    /// The earlier definitions of the commands that it changed.
    legacy: &'static [&'static [Spec]],
}

/// In the order of their levels.
const CHANGES: &[Change] = &[
    Change {
        level: Level::REFERENCE_LUA,
        added: &[geo::COMMANDS, server::SNAPSHOTS, server::latency::COMMANDS],
        legacy: &[
            sorted_sets::LEGACY,
            keys::dump::LEGACY,
            keys::object::LEGACY,
            connection::client::LEGACY,
        ],
    },
    Change {
        level: Level::STANDALONE_REDIS,
        added: &[messages::monitor::COMMANDS],
        legacy: &[server::sentinel::LEGACY],
    },
    Change {
        level: Level::REDIS_FUNCTIONS,
        added: &[hashes::expiry::COMMANDS],
        legacy: &[functions::LEGACY, connection::client::WITHOUT_TRACKING],
    },
    Change { level: Level::SAFE_DEFAULTS, added: &[], legacy: &[keys::object::NEVER_IDLE] },
];

/// The command of this name, in any case, at a feature level.
pub(crate) fn find_at(name: &[u8], level: Level) -> Option<&'static Spec> {
    definition_at(find(name)?.1, level)
}

/// All commands of a feature level, in the order in which COMMAND reports them.
pub(crate) fn all_at(level: Level) -> impl Iterator<Item = &'static Spec> {
    all().filter_map(move |spec| definition_at(spec, level))
}

fn definition_at(spec: &'static Spec, level: Level) -> Option<&'static Spec> {
    let among = |parts: &[&'static [Spec]]| {
        parts.iter().copied().flatten().find(|other| other.name == spec.name)
    };
    for change in CHANGES.iter().filter(|change| level < change.level) {
        if among(change.added).is_some() {
            return None;
        }
        if let Some(legacy) = among(change.legacy) {
            return Some(legacy);
        }
    }
    Some(spec)
}
