//! Applies the commands that write, prepare, finish and drain spills.

use std::ops::ControlFlow;

use breccia_schema::{committed_revision, is_draft};
use breccia_store::{Bounds, StoreError, StoredRow, Transaction, key, row};
use breccia_types::edit::{Guard, IfPresent};
use breccia_types::kv::{Direction, KvWrite};
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::table::UNIQUE_ENTRIES_TABLE_ID;
use breccia_types::transaction::Step;
use breccia_types::{Slot, Timestamp};
use bytes::Bytes;

use super::records::{decode_versions, encode_versions, raw_key};
use super::{DRAIN_BYTES, Round, Spill, SpillCommand, SpillId, SpillRef, SpillState, Version};
use crate::entries::Encoder;
use crate::transactions::evaluation::{Rows, evaluate_over};
use crate::transactions::{Applier, Attempt, Finish, PlacedStep, Reply, UNLOCKED, Verdict};
use crate::upgrade::level_in;
use crate::{builds, kv};

/// The most spills in one shard, and the most rows that one command drains. Replicas must agree on
/// these limits, so a change needs a feature level.
const SPILLS_MAX: usize = 1_024;
const DRAIN_ROWS: usize = 4_096;

/// The reply to a transaction whose spill the shard has discarded.
const LOST: Reply = Reply::RowChanged { index: UNLOCKED };

impl Applier<'_, '_> {
    pub(in crate::transactions) fn change_spill(
        &mut self,
        command: SpillCommand,
    ) -> Result<Reply, StoreError> {
        match command {
            SpillCommand::Write(round) => return self.write_round(round),
            SpillCommand::Drain(id) => return self.drain(id),
            SpillCommand::Undo(SpillRef { id, undone, .. }) => {
                if let Some(mut spill) = self.open_spill(id) {
                    spill.undone.extend(&undone);
                    self.store_spill(spill);
                }
            }
            SpillCommand::Discard(id) => {
                if self.open_spill(id).is_some() {
                    self.locks.spills_mut().remove(self.transaction, id);
                } else if self.is_orphan(id) {
                    return self.drain(id);
                }
            }
        }
        Ok(Reply::Done { shard: self.shard })
    }

    fn open_spill(&self, id: SpillId) -> Option<Spill> {
        self.locks.spills().get(id).filter(|spill| spill.state == SpillState::Open).cloned()
    }

    fn is_orphan(&self, id: SpillId) -> bool {
        self.locks.spills().get(id).is_some_and(|spill| self.dropped.is_gone(spill.table.id))
    }

    fn store_spill(&mut self, spill: Spill) {
        self.locks.spills_mut().store(self.transaction, spill);
    }

    fn write_round(&mut self, mut round: Round) -> Result<Reply, StoreError> {
        let mut spill = match self.spill_before(&round) {
            Ok(spill) => spill,
            Err(reply) => return Ok(reply),
        };
        if let Some(reply) = self.obstacle(&round.steps, Some(spill.id))? {
            return Ok(reply);
        }
        let rows = self.spilled_rows(&spill, &mut round.steps)?;
        if let Err(reply) = evaluate_over(self.transaction, self.typed, &mut round.steps, rows)? {
            return Ok(reply);
        }
        let mut encoders = self.encoders(&mut spill)?;
        spill.round = round.spill.round;
        let start = self.transaction.savepoint();
        let commands = round.steps.len();
        for PlacedStep { step, .. } in round.steps {
            let Step::Write(write) = step else { continue };
            let bytes = self.store_write(&spill, round.savepoint, write, &mut encoders)?;
            if bytes > TRANSACTION_BYTES_MAX {
                self.transaction.roll_back(start);
                self.transaction.release_savepoints();
                return Ok(Reply::TooLarge { commands, bytes });
            }
        }
        self.transaction.release_savepoints();
        self.store_spill(spill);
        Ok(Reply::Done { shard: self.shard })
    }

