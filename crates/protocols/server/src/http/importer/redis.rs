//! Writes the rows of an import into a Redis database, where a row with a version is a part of a
//! collection.

use std::collections::HashMap;

use breccia_node::ImportedPart;
use breccia_types::RequestError;
use breccia_types::kv::{Expiry, KvWrite};
use bytes::Bytes;

use super::batch::Destination;

/// Makes one attempt to write the rows, and returns their outcomes in order.
pub(super) async fn write(
    destination: &Destination,
    writes: Vec<KvWrite>,
) -> Vec<Result<(), RequestError>> {
    let Destination { node, table, .. } = destination;
    if !writes.iter().any(|write| matches!(write, KvWrite::Put { version: Some(_), .. })) {
        writes.iter().filter_map(KvWrite::key).for_each(|key| destination.continuity.forget(key));
        return node.write_many(table, writes).await.into_iter().map(|it| it.map(drop)).collect();
    }
    let mut outcomes = Vec::with_capacity(writes.len());
    let mut group = Group::default();
    for write in writes {
        let key = write.key().cloned().unwrap_or_default();
        let is_part = matches!(write, KvWrite::Put { version: Some(_), .. });
        if group.keys.get(&key).is_some_and(|has_parts| *has_parts != is_part) {
            outcomes.extend(std::mem::take(&mut group).write(destination).await);
        }
        group.keys.insert(key, is_part);
        group.is_part.push(is_part);
        match write {
            KvWrite::Put { key, value: part, expiry, version: Some(version), .. } => {
                let expires_at = match expiry {
                    Expiry::Never => None,
                    Expiry::After(duration) => Some(node.clock().now().saturating_add(duration)),
                    Expiry::At(at) => Some(at),
                };
                group.parts.push(ImportedPart { key, part, version, expires_at });
            }
            other => group.others.push(other),
        }
    }
    outcomes.extend(group.write(destination).await);
    outcomes
}

/// Consecutive rows in which no key has both a part and another write. The parts and the other
/// writes are sent concurrently, so such a key could lose the order of its rows.
#[derive(Default)]
struct Group {
    /// Whether the rows of each key are parts.
    keys: HashMap<Bytes, bool>,
    /// Whether each row is in `parts` or in `others`.
    is_part: Vec<bool>,
    parts: Vec<ImportedPart>,
    others: Vec<KvWrite>,
}

impl Group {
    async fn write(self, destination: &Destination) -> Vec<Result<(), RequestError>> {
        let Destination { node, table, if_absent, .. } = destination;
        self.others
            .iter()
            .filter_map(KvWrite::key)
            .for_each(|key| destination.continuity.forget(key));
        let parts = async {
            match if_absent {
                Some(if_absent) => if_absent.write_parts(table, &self.parts).await,
                None => {
                    node.redis()
                        .import_more_parts(table, &self.parts, &destination.continuity)
                        .await
                }
            }
        };
        let (parts, others) = tokio::join!(parts, node.write_many(table, self.others));
        let (mut parts, mut others) = (parts.into_iter(), others.into_iter());
        let outcome = |is_part| if is_part { parts.next() } else { Some(others.next()?.map(drop)) };
        self.is_part.into_iter().filter_map(outcome).collect()
    }
}
