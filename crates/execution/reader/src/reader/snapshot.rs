//! Checks that the rounds of a statement have read one snapshot, and pins one if they have not.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_lookup::{Refusal, Reply, Request, Selected};
use breccia_node::{Consistency, Node, Snapshots};
use breccia_shard::unique::ENTRIES;
use breccia_types::ShardId;
use breccia_types::reduce::{KeyRange, Scope};
use breccia_types::validity::Validity;

use super::NodeReader;

/// The attempts to read the present states, which cost a third of a read over pins.
const ATTEMPTS_MAX: u8 = 2;
/// How long a request for pins may take before the analytical engine takes over.
const PINNED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Consistent {
    /// The states of the present answers, and when the first was requested.
    validity: Validity,
    began: Option<Instant>,
    first_shard: Option<ShardId>,
    has_several_shards: bool,
    failures: u8,
    /// The shards that the statement has needed since it began to pin.
    shards: BTreeSet<ShardId>,
    snapshots: Option<Snapshots>,
    is_outgrown: bool,
}

impl Consistent {
    /// Forgets the states of the present answers.
    pub(super) fn start_over(&mut self) {
        (self.validity, self.began, self.first_shard) = Default::default();
        (self.has_several_shards, self.is_outgrown) = (false, false);
    }

    pub(super) fn begin(&mut self) {
        self.began.get_or_insert_with(Instant::now);
    }

    pub(super) fn add(&mut self, selected: &Selected) {
        self.validity = self.validity.and(selected.validity);
        for (shard, _) in &selected.stamps {
            self.has_several_shards |= self.first_shard.get_or_insert(*shard) != shard;
        }
    }

    /// Whether the answers so far form one snapshot, or need not.
    pub(super) fn check(&mut self, node: &Node) -> bool {
        let took = self.began.filter(|_| self.has_several_shards).map(|it| it.elapsed());
        let shards = 1 + usize::from(self.has_several_shards);
        let is_valid = self.validity.is_snapshot(shards, took.unwrap_or_default())
            || matches!(node.consistency(), Consistency::Stale { .. });
        self.failures += u8::from(!is_valid);
        is_valid
    }

    /// Makes all reads use pins, which alone can include a transaction's spills.
    pub(super) const fn pin(&mut self) {
        self.failures = ATTEMPTS_MAX;
    }

    pub(super) const fn is_pinning(&self) -> bool {
        self.failures >= ATTEMPTS_MAX
    }

    /// Whether the last read has failed only because it needs more pins than the earlier ones.
    pub(super) const fn is_outgrown(&self) -> bool {
        self.is_outgrown
    }
}

impl NodeReader {
    pub(super) async fn select_pinned(
        &mut self,
        request: &Request,
        within: Option<Duration>,
    ) -> Reply {
        let scope = Scope { within: within.unwrap_or(PINNED_WITHIN), ..Scope::default() };
        let tables = Vec::from_iter(self.tables.iter().map(|(table, _)| Arc::clone(table)));
        let Consistent { shards, snapshots, is_outgrown, .. } = &mut self.consistent;
        let known = shards.len();
        shards.extend(request.shards.iter().map(|(shard, _)| *shard));
        if shards.len() > known && snapshots.take().is_some() {
            *is_outgrown = true;
            return Err(Refusal::Unsupported);
        }
        let snapshots = match snapshots {
            Some(snapshots) => snapshots,
            none => {
                let shards = Vec::from_iter(shards.iter().copied());
                let scans = self.node.scans();
                let has_entries = tables.iter().any(|table| scans.has_unique_entries(table.id));
                let ids =
                    tables.iter().map(|it| it.id).chain(has_entries.then_some(ENTRIES.table.id));
                let ranges = ids.map(|id| (id, KeyRange::default())).collect();
                let taken =
                    Snapshots::take_ranges(&self.node, (&tables, ranges), &shards, &scope).await;
                none.insert(taken.or(Err(Refusal::Unsupported))?)
            }
        };
        snapshots.select(tables.first().ok_or(Refusal::Unsupported)?, request, &scope).await
    }
}
