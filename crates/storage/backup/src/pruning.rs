//! Deleting expired backups, and the pieces that no backup needs.
//!
//! This needs no lock. It touches nothing above the number of the last complete backup, and a later
//! backup reuses no older piece that the last complete one does not name.

use std::collections::HashSet;

use breccia_types::{ClusterId, Timestamp};
use futures::future::BoxFuture;

use crate::{Backup, Error, Repository, Retention, layout};

/// What [`Repository::prune`] has deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pruned {
    /// The numbers of the complete backups, in ascending order.
    pub backups: Vec<u64>,
    /// The number of pieces.
    pub pieces: u64,
    /// The size of the pieces in the store.
    pub bytes: u64,
}

/// The backups up to the last complete one, sorted by what happens to them.
#[derive(Default)]
struct Plan {
    kept: Vec<u64>,
    expired: Vec<u64>,
    incomplete: Vec<u64>,
}

/// The pieces that must stay.
#[derive(Default)]
struct Needed {
    objects: HashSet<String>,
    /// The highest number of a kept backup that cannot be read. It may need any earlier piece.
    all_up_to: u64,
}

impl Repository {
    /// Deletes the cluster's expired backups, the remains of failed ones, and unneeded pieces. This
    /// is safe during a backup, from several processes at once, and after an interruption.
    ///
    /// # Errors
    /// An error of the store. If the last complete backup cannot be opened or lacks an object, or if
    /// no intact backup succeeds the expired ones, nothing is deleted, and the error gives the reason.
    pub fn prune(
        &self,
        cluster: ClusterId,
        retention: Retention,
        now: Timestamp,
    ) -> BoxFuture<'_, Result<Pruned, Error>> {
        Box::pin(async move {
            if retention.is_forever() {
                return Ok(Pruned::default());
            }
            let last = match self.open(cluster, None).await {
                Err(Error::NoBackups { .. }) => return Ok(Pruned::default()),
                opened => opened?,
            };
            last.check_present().await?;
            let mut plan = self.plan(&last, retention, now).await?;
            self.check_successor(&last, &plan, retention).await?;
            for number in plan.expired.iter().chain(&plan.incomplete) {
                if self.keep_if_pinned(cluster, *number).await?
                    || !self.delete_records(cluster, *number).await?
                {
                    plan.kept.push(*number);
                }
            }
            plan.expired.retain(|number| !plan.kept.contains(number));
            let needed = self.find_needed(cluster, &plan.kept).await?;
            let mut pruned = Pruned { backups: plan.expired, ..Pruned::default() };
            for number in self.numbers_in(&layout::data(cluster)).await? {
                if number > needed.all_up_to && number <= last.summary().number {
                    self.delete_pieces(cluster, number, &needed, &mut pruned).await?;
                }
            }
            Ok(pruned)
        })
    }

    async fn plan(
        &self,
        last: &Backup,
        retention: Retention,
        now: Timestamp,
    ) -> Result<Plan, Error> {
        let (cluster, last_number) = (last.summary().cluster, last.summary().number);
        let (mut plan, mut dated) = (Plan::default(), vec![(last_number, last.summary().taken_at)]);
        for number in self.numbers(cluster).await?.into_iter().filter(|n| *n < last_number) {
            match self.read_done(cluster, number).await {
                // Backups with an earlier key must expire too, so the time is not authenticated.
                Ok(Some(found)) => dated.push((number, found.done.taken_at_micros)),
                Ok(None) => plan.incomplete.push(number),
                Err(Error::NewerFormat { .. }) => plan.kept.push(number),
                Err(Error::Damaged { .. }) => {
                    let entries = self.store.entries(&layout::records(cluster, number)).await?;
                    let old =
                        entries.iter().all(|e| retention.has_passed(e.modified_at, true, now));
                    if old { &mut plan.expired } else { &mut plan.kept }.push(number);
                }
                Err(error) => return Err(error),
            }
        }
        plan.expired.extend(retention.expired(&dated, now));
        plan.expired.sort_unstable();
        let pins = self.pins(cluster).await?;
        plan.kept.extend(plan.expired.extract_if(.., |number| pins.contains(number)));
        let numbers = dated.into_iter().map(|(number, _)| number);
        plan.kept.extend(numbers.filter(|number| plan.expired.binary_search(number).is_err()));
        plan.kept.sort_unstable();
        plan.kept.dedup();
        Ok(plan)
    }

    /// Checks that a later backup stays, and is intact if any of the expired ones is. The next kept
    /// backup is tried before the last one, because it shares the most pieces with them.
    async fn check_successor(
        &self,
        last: &Backup,
        plan: &Plan,
        retention: Retention,
    ) -> Result<(), Error> {
        let Some(expired) = plan.expired.last() else { return Ok(()) };
        let cluster = last.summary().cluster;
        if last.summary().size_bytes <= retention.reread_all_bytes_max {
            return last.reread_except(&HashSet::new()).await;
        }
        let shared = self.needed_by_all(cluster, &plan.expired).await?;
        let next = plan.kept.iter().copied().find(|number| number > expired);
        if let Some(number) = next.filter(|number| *number != last.summary().number) {
            let checked = match self.open(cluster, Some(number)).await {
                Ok(backup) => backup.reread_except(&shared).await,
                Err(error) => Err(error),
            };
            let Err(error) = checked else { return Ok(()) };
            tracing::warn!(number, %error, "cannot rely on a backup; reading the last one instead");
        }
        last.reread_except(&shared).await
    }

    /// Deletes the markers before `done`, so that a late coordinator notices the deletion, and
    /// `done` before the lists, so that a complete backup never lacks a list. Returns `false` if the
    /// backup has just been pinned.
    async fn delete_records(&self, cluster: ClusterId, number: u64) -> Result<bool, Error> {
        let folder = layout::records(cluster, number);
        let (mut markers, mut lists) = (Vec::new(), Vec::new());
        for entry in self.store.entries(&folder).await? {
            let object = layout::record(cluster, number, &entry.name);
            if entry.name.starts_with(layout::MARKER_PREFIX) {
                markers.push(object);
            } else if entry.name != "done" {
                lists.push(object);
            }
        }
        self.store.delete(&markers).await?;
        self.store.delete(&[layout::done(cluster, number)]).await?;
        self.store.sync_folder(&folder).await?;
        if self.keep_if_pinned(cluster, number).await? {
            return Ok(false);
        }
        self.store.delete(&lists).await?;
        self.store.delete_temporary(&folder).await.map(|()| true)
    }

    async fn find_needed(&self, cluster: ClusterId, kept: &[u64]) -> Result<Needed, Error> {
        let mut needed = Needed::default();
        for number in kept {
            match self.add_pieces(cluster, *number, &mut needed.objects).await {
                Ok(()) => {}
                Err(error) if error.concerns_one_backup() => {
                    needed.all_up_to = needed.all_up_to.max(*number);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(needed)
    }

    pub(crate) async fn add_pieces(
        &self,
        cluster: ClusterId,
        number: u64,
        objects: &mut HashSet<String>,
    ) -> Result<(), Error> {
        let backup = self.open(cluster, Some(number)).await?;
        for shard in &backup.summary().shards {
            let list = backup.list(shard.id).await?;
            objects.extend(list.pieces().map(|piece| piece.object(cluster)));
        }
        Ok(())
    }

    async fn delete_pieces(
        &self,
        cluster: ClusterId,
        number: u64,
        needed: &Needed,
        pruned: &mut Pruned,
    ) -> Result<(), Error> {
        let (folder, mut unneeded) = (format!("{}/{number}", layout::data(cluster)), Vec::new());
        for entry in self.store.entries(&folder).await? {
            let object = layout::piece(cluster, number, &entry.name);
            if !needed.objects.contains(&object) {
                unneeded.push(object);
                pruned.pieces += 1;
                pruned.bytes += entry.bytes;
            }
        }
        self.store.delete(&unneeded).await?;
        self.store.delete_temporary(&folder).await
    }
}
