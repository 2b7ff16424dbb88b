//! Turns the few keys of a join's build side into lookups by key, key prefix or index.
//!
//! The sieves stay in the request, so a shard that decides to scan still omits the other rows.

use std::collections::BTreeMap;

use breccia_lookup::limits::LOOKUP_KEY_BYTES_MAX;
use breccia_types::Index;
use breccia_types::reduce::KeyRange;

use super::Gatherer;
use crate::cut::StagePlan;
use crate::limits::{JOIN_LOOKUP_KEYS_MAX, LOOKUP_ENTRIES_MAX, SCANNED_ROWS_PER_SEEK};
use crate::lookup::{Choice, Condition, one_of, selection};
use crate::ranges::KeySet;
use crate::sieve::Sieve;
use crate::stage::Stage;
use crate::statistics::keys_of;
use crate::typed::PrimaryKey;
use crate::view::View;

impl Gatherer {
    /// Returns the stage with lookups for the keys of some sieves, if those are cheaper than a scan.
    pub(super) fn looking_up(&self, stage: &Stage, sieves: &[Sieve]) -> Option<Stage> {
        let plan = stage.plan().ok()?;
        let table = &plan.scan.table;
        // Without snapshots, a shard could be split after it has been chosen.
        let may_look_up = sieves.iter().any(|sieve| sieve.values.is_some())
            && self.snapshots_of(table).is_some()
            && plan.scan.view == View::Present
            && plan.scan.has_plain_keys()
            && !plan.keys.are_single_keys();
        let indexes = may_look_up.then(|| self.node.catalog().searchable_indexes(table.id))?;
        let conditions = conditions(plan, sieves, &indexes);
        let by_key = conditions.iter().find_map(|condition| self.by_key(stage, plan, condition));
        by_key.or_else(|| {
            let shards = self.shards_of(table, &[KeyRange::default()]).len();
            let choices = conditions.iter().map(|it| Choice::new(table, &indexes, it, None));
            let is_cheap =
                |it: &Choice| it.is_narrow() && self.is_cheap(stage, it.ranges() * shards);
            choices.flatten().find(is_cheap).map(|choice| stage.clone().with_choice(choice))
        })
    }

    fn by_key(&self, stage: &Stage, plan: &StagePlan, condition: &Condition) -> Option<Stage> {
        let key = plan.scan.typed.as_deref().and_then(PrimaryKey::of);
        let access = key.and_then(|key| key.access(condition, None, LOOKUP_KEY_BYTES_MAX));
        let bounds = access.map(|it| it.keys).into_iter().chain(KeySet::of_condition(condition));
        let keys = bounds.fold(KeySet::clone(&plan.keys), |keys, bound| keys.and(&bound));
        let ranges = (keys != *plan.keys).then(|| keys.ranges())?;
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        let mut seeks = 0;
        for range in &ranges {
            for shard in self.shards_of(&plan.scan.table, std::slice::from_ref(range)) {
                shares.entry(shard).or_default().push(range);
                seeks += 1;
            }
            self.is_cheap(stage, seeks).then_some(())?;
        }
        let stage = stage.clone().seeking(&shares);
        Some(if keys.are_single_keys() { stage.without_lookup() } else { stage })
    }

    /// Whether this many seeks in all shards together are cheaper than the scan of a stage.
    fn is_cheap(&self, stage: &Stage, seeks: usize) -> bool {
        let samples = self.samples.lock();
        let mut own = samples.range((stage.number(), 0)..(stage.number() + 1, 0));
        let size = own.find_map(|(_, size)| *size);
        seeks <= LOOKUP_ENTRIES_MAX
            && size.is_none_or(|size| (seeks * SCANNED_ROWS_PER_SEEK) as f64 <= size.read)
    }
}

/// The conditions that a lookup may use, with the narrowest first: the stage's own with the keys of
/// all sieves, unless those have too many combinations, and with the keys of each sieve.
fn conditions(plan: &StagePlan, sieves: &[Sieve], indexes: &[Index]) -> Vec<Condition> {
    let mut columns = keys_of(&plan.scan).concat();
    columns.extend(indexes.iter().flat_map(|index| &index.columns).map(|it| it.name.clone()));
    let mut lists = Vec::from_iter(sieves.iter().filter_map(|sieve| {
        let source = plan.scan.sources.get(sieve.column)?;
        let values =
            sieve.values.as_deref().filter(|_| columns.iter().any(|it| it == source.name()))?;
        Some((values.len(), one_of(plan, sieve.column, values)?))
    }));
    lists.sort_by_key(|(count, _)| *count);
    let combinations = lists.iter().fold(1, |product: usize, it| product.saturating_mul(it.0));
    let mut lists = Vec::from_iter(lists.into_iter().map(|(_, list)| list));
    if lists.len() > 1 && combinations <= JOIN_LOOKUP_KEYS_MAX {
        lists.insert(0, Condition::All(lists.clone()));
    }
    lists.into_iter().map(|list| Condition::All(vec![selection(plan).0, list])).collect()
}