    /// Returns the spill that a round continues, or else the reply to that round.
    fn spill_before(&self, round: &Round) -> Result<Spill, Reply> {
        let SpillRef { id, table, round: number, ref undone } = round.spill;
        let spills = self.locks.spills();
        let mut spill = match spills.get(id) {
            _ if round.shard != self.shard => return Err(Reply::Moved),
            Some(it) if it.round >= number => return Err(Reply::Done { shard: self.shard }),
            Some(it) if it.round + 1 == number && it.state == SpillState::Open => it.clone(),
            None if number == 1 && spills.iter().len() >= SPILLS_MAX => return Err(Reply::Busy),
            None if number == 1 => Spill {
                id,
                node: round.node,
                table,
                round: 0,
                undone: undone.clone(),
                state: SpillState::Open,
                revision: None,
                indexes: Vec::new(),
            },
            _ => return Err(LOST),
        };
        spill.undone.extend(undone);
        // The transaction's drafts can read the rows of its earlier rounds.
        if spill.is_undone()
            || spill.revision.map(committed_revision) == round.revision.map(committed_revision)
        {
            spill.revision = round.revision;
        }
        if spill.revision != round.revision {
            return Err(Reply::SchemaChanged { table: table.id });
        }
        Ok(spill)
    }

    /// Returns what earlier rounds have left of the rows of some steps. Nobody else can have changed
    /// these rows, so their tags need no check.
    fn spilled_rows(&self, spill: &Spill, steps: &mut [PlacedStep]) -> Result<Rows, StoreError> {
        let mut rows = Rows::default();
        let get = |raw: &[u8]| self.transaction.get_raw(raw);
        for PlacedStep { step, .. } in steps {
            let Step::Edit(edit) = step else { continue };
            let Some(version) = spill.write_of(edit.table.id, &edit.key, &get)? else {
                // Sweeps ignore locks, so a stale entry can vanish after the claim has read it.
                if edit.table.id == UNIQUE_ENTRIES_TABLE_ID
                    && self.transaction.get(edit.table, &edit.key)?.is_none()
                {
                    edit.guard = Guard::None;
                }
                continue;
            };
            let decode = |stored: Vec<u8>| row::decode(stored.into(), self.transaction.timestamp());
            let found: Option<StoredRow> = version.stored(None).map_or(Ok(None), decode)?;
            rows.insert(edit.table.id, edit.key.clone(), found);
            if matches!(edit.guard, Guard::Tag(_)) {
                edit.guard = Guard::None;
            }
        }
        Ok(rows)
    }

    /// Returns an encoder for each index that the table has had since the spill's first write.
    fn encoders(&self, spill: &mut Spill) -> Result<Vec<Encoder>, StoreError> {
        let level = level_in(self.transaction)?;
        let rule = builds::installed(self.transaction)?.remove(&spill.table.id);
        let Some(mut rule) = rule else {
            spill.indexes.clear();
            return Ok(Vec::new());
        };
        rule.indexes.retain(|index| spill.is_undone() || spill.indexes.contains(&index.id));
        spill.indexes = rule.indexes.iter().map(|index| index.id).collect();
        let encoder = |index| Encoder::new(spill.table, rule.partition, index, level);
        Ok(rule.indexes.iter().map(encoder).collect())
    }

