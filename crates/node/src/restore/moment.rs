//! Brings the shards of a backup forward to a moment, with the changes in the next backup.
//!
//! Changes are rows, so the first backup after a moment contains those that lead up to it. Shards
//! never merge, so each shard of that backup has its slots within one shard of the earlier one.

mod selection;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_backup::Summary;
use breccia_meta::ClusterState;
use breccia_meta::rules::typed::history;
use breccia_shard::changes::Feed;
use breccia_shard::machine::read_applied;
use breccia_store::{Durability, Engine, ShardBatch, SlotFilter, SlotRules};
use breccia_types::{ShardId, Table, TableId, Timestamp, instant};

use self::selection::Selection;
use super::blocking::Blocking;
use super::error::RestoreError;
use super::scratch::Scratch;
use super::source::{BackupSource, Fetcher};
use super::typed::RecordedSchema;

/// The most by which the timestamp of a command after a backup can precede the backup's own.
const CLOCK_MARGIN: Duration = Duration::from_secs(2 * 60);

/// A moment, and the backups before and after it.
#[derive(Clone)]
pub(super) struct Interval {
    pub(super) moment: Timestamp,
    pub(super) earlier: Summary,
    later: Summary,
}

/// The first backup after a moment.
pub(super) struct LaterBackup {
    pub(super) interval: Interval,
    fetcher: Fetcher,
    scratch: Blocking<Scratch>,
}

/// The later backup, from which changes are applied to the earlier one.
pub(super) struct Replay {
    pub(super) interval: Interval,
    later: Fetcher,
    scratch: Blocking<Scratch>,
    table: Arc<Table>,
    feed: u64,
    /// The shard of the earlier backup that is loaded and unchanged.
    parent: Option<ShardId>,
}

impl Interval {
    /// Finds the backups around a moment. If the source names a backup, that is the earlier one.
    pub(super) async fn find(
        source: &BackupSource,
        moment: Timestamp,
    ) -> Result<Self, RestoreError> {
        let mut backups = source.list().await?;
        backups.sort_by_key(|backup| backup.taken_at);
        let (before, after) = backups.split_at(backups.partition_point(|it| it.taken_at <= moment));
        let earlier =
            before.iter().rfind(|it| source.number.is_none_or(|given| given == it.number));
        let reason = match (earlier, after.first(), source.number) {
            (Some(earlier), Some(later), _) => {
                return Ok(Self { moment, earlier: earlier.clone(), later: later.clone() });
            }
            (Some(_), None, _) => return Err(RestoreError::NoLaterBackup { moment }),
            (None, _, Some(number)) => format!("the store has no backup {number} from before it"),
            (None, Some(first), None) => format!("the oldest backup is {}", show(first)),
            (None, None, None) => "the store has no backup that this key can open".to_owned(),
        };
        Err(RestoreError::NotCovered { moment, reason })
    }

    pub(super) fn not_covered(&self, cause: &str) -> RestoreError {
        let (earlier, later) = (show(&self.earlier), show(&self.later));
        let reason = format!("{cause}; the nearest backups are {earlier} and {later}");
        RestoreError::NotCovered { moment: self.moment, reason }
    }
}

impl LaterBackup {
    /// Opens the backup, and fetches its meta shard.
    pub(super) async fn open(
        source: BackupSource,
        interval: Interval,
        scratch_dir: PathBuf,
    ) -> Result<Self, RestoreError> {
        let source = BackupSource { number: Some(interval.later.number), ..source };
        let mut fetcher = source.open().await?;
        let shards = fetcher.data_shards();
        let scratch = Blocking::with_room_for(scratch_dir, &fetcher, &shards, Some(0)).await?;
        scratch.load(&mut fetcher, ShardId::META).await?;
        Ok(Self { interval, fetcher, scratch })
    }

    /// Returns the names at the moment of the tables that were renamed after the backup in `earlier`.
    pub(super) async fn new_names(
        &self,
        earlier: &Blocking<Scratch>,
    ) -> Result<BTreeMap<TableId, String>, RestoreError> {
        let applied =
            earlier.run(|it| Ok(read_applied(it.engine.open_shard(ShardId::META)?.as_ref())?));
        let since = applied.await?.timestamp;
        let moment = self.interval.moment;
        let of = self.fetcher.shard(ShardId::META);
        let reading = self.scratch.run(move |scratch| {
            let meta = scratch.engine.open_shard(ShardId::META)?;
            history::last_changes(meta.as_ref(), since, moment).map_err(|it| of.meta_error(it))
        });
        let changes = reading.await?.into_iter();
        Ok(changes.filter_map(|(table, change)| Some((table, change.name?))).collect())
    }

    /// Prepares to apply the changes of a table. `state` is that of the earlier backup.
    pub(super) fn replay(
        self,
        state: &ClusterState,
        table: Arc<Table>,
    ) -> Result<Replay, RestoreError> {
        let Self { interval, fetcher, scratch } = self;
        let Some(feed) = state.rules.wanted.feeds.get(&table.id).map(|feed| feed.id) else {
            return Err(interval.not_covered(&format!(
                "table {} had no change feed in the last backup before that moment (`breccia table \
                 alter {0} --changes 24h` turns it on)",
                table.name
            )));
        };
        Ok(Replay { interval, later: fetcher, scratch, table, feed, parent: None })
    }
}

