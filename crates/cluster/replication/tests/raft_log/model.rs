//! Any sequence of changes leaves what it leaves in a model that is nothing but a list.

use std::collections::BTreeMap;

use breccia_raft::{Ballot, Change, Entries, LogEntry, LogId};
use breccia_replication::raft::log::SharedLogOptions;
use breccia_types::LogIndex;

use crate::dice::Dice;
use crate::support::{
    Disk, Group, ballot, blank, entries, forgetful, group, large_of, log_id, names,
};

const STEPS: u64 = 80;

/// What a log must be.
#[derive(Default)]
struct Model {
    /// The leadership that writes.
    term: u64,
    promised: Ballot,
    purged: LogId,
    /// What was purged since the log began: a restart may find any of it to be the last.
    purges: Vec<LogId>,
    /// All entries since the log began, purged ones included.
    history: BTreeMap<u64, LogEntry>,
}

impl Model {
    fn present(&self) -> Vec<LogEntry> {
        self.history.range(self.purged.index.get() + 1..).map(|(_, entry)| entry.clone()).collect()
    }

    fn last(&self) -> LogId {
        self.present().last().map_or(self.purged, |entry| entry.id)
    }

    /// An entry that the log has, or the last purged one.
    fn any(&self, dice: &mut Dice) -> LogId {
        let index = dice.between(self.purged.index.get(), self.last().index.get());
        self.history
            .get(&index)
            .filter(|_| index > self.purged.index.get())
            .map_or(self.purged, |entry| entry.id)
    }

    fn begin(&mut self, after: LogId) {
        self.history.clear();
        self.purged = after;
        self.purges = vec![after];
    }

    fn purge(&mut self, upto: LogId) {
        self.purged = upto;
        self.purges.push(upto);
    }

    fn change(&mut self, change: &Change) {
        match change {
            Change::Promise(promised) => self.promised = *promised,
            Change::Truncate(after) => {
                self.history.retain(|index, _| *index <= after.index.get());
            }
            Change::Append(entries) => {
                let by_index = entries.iter().map(|entry| (entry.id.index.get(), entry.clone()));
                self.history.extend(by_index);
            }
            Change::Reset(to) => self.begin(*to),
        }
    }

    /// Changes that a replica could write at once.
    fn draw(&mut self, dice: &mut Dice) -> Vec<Change> {
        let mut changes = Vec::new();
        if dice.roll(4) == 0 {
            // Another leads.
            self.term += 1;
            changes.push(Change::Promise(ballot(self.term)));
            changes.push(match dice.roll(4) {
                0 => Change::Reset(self.somewhere(dice)),
                _ => Change::Truncate(self.any(dice)),
            });
        }
        changes.iter().for_each(|change| self.change(change));
        if changes.is_empty() || dice.roll(5) > 0 {
            let first = self.last().index.get() + 1;
            let last = first + dice.roll(6);
            let append = (first..=last).map(|index| self.entry(index, dice)).collect();
            changes.push(Change::Append(append));
            self.change(changes.last().expect("just pushed"));
        }
        changes
    }

    /// Where a snapshot might end.
    fn somewhere(&self, dice: &mut Dice) -> LogId {
        log_id(self.term, dice.between(self.purged.index.get(), self.last().index.get() + 9))
    }

    fn entry(&self, index: u64, dice: &mut Dice) -> LogEntry {
        match dice.roll(9) {
            0 => large_of(self.term, index, 400 << 10),
            1 | 2 => large_of(self.term, index, 30 << 10),
            _ => blank(self.term, index),
        }
    }

    /// Compares all that can be asked of a log.
    fn check(&self, group: &Group, dice: &mut Dice) {
        let present = self.present();
        assert_eq!(entries(group), present);
        let (promised, found) = group.restore().expect("reads");
        assert_eq!(promised, self.promised);
        assert_eq!(found.unwrap_or_default(), names(self.purged, &present));

        let first = LogIndex::new(dice.roll(self.last().index.get() + 2));
        let bytes_max = usize::try_from(dice.roll(100 << 10)).expect("is small");
        let follow = present.iter().skip_while(|entry| entry.id.index < first);
        let follow: Vec<_> = follow.cloned().collect();
        let read = group.read(first..LogIndex::new(u64::MAX), bytes_max).expect("reads");
        assert!(follow.starts_with(&read));
        assert_eq!(read.is_empty(), follow.is_empty());
        if let Some(in_memory) = group.get(first, bytes_max) {
            assert!(follow.starts_with(&in_memory) && !in_memory.is_empty());
        }
    }
}

async fn run(disk: &Disk, options: &SharedLogOptions, mut dice: Dice) {
    let mut model = Model { term: 1, ..Model::default() };
    let mut log = disk.open_with(options);
    let mut replica = group(&log);
    for _ in 0..STEPS {
        match dice.roll(12) {
            0 => {
                drop((replica, log));
                log = disk.open_with(options);
                replica = group(&log);
                // Small purges are put off.
                let (purged, _) = replica.ends();
                assert!(purged == LogId::default() || model.purges.contains(&purged));
                model.purged = purged;
            }
            1 => {
                let after = model.somewhere(&mut dice);
                replica.begin(after).expect("begins");
                model.begin(after);
            }
            2..=4 => {
                let upto = match dice.roll(8) {
                    0 => log_id(model.term, model.last().index.get() + dice.between(1, 9)),
                    _ => model.any(&mut dice),
                };
                replica.purge(upto).expect("purges");
                model.purge(upto);
            }
            _ => {
                let flushed = replica.write(model.draw(&mut dice)).expect("is queued");
                if dice.roll(2) == 0 {
                    flushed.await.expect("is written");
                }
            }
        }
        model.check(&replica, &mut dice);
    }
}

#[tokio::test]
async fn a_log_is_what_its_changes_make_of_it_whatever_they_are() {
    for seed in 0..8 {
        for disk in Disk::both() {
            println!("seed {seed}");
            let options = if seed % 2 == 0 { forgetful() } else { SharedLogOptions::default() };
            run(&disk, &options, Dice::new(seed)).await;
        }
    }
}