    /// Returns the size of the row's record.
    fn store_write(
        &mut self,
        spill: &Spill,
        savepoint: u64,
        write: KvWrite,
        encoders: &mut [Encoder],
    ) -> Result<usize, StoreError> {
        let Some((table, row_key)) = write.table().zip(write.key().cloned()) else { return Ok(0) };
        let instant = kv::next_instant(self.transaction, table, &row_key)?;
        let version = Version { round: spill.round, write, instant };
        if table == spill.table
            && !encoders.is_empty()
            && let Some(stored) = version.stored(None).map(Bytes::from)
        {
            // A surplus entry is harmless, so those of earlier writes stay.
            for encoder in encoders {
                if let Some(entry) = encoder.entry_of_stored(&row_key, &stored, Timestamp::MIN)? {
                    self.transaction.put_raw(spill.id.key_of(&entry.raw), row::encode(&[], None));
                }
            }
        }
        let raw = spill.id.key_of(&raw_key(table, &row_key));
        let earlier = self.transaction.get_raw(&raw)?;
        let mut versions = earlier.map_or(Ok(Vec::new()), decode_versions)?;
        versions.retain(|it| it.round <= savepoint && !spill.undone.includes(it.round));
        versions.push(version);
        let stored = encode_versions(&versions);
        let bytes = stored.len();
        self.transaction.put_raw(raw, stored);
        Ok(bytes)
    }

    /// Returns the reason why steps must wait for a spill other than `own`, if there is one.
    pub(in crate::transactions) fn spill_obstacle(
        &mut self,
        steps: &[PlacedStep],
        own: Option<SpillId>,
    ) -> Result<Option<Reply>, StoreError> {
        let get = |raw: &[u8]| self.transaction.get_raw(raw);
        for PlacedStep { step, .. } in steps {
            let Some((table, key)) = step.table().zip(step.key()) else { continue };
            for spill in self.locks.spills().on(table.id).filter(|spill| Some(spill.id) != own) {
                let reply = match step {
                    Step::Edit(edit)
                        if edit.action.stores() || edit.action.if_present == IfPresent::Delete =>
                    {
                        Reply::RowChanged { index: UNLOCKED }
                    }
                    Step::Write(_) => Reply::RowChanged { index: UNLOCKED },
                    // This edit only stands for a lock that is compatible with the spill's write.
                    Step::Edit(edit) if edit.guard == Guard::None => continue,
                    // The stored row may have expired, and the spill would bring its value back.
                    Step::Edit(edit)
                        if let Guard::Lacks(value) = edit.guard
                            && self.transaction.get(table, key)?.is_none()
                            && let Some(Version {
                                write: KvWrite::Put { value: row, .. }, ..
                            }) = spill.write_of(table.id, key, &get)?
                            && let Some(codec) = self.typed.codec(table.id)
                            && codec.unique_values(&row).contains(&value) =>
                    {
                        Reply::Conflict
                    }
                    _ if spill.state == SpillState::Open => continue,
                    _ => Reply::Conflict,
                };
                if spill.write_of(table.id, key, &get)?.is_some() {
                    return Ok(Some(reply));
                }
            }
        }
        Ok(None)
    }

    /// Returns the spills as they would be prepared, or else the reason why they cannot be.
    pub(in crate::transactions) fn spills_to_prepare(
        &mut self,
        wanted: &[SpillRef],
    ) -> Result<Result<Vec<Spill>, Reply>, StoreError> {
        let mut spills = Vec::with_capacity(wanted.len());
        for SpillRef { id, table, round, undone } in wanted {
            let table = table.id;
            let revision = self.typed.codec(table).map(|codec| codec.schema().revision);
            let mut spill = match self.locks.spills().get(*id) {
                _ if self.dropped.contains(table) => return Ok(Err(Reply::TableDropped { table })),
                Some(it) if it.attempt().is_some() => return Ok(Err(Reply::Conflict)),
                Some(it) if it.state == SpillState::Open && it.round == *round => it.clone(),
                _ => return Ok(Err(LOST)),
            };
            spill.undone.extend(undone);
            if revision.is_some_and(is_draft) && !spill.revision.is_some_and(is_draft) {
                return Ok(Err(Reply::Conflict));
            }
            if spill.revision != revision {
                return Ok(Err(Reply::SchemaChanged { table }));
            }
            let is_frozen = self.locks.is_frozen(table) && !revision.is_some_and(is_draft);
            if is_frozen || self.has_prepared_reader(&spill)? {
                return Ok(Err(Reply::Conflict));
            }
            spills.push(spill);
        }
        Ok(Ok(spills))
    }