impl Replay {
    /// Brings the schema of the earlier backup forward to the moment.
    pub(super) async fn advance(
        &self,
        schema: RecordedSchema,
    ) -> Result<RecordedSchema, RestoreError> {
        schema.advance(&self.scratch, &self.later, self.interval.moment).await
    }

    /// The shards of the later backup, in the order of their slots.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        let mut shards = self.later.data_shards();
        shards.sort_by_key(|shard| slots_of(&self.interval.later, *shard).map(|it| *it.start()));
        shards
    }

    /// Puts a shard of the later backup into `into` as it was at the moment. Returns whether the
    /// shard is the last one that needs its shard of the earlier backup.
    pub(super) async fn load(
        &mut self,
        into: &Blocking<Scratch>,
        earlier: &mut Fetcher,
        shard: ShardId,
    ) -> Result<bool, RestoreError> {
        let is_last = self.load_base(into, earlier, shard).await?;
        self.scratch.load_finished(&mut self.later, shard).await?;
        let applied = into.run(move |it| Ok(read_applied(it.engine.open_shard(shard)?.as_ref())?));
        let applied = applied.await?.timestamp;
        self.check_feed(shard, applied).await?;
        let of = self.later.shard(shard);
        let mut selection = Selection::new(self.table.to_ref(), applied, self.interval.moment);
        while !selection.is_complete() {
            let reading = self.scratch.run(move |scratch| {
                let batch = selection.next_batch(scratch.engine.open_shard(shard)?.as_ref());
                Ok((batch.map_err(|error| of.store_error(error))?, selection))
            });
            let (batch, rest) = reading.await?;
            selection = rest;
            into.run(move |it| Ok(it.engine.write(&[(shard, batch)], Durability::Volatile)?))
                .await?;
        }
        if let Some(at) = selection.entangled_until.map(instant::show) {
            return Err(self.interval.not_covered(&format!(
                "a transaction that began before table {} had a feed was being applied until {at}, \
                 so choose a later moment",
                self.table.name
            )));
        }
        match selection.ended_at.map(instant::show) {
            None => Ok(is_last),
            Some(at) => Err(self.interval.not_covered(&format!(
                "table {} was dropped or replaced at {at}, so choose an earlier moment",
                self.table.name
            ))),
        }
    }

    pub(super) async fn close(self) {
        self.scratch.close().await;
    }

    /// Puts the rows that the earlier backup has in the slots of `shard` into `into`.
    async fn load_base(
        &mut self,
        into: &Blocking<Scratch>,
        earlier: &mut Fetcher,
        shard: ShardId,
    ) -> Result<bool, RestoreError> {
        let found = slots_of(&self.interval.later, shard).and_then(|slots| {
            self.interval.earlier.shards.iter().find_map(|parent| {
                let own = parent.slots.as_ref()?;
                (own.contains(slots.start()) && own.contains(slots.end()))
                    .then(|| (parent.id, slots.clone(), own.end() == slots.end()))
            })
        });
        let unrelated = || self.interval.not_covered("the backups have unrelated shards");
        let (parent, slots, is_last) = found.ok_or_else(unrelated)?;
        if self.parent.take() != Some(parent) {
            // The later backup's feed has the parts that are unfinished in this one.
            into.load(earlier, parent).await?;
        }
        if parent != shard {
            let filter = SlotFilter::new(slots, SlotRules::of([self.table.as_ref()]));
            let deriving = into.run(move |Scratch { engine, .. }| {
                let mut others = engine.shards().into_iter().filter(|other| *other != parent);
                others.try_for_each(|other| engine.remove_shard(other))?;
                Ok(engine.derive_shard((parent, shard), filter, ShardBatch::default())?)
            });
            deriving.await?;
            self.parent = Some(parent);
        }
        Ok(is_last)
    }

    /// Checks that a shard of the later backup has every change from `applied` to the moment.
    async fn check_feed(&self, shard: ShardId, applied: Timestamp) -> Result<(), RestoreError> {
        let table = self.table.id;
        let reading = self.scratch.run(move |scratch| {
            let data = scratch.engine.open_shard(shard)?;
            Ok((Feed::read(data.as_ref(), table)?, read_applied(data.as_ref())?.timestamp))
        });
        let (feed, now) = reading.await?;
        // An idle shard has an old timestamp, but no commands between that and the backup.
        let needed = applied.max(self.interval.earlier.taken_at.saturating_sub(CLOCK_MARGIN));
        let problem = match feed.filter(|feed| feed.rule.id == self.feed) {
            Some(feed) if feed.oldest_until(now, self.interval.moment) <= needed => return Ok(()),
            Some(_) => "kept its changes for less time than passed between two backups",
            None => "was turned off, restarted or had expired before the next backup",
        };
        Err(self.interval.not_covered(&format!("the feed of table {} {problem}", self.table.name)))
    }
}

fn slots_of(backup: &Summary, shard: ShardId) -> Option<RangeInclusive<u16>> {
    backup.shards.iter().find(|found| found.id == shard)?.slots.clone()
}

fn show(backup: &Summary) -> String {
    format!("{} ({})", backup.number, instant::show(backup.taken_at))
}
