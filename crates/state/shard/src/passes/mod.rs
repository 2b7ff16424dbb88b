//! Passes over the rows of a table: non-atomic updates and deletions, and the phases of schema
//! changes.
//!
//! The [table rules](crate::rules) start and stop a *phase* of a pass in every shard. The leader
//! divides it into [pages](Page), and each replica evaluates a page against its current rows. A
//! page commits together with the cursor and the counts, and has no effect unless it begins at the
//! cursor. No row is therefore changed or counted twice, whichever leader proposes the page.
//!
//! ```text
//! `Pd` | phase u64 BE   the definition
//! `Ps` | phase u64 BE   version u8 = 1 | the progress as JSON
//! ```

mod apply;
mod claims;
mod definition;
mod page;
mod plan;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use breccia_store::{StoreError, Transaction};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::apply::REPORTED_CHARS_MAX;
pub use self::claims::PageClaims;
pub use self::definition::{BulkEdit, Definition, PassKind, PassRange, Work};
pub use self::page::{Page, PassService, SERVICE_ID};
pub use self::plan::{PassRow, RowEvaluator, RowPage};
pub use self::progress::{PassEnd, Position, Progress};
use crate::base64_text;

/// The number of rows after which a page ends. Writes to the shard wait while a page is applied.
/// Replicas must agree on this limit and the next two, so a change needs a feature level.
pub const PAGE_ROWS_MAX: usize = 8_192;
/// The size of the rows read, or of those written, after which a page ends.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// The most rows that a failure names.
pub const VIOLATIONS_MAX: usize = 5;

const DEFINITIONS: &[u8] = b"Pd";
const PROGRESS: &[u8] = b"Ps";

/// The id of a phase: the revision of the table rules that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PhaseId(pub u64);

/// A phase of a pass in the table rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassRule {
    /// The encoded [`Definition`].
    #[serde(with = "base64_text")]
    pub definition: Bytes,
    /// Whether shards must apply no more pages. They keep their counts until the rule is removed.
    pub is_stopped: bool,
}

impl PhaseId {
    /// Returns the read request for a shard's [`Progress`].
    #[must_use]
    pub fn request(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn record_name(self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.0.to_be_bytes()].concat()
    }
}

/// Starts the new phases, stops the stopped ones, and forgets those that are no longer listed.
pub(crate) fn install(
    transaction: &mut Transaction<'_>,
    wanted: &BTreeMap<PhaseId, PassRule>,
) -> Result<(), StoreError> {
    for phase in installed(transaction)?.into_iter().filter(|it| !wanted.contains_key(it)) {
        transaction.delete_own(&phase.record_name(DEFINITIONS));
        transaction.delete_own(&phase.record_name(PROGRESS));
    }
    for (&phase, rule) in wanted {
        let mut progress = match Progress::read(transaction, phase)? {
            Some(progress) => progress,
            None => {
                let definition = Definition::of_record(rule.definition.clone())?;
                transaction.put_own(&phase.record_name(DEFINITIONS), rule.definition.to_vec());
                Progress::new(definition.range.from, transaction.timestamp())
            }
        };
        if rule.is_stopped {
            progress.end.get_or_insert(PassEnd::Canceled);
        }
        progress.put(transaction, phase);
    }
    Ok(())
}

/// Clears the counts in one child of a split, so that the sums over all shards stay the same. Both
/// children continue from their parent's cursor.
pub(crate) fn clear_counts(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    for phase in installed(transaction)? {
        if let Some(progress) = Progress::read(transaction, phase)? {
            Progress { rows_read: 0, rows_changed: 0, ..progress }.put(transaction, phase);
        }
    }
    Ok(())
}

fn installed(transaction: &Transaction<'_>) -> Result<Vec<PhaseId>, StoreError> {
    let records = transaction.own_first(PROGRESS, usize::MAX)?;
    let ids = records.iter().filter_map(|(name, _)| name.last_chunk::<8>());
    Ok(ids.map(|id| PhaseId(u64::from_be_bytes(*id))).collect())
}
