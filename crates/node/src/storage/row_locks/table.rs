//! Decides which open transactions hold the rows and tables of a shard, and which wait for them.
//! This module has no I/O.
//!
//! As in PostgreSQL, a request for a row waits only for holders, whereas `lock table` also holds
//! back later requests.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_lookup::Skipper;
use breccia_shard::transactions::Claim;
use breccia_types::TableId;
use breccia_types::lock::{TableMode, TableModes};
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::holders::Holders;
use super::messages::BequeathedPart;
use super::{Bequest, Granted, LockCall, Owner, Target, Token, Want};

#[derive(Default)]
pub(crate) struct RowLockTable {
    tables: HashMap<TableId, Holders>,
    parts: HashMap<Owner, Part>,
    /// In the order of arrival. An owner has at most one.
    waiters: Vec<Waiter>,
    locks: usize,
}

/// The locks of one owner.
struct Part {
    token: Token,
    since: Instant,
    holds: HashMap<u64, (TableId, Want)>,
    is_committing: bool,
}

struct Waiter {
    request: Request,
    ended: Arc<Notify>,
}

struct Request {
    owner: Owner,
    table: TableId,
    held: TableModes,
    want: Want,
}

impl RowLockTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) const fn locks(&self) -> usize {
        self.locks
    }

    /// Whether a command that has no locks must wait.
    pub(crate) fn blocks(&self, claim: &Claim) -> bool {
        let (Claim::Row { table, .. } | Claim::Range { table, .. } | Claim::Slot { table, .. }) =
            claim;
        self.tables.get(table).is_some_and(|holders| holders.block(claim))
    }

    /// Whether a skipper's request for a row would meet another holder.
    pub(crate) fn is_locked(&self, Skipper { table, owner, mode }: Skipper, key: &[u8]) -> bool {
        let holders = self.tables.get(&table).and_then(|it| it.rows.get(key));
        holders
            .into_iter()
            .flatten()
            .any(|(other, held)| other.id != owner && mode.waits_for(*held))
    }

    /// Whether an owner has all locks that it had when it received a token.
    pub(crate) fn is_intact(&self, owner: Owner, token: Token) -> bool {
        let present = self.parts.get(&owner).map(|part| part.token);
        present.is_some_and(|it| it.id == token.id && it.calls >= token.calls)
    }

    /// Grants what it can. Returns `None` if the owner's locks are lost.
    pub(crate) fn lock(&mut self, call: &LockCall, now: Instant) -> Option<Granted> {
        let owner = call.owner;
        if call.token.is_some_and(|token| !self.is_intact(owner, token)) {
            return None;
        }
        let is_new = !self.parts.contains_key(&owner);
        let new = || Part::new(Token { id: rand::random(), calls: 0 }, now);
        let part = self.parts.entry(owner).or_insert_with(new);
        part.token.calls += 1;
        let token = part.token;
        let mut reply = Granted {
            token,
            wants: Vec::new(),
            blockers: Vec::new(),
            rows: Bytes::new(),
            rounds: Vec::new(),
        };
        let mut held = call.held;
        let queued = self.waiters.iter().position(|it| it.request.owner == owner);
        let earlier = self.waiters.iter().take(queued.unwrap_or(usize::MAX));
        let earlier = Vec::from_iter(earlier.filter_map(|it| it.request.for_table()));
        for want in &call.wants {
            let request = Request { owner, table: call.table.id, held, want: want.clone() };
            let is_held =
                self.parts.get(&owner).is_some_and(|it| it.holds.contains_key(&want.number));
            if is_held || self.obstacles(&request, &earlier).next().is_none() {
                held = held.with(want.target.table_mode());
                self.add(owner, request.table, request.want);
                reply.wants.push(true);
                continue;
            }
            if reply.blockers.is_empty() {
                reply.blockers = self.blockers(&request, &earlier);
            }
            if call.waits {
                self.enqueue(request);
                break;
            }
            reply.wants.push(false);
        }
        if is_new && call.is_fruitless(&reply.wants) {
            self.parts.remove(&owner);
        }
        Some(reply)
    }

    /// Returns what is notified when an owner's present wait ends.
    pub(crate) fn wait_of(&self, owner: Owner) -> Option<Arc<Notify>> {
        let waiter = self.waiters.iter().find(|it| it.request.owner == owner)?;
        Some(Arc::clone(&waiter.ended))
    }

    /// Notes that a command which writes an owner's rows is on its way to the log.
    pub(crate) fn note_commit(&mut self, owner: Owner) {
        self.parts.entry(owner).and_modify(|part| part.is_committing = true);
    }

    /// Releases some locks of an owner, or all, and returns whether it has begun to commit. The
    /// caller must then call [`RowLockTable::serve_waiters`].
    pub(crate) fn release(&mut self, owner: Owner, numbers: Option<&[u64]>) -> bool {
        self.waiters.retain(|Waiter { request, ended }| {
            let ends = request.owner == owner
                && numbers.is_none_or(|it| it.contains(&request.want.number));
            if ends {
                ended.notify_one();
            }
            !ends
        });
        let Some(part) = self.parts.get_mut(&owner) else { return false };
        let is_committing = part.is_committing;
        let released: Vec<_> = match numbers {
            Some(numbers) => numbers.iter().filter_map(|it| part.holds.remove(it)).collect(),
            None => self
                .parts
                .remove(&owner)
                .into_iter()
                .flat_map(|it| it.holds.into_values())
                .collect(),
        };
        self.locks -= released.len();
        for (table, want) in released {
            self.tables.entry(table).and_modify(|holders| holders.remove(owner, want));
        }
        self.tables.retain(|_, holders| !holders.is_empty());
        is_committing
    }

    /// Grants the waiting requests that have no obstacle anymore.
    pub(crate) fn serve_waiters(&mut self) {
        let mut earlier = Vec::new();
        for waiter in std::mem::take(&mut self.waiters) {
            if self.obstacles(&waiter.request, &earlier).next().is_some() {
                earlier.extend(waiter.request.for_table());
                self.waiters.push(waiter);
            } else {
                let Request { owner, table, want, .. } = waiter.request;
                self.add(owner, table, want);
                waiter.ended.notify_one();
            }
        }
    }

    /// The owners whose first call came before a time.
    pub(crate) fn owners_before(&self, time: Instant) -> impl Iterator<Item = Owner> {
        self.parts.iter().filter(move |(_, part)| part.since <= time).map(|(owner, _)| *owner)
    }

    /// Returns all locks. Waiters are omitted, because they ask again.
    pub(crate) fn bequest(&self) -> Bequest {
        let bequeath = |(owner, part): (&Owner, &Part)| BequeathedPart {
            owner: *owner,
            token: part.token,
            holds: part.holds.values().cloned().collect(),
        };
        Bequest(self.parts.iter().map(bequeath).collect())
    }

    /// Builds the table of a shard with these slots. Its parts count as existing `since` then.
    pub(crate) fn inherit(bequest: &Bequest, slots: &RangeInclusive<u16>, since: Instant) -> Self {
        let mut inherited = Self::default();
        for BequeathedPart { owner, token, holds } in &bequest.0 {
            inherited.parts.insert(*owner, Part::new(*token, since));
            for (table, want) in holds {
                if want.target.is_everywhere() || slots.contains(&want.slot.get()) {
                    inherited.add(*owner, *table, want.clone());
                }
            }
        }
        inherited
    }

    fn add(&mut self, owner: Owner, table: TableId, mut want: Want) {
        let part = self.parts.get_mut(&owner).filter(|it| !it.holds.contains_key(&want.number));
        let Some(part) = part else { return };
        // A slice would keep the whole message in memory.
        if let Target::Row(key, _) = &mut want.target {
            *key = Bytes::copy_from_slice(key);
        }
        self.tables.entry(table).or_default().add(owner, &want);
        part.holds.insert(want.number, (table, want));
        self.locks += 1;
    }

    /// A repeated request keeps its place.
    fn enqueue(&mut self, request: Request) {
        if let Some(waiter) = self.waiters.iter_mut().find(|it| it.request.owner == request.owner) {
            if waiter.request.want.number <= request.want.number {
                waiter.request = request;
            }
        } else {
            self.waiters.push(Waiter { request, ended: Arc::default() });
        }
    }

    /// The owners that a request must wait for. `earlier` has the waiting requests for tables.
    fn obstacles<'a>(
        &'a self,
        Request { owner, table, held, want }: &'a Request,
        earlier: &'a [(TableId, Owner, TableMode)],
    ) -> impl Iterator<Item = Owner> + 'a {
        let holders = self.tables.get(table);
        let wanted = want.target.table_mode();
        let waiting = earlier.iter().filter(move |it| it.0 == *table).map(|it| (it.1, it.2));
        // A `lock table` that conflicts with what the owner holds waits for it in some shard.
        let whole = holders.into_iter().flat_map(|it| &it.whole).copied().chain(waiting);
        let whole = whole.filter(move |(_, mode)| !held.exclude(*mode));
        let implied = holders.filter(|_| want.target.is_everywhere());
        let implied = implied.into_iter().flat_map(|it| it.implied.keys()).copied();
        let of_table = whole.chain(implied).filter(move |(_, mode)| mode.conflicts_with(wanted));
        let row = match &want.target {
            Target::Row(key, mode) => holders.and_then(|it| it.rows.get(key)).zip(Some(*mode)),
            Target::Table(_) => None,
        };
        let of_row = row.into_iter().flat_map(|(holders, mode)| {
            holders.iter().filter(move |(_, held)| mode.waits_for(*held)).map(|it| it.0)
        });
        of_table.map(|it| it.0).chain(of_row).filter(move |other| other != owner)
    }

    /// Also names the waiter that will get the row before, so that the answer stays true for longer.
    fn blockers(&self, request: &Request, earlier: &[(TableId, Owner, TableMode)]) -> Vec<u64> {
        let mut blockers = Vec::from_iter(self.obstacles(request, earlier).map(|owner| owner.id));
        if let Target::Row(key, mode) = &request.want.target
            && let Some(holders) = self.tables.get(&request.table).and_then(|it| it.rows.get(key))
            && holders.iter().all(|(owner, _)| *owner != request.owner)
        {
            let ahead = self.waiters.iter().map(|it| &it.request);
            let ahead = ahead.take_while(|it| it.owner != request.owner).filter(|it| {
                it.table == request.table
                    && matches!(&it.want.target, Target::Row(its, other) if its == key && mode.waits_for(*other))
            });
            blockers.extend(ahead.last().map(|it| it.owner.id));
        }
        blockers.sort_unstable();
        blockers.dedup();
        blockers
    }
}

impl Part {
    fn new(token: Token, since: Instant) -> Self {
        Self { token, since, holds: HashMap::new(), is_committing: false }
    }
}

impl Request {
    const fn for_table(&self) -> Option<(TableId, Owner, TableMode)> {
        match self.want.target {
            Target::Table(mode) if !mode.is_weak() => Some((self.table, self.owner, mode)),
            _ => None,
        }
    }
}