    /// Whether a part has checked a row that the spill writes, which it could while that was open.
    fn has_prepared_reader(&self, spill: &Spill) -> Result<bool, StoreError> {
        let get = |raw: &[u8]| self.transaction.get_raw(raw);
        let rows = self.locks.parts().flat_map(|part| part.keys());
        for (table, key) in rows.filter(|(table, _)| spill.covers(*table)) {
            if spill.write_of(table, key, &get)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(in crate::transactions) fn prepare_spill(
        &mut self,
        spill: Spill,
        attempt: Attempt,
        slot: Slot,
    ) {
        let state = SpillState::Prepared { attempt, at: self.transaction.timestamp(), slot };
        self.store_spill(Spill { state, ..spill });
    }

    /// Commits the spills of an attempt, or opens them again for the next one.
    pub(in crate::transactions) fn finish_spills(&mut self, finish: &Finish) {
        let prepared = self.locks.spills().iter().filter(|it| it.attempt() == Some(finish.attempt));
        for spill in Vec::from_iter(prepared.cloned()) {
            let state = match finish.verdict {
                Verdict::Commit { prepared_at, decided_at }
                    if spill.prepared_at() == Some(prepared_at) =>
                {
                    // The entries of indexes come before this, and are computed anew.
                    let cursor = key::row(UNIQUE_ENTRIES_TABLE_ID, &[]);
                    SpillState::Committed { prepared_at, decided_at, cursor }
                }
                _ => SpillState::Open,
            };
            self.store_spill(Spill { state, ..spill });
        }
    }

    fn drain(&mut self, id: SpillId) -> Result<Reply, StoreError> {
        let done = Reply::Done { shard: self.shard };
        let Some(spill) = self.locks.spills().get(id).cloned() else { return Ok(done) };
        let SpillState::Committed { prepared_at, decided_at, ref cursor } = spill.state else {
            return Ok(done);
        };
        // A retired table gets its writes, so that a rollback has the whole transaction.
        if self.is_orphan(id) {
            self.feeds.record_skipped(self.transaction, spill.table.id, decided_at);
            self.locks.spills_mut().remove(self.transaction, id);
            return Ok(done);
        }
        let (versions, next) = next_writes(self.transaction, &spill, cursor)?;
        for version in versions {
            kv::apply_decided(self.transaction, &version.decided(decided_at), decided_at)?;
        }
        self.feeds.record_finish(self.transaction, self.dropped, self.changed, decided_at)?;
        let Some(cursor) = next else {
            self.locks.spills_mut().remove(self.transaction, id);
            return Ok(done);
        };
        let state = SpillState::Committed { prepared_at, decided_at, cursor };
        self.store_spill(Spill { state, ..spill });
        Ok(Reply::Draining)
    }
}

/// Returns the writes that one command drains, and the raw key of the next one.
fn next_writes(
    transaction: &Transaction<'_>,
    spill: &Spill,
    cursor: &[u8],
) -> Result<(Vec<Version>, Option<Vec<u8>>), StoreError> {
    let bounds = spill.id.bounds_of(&Bounds { lower: cursor.to_vec(), ..Bounds::all() });
    let mut versions = Vec::new();
    let mut next = None;
    let mut rows = 0;
    let mut bytes = 0;
    transaction.scan_raw::<StoreError>(&bounds, Direction::Forward, |raw, stored| {
        if rows >= DRAIN_ROWS || bytes >= DRAIN_BYTES {
            next = raw.get(key::SPILL_PREFIX_BYTES..).map(<[u8]>::to_vec);
            return Ok(ControlFlow::Break(()));
        }
        rows += 1;
        bytes += stored.len();
        versions.extend(spill.latest(Bytes::copy_from_slice(stored))?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((versions, next))
}
