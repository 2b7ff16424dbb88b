//! An import that writes only the rows that are absent.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use breccia_node::{ImportedPart, Node};
use breccia_redis::transfer::absent::PartOutcome;
use breccia_types::condition::Condition;
use breccia_types::kv::KvWrite;
use breccia_types::redis::Database;
use breccia_types::{RequestError, Table};
use bytes::Bytes;
use parking_lot::Mutex;

/// The number of collections after which an import forgets what happened to their earlier parts.
const COLLECTIONS_REMEMBERED_MAX: usize = 200_000;

/// The state of an import of absent rows. A row that exists fails with
/// [`RequestError::GuardFailed`].
pub(super) struct IfAbsent {
    node: Node,
    /// The outcome of the first part of each Redis collection, by a digest of its key.
    first_parts: Mutex<HashMap<u64, PartOutcome>>,
    digester: RandomState,
}

impl IfAbsent {
    pub(super) fn new(node: &Node) -> Self {
        Self { node: node.clone(), first_parts: Mutex::default(), digester: RandomState::new() }
    }

    /// Adds the condition to a write. A part of a Redis collection is left to
    /// [`IfAbsent::write_parts`].
    pub(super) fn guard(table: &Table, write: KvWrite) -> Result<KvWrite, RequestError> {
        let reason = match write {
            KvWrite::Put { version: None, .. } => return Ok(write.only_if(Condition::ABSENT)),
            KvWrite::Put { .. } if Database::of_table(table.id).is_some() => return Ok(write),
            KvWrite::Put { .. } => {
                "an import of absent rows cannot write a version, because a later deletion would \
                 hide it; import the row without its version"
            }
            _ => "an import of absent rows cannot delete or merge a row",
        };
        Err(RequestError::InvalidArgument { argument: "row", reason: reason.to_owned() })
    }

    /// Writes parts of collections, and returns their outcomes in order.
    pub(super) async fn write_parts(
        &self,
        table: &Table,
        parts: &[ImportedPart],
    ) -> Vec<Result<(), RequestError>> {
        let outcomes = self.node.redis().import_absent_parts(table, parts).await;
        parts.iter().zip(outcomes).map(|(part, outcome)| self.judge(part, outcome?)).collect()
    }

    /// Rejects a skipped row whose key holds parts from this import. An export has such a row if
    /// the key was replaced while its parts were being read, so those parts are incomplete.
    pub(super) fn check_skipped(&self, key: &Bytes) -> Result<(), RequestError> {
        let first = self.first_parts.lock().get(&self.digester.hash_one(key)).copied();
        if !matches!(first, Some(PartOutcome::Started | PartOutcome::Continued)) {
            return Ok(());
        }
        let reason = "it replaces earlier parts of its key, which may be incomplete and were \
                      written; delete the key, and import only this row";
        Err(RequestError::InvalidArgument { argument: "row", reason: reason.to_owned() })
    }

    /// Checks that either all parts of a collection are written or none is.
    fn judge(&self, part: &ImportedPart, outcome: PartOutcome) -> Result<(), RequestError> {
        use PartOutcome::{Continued, Occupied, Skipped, Started, Written};

        let digest = self.digester.hash_one(&part.key);
        let mut first_parts = self.first_parts.lock();
        let first = first_parts.get(&digest).copied();
        if first.is_none() && !matches!(outcome, Written | Skipped) {
            if first_parts.len() >= COLLECTIONS_REMEMBERED_MAX {
                first_parts.clear();
            }
            first_parts.insert(digest, outcome);
        }
        match (first, outcome) {
            (Some(_), Started) | (Some(Started | Continued), Occupied) => {
                let reason = "another client or row changed the key during the import, so the \
                              collection is incomplete; delete the key, and import it again";
                Err(RequestError::InvalidArgument { argument: "row", reason: reason.to_owned() })
            }
            (_, Skipped | Occupied) => Err(RequestError::GuardFailed { index: 0 }),
            (_, Written | Started | Continued) => Ok(()),
        }
    }
}
