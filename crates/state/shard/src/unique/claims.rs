//! Builds the steps by which a transaction claims or removes entries.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use breccia_ring::slot_of;
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent};
use breccia_types::transaction::Step;
use bytes::Bytes;

use super::{ENTRIES, EntryId, Location, UNCLAIMED, UniqueTable, UniqueTables};
use crate::transactions::PlacedStep;

static STORE: LazyLock<Arc<Action>> = LazyLock::new(|| {
    let if_present = IfPresent::Replace;
    Arc::new(Action { if_absent: IfAbsent::Insert, if_present, ..Action::default() })
});
static DELETE: LazyLock<Arc<Action>> =
    LazyLock::new(|| Arc::new(Action { if_present: IfPresent::Delete, ..Action::default() }));

/// An entry, and the row that it names or is to name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The entry.
    pub entry: EntryId,
    /// The row's key.
    pub key: Bytes,
}

/// Why entries are claimed.
#[derive(Debug, Clone, Copy)]
pub enum Purpose<'a> {
    /// The transaction gives the rows their values.
    Write {
        /// The constraints in which a conflict with a stored row only fails a guard.
        arbiters: &'a [u32],
        /// Whether that holds for all constraints in this attempt.
        is_tentative: bool,
    },
    /// The rows had their values in a snapshot. They need no locks, because a row that has changed
    /// since only gets a stale entry. Every conflict only fails a guard.
    Build,
}

/// Two rows that compete for a value.
#[derive(Debug)]
pub struct Conflict {
    /// The claim that cannot be granted.
    pub claim: Claim,
    /// The key of the other row that has the value.
    rival: Bytes,
}

/// A row that must not have the value of a claim.
struct Rival<'c> {
    claim: &'c Claim,
    table: &'c UniqueTable,
    key: &'c Bytes,
    is_final: bool,
}

/// Appends the steps for claims. `named` has the row that each of their entries names now. Returns
/// the conflicts that only fail a guard, by the position of that guard.
pub fn append_claims(
    steps: &mut Vec<PlacedStep>,
    tables: &UniqueTables,
    claims: &[Claim],
    named: &[Option<Bytes>],
    purpose: Purpose<'_>,
) -> BTreeMap<usize, Conflict> {
    let is_write = matches!(purpose, Purpose::Write { .. });
    let mut claimants: BTreeMap<EntryId, &Bytes> = BTreeMap::new();
    let mut stores = Vec::with_capacity(claims.len());
    let mut rivals = Vec::new();
    for (claim, named) in claims.iter().zip(named) {
        let Some(table) = tables.get(&claim.entry.table) else { continue };
        let value = claim.entry.value;
        if is_write {
            push(steps, table.rows, table.guard(&claim.key, Guard::Holds(value)));
        }
        let first = *claimants.entry(claim.entry).or_insert(&claim.key);
        if *first != claim.key {
            // One of these two guards must fail. The shard tells whether the duplicate is real.
            push(steps, table.rows, table.guard(first, Guard::Holds(value)));
            rivals.push(Rival { claim, table, key: first, is_final: is_write });
            continue;
        }
        // A write locks even an entry that names its row, which another row may be taking over.
        if is_write || named.as_ref() != Some(&claim.key) {
            let store = Edit::new(ENTRIES.table, claim.entry.key(), Arc::clone(&STORE));
            let guard = Guard::Value(named.clone());
            stores.push(Edit { row: claim.key.clone(), guard, ..store });
        }
        if let Some(key) = named.as_ref().filter(|key| **key != claim.key) {
            let is_final = match purpose {
                Purpose::Write { arbiters, is_tentative } => {
                    !is_tentative && !arbiters.contains(&value.constraint)
                }
                Purpose::Build => false,
            };
            rivals.push(Rival { claim, table, key, is_final });
        }
    }
    for store in stores {
        push(steps, ENTRIES, store);
    }
    // A shard stops at its first failure, and a conflict that the caller resolves must win.
    rivals.sort_by_key(|rival| rival.is_final);
    let mut conflicts = BTreeMap::new();
    for Rival { claim, table, key, is_final } in rivals {
        let mut edit = table.guard(key, Guard::Lacks(claim.entry.value));
        if is_final {
            edit.action = Arc::clone(&table.rejecting);
            edit.row = claim.key.clone();
        } else {
            conflicts.insert(steps.len(), Conflict { claim: claim.clone(), rival: key.clone() });
        }
        push(steps, table.rows, edit);
    }
    conflicts
}

/// Appends the steps that delete an entry if it is stale. They also guard the row, which could get
/// the value again without changing the entry's bytes.
pub fn append_removal(steps: &mut Vec<PlacedStep>, table: &UniqueTable, stale: &Claim) {
    let delete = Edit::new(ENTRIES.table, stale.entry.key(), Arc::clone(&DELETE));
    push(steps, ENTRIES, Edit { guard: Guard::Value(Some(stale.key.clone())), ..delete });
    push(steps, table.rows, table.guard(&stale.key, Guard::Lacks(stale.entry.value)));
}

impl Conflict {
    /// Returns steps that commit only if both rows have the value at the same instant.
    #[must_use]
    pub fn proof(&self, table: &UniqueTable) -> Vec<PlacedStep> {
        let mut steps = Vec::new();
        for key in [&self.claim.key, &self.rival] {
            push(&mut steps, table.rows, table.guard(key, Guard::Holds(self.claim.entry.value)));
        }
        steps
    }
}

impl UniqueTable {
    /// Returns an edit that only guards a row.
    #[must_use]
    pub fn guard(&self, key: &Bytes, guard: Guard) -> Edit {
        Edit { guard, ..Edit::new(self.rows.table, key.clone(), Arc::clone(&self.guarding)) }
    }
}

fn push(steps: &mut Vec<PlacedStep>, location: Location, edit: Edit) {
    let index = u32::try_from(steps.len()).unwrap_or(UNCLAIMED);
    let slot = slot_of(location.partition, &edit.key);
    steps.push(PlacedStep { index, slot, step: Step::Edit(edit) });
}
