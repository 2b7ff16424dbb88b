//! Tests the isolation levels with transactions that append unique numbers to lists and read them.

mod checker;
mod client;
mod cycles;
mod history;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::{try_join, try_join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::task::spawn_blocking;

use self::client::{Client, KEYS, ROLES, Role, Round};
use self::history::Isolation;
use super::session::Session;
use super::shared::{Check, DEADLINE, PASS_DEADLINE, Shared};
use crate::retry::retry;

/// How many writing and how many read-only transactions must commit at each level.
pub(super) const COMMITS_MIN: usize = 20;
/// How many rounds leave their rows in a table, which every scan reads.
const ROUNDS_PER_DELETION: i64 = 16;

/// An isolation level, its table, and the names of its counts.
#[derive(Clone, Copy)]
pub(super) struct Level {
    isolation: Isolation,
    begin: &'static str,
    table: &'static str,
    accepted: Check,
    writers: Check,
    readers: Check,
    unknown: Check,
    by_key: Check,
    by_index: Check,
    by_scan: Check,
}

macro_rules! level {
    ($isolation:ident, $name:literal, $table:literal) => {
        Level {
            isolation: Isolation::$isolation,
            begin: concat!("begin isolation level ", $name),
            table: $table,
            accepted: concat!("histories of lists accepted at ", $name),
            writers: concat!("commits with appends at ", $name),
            readers: concat!("read-only commits at ", $name),
            unknown: concat!("appends with unknown outcomes at ", $name),
            by_key: concat!("reads by key in commits with appends at ", $name),
            by_index: concat!("index lookups in commits with appends at ", $name),
            by_scan: concat!("scans in commits with appends at ", $name),
        }
    };
}

pub(super) const LEVELS: [Level; 3] = [
    level!(ReadCommitted, "read committed", "lists_committed"),
    level!(RepeatableRead, "repeatable read", "lists_repeatable"),
    level!(Serializable, "serializable", "lists_serializable"),
];

impl Level {
    pub(super) const fn commits(self) -> [Check; 2] {
        [self.writers, self.readers]
    }

    pub(super) const fn recurring(self) -> [Check; 3] {
        [self.accepted, self.writers, self.readers]
    }

    pub(super) const fn occasional(self) -> [Check; 4] {
        [self.unknown, self.by_key, self.by_index, self.by_scan]
    }

    /// Every append moves its row in the index.
    pub(super) async fn create_table(self, shared: &Shared) -> Result<()> {
        let table = self.table;
        shared.create_table(table, "round bigint, length bigint, items text", 0).await?;
        let index = format!("create index if not exists {table}_length on {table} (round, length)");
        retry(shared.patience, || async {
            shared.client.execute(&index).deadline(PASS_DEADLINE).await?;
            Ok(())
        })
        .await
    }

    /// Records and checks one history after another, each on new rows.
    pub(super) async fn run(self, shared: Arc<Shared>, mut random: StdRng) -> Result<()> {
        let mut clients = ROLES.map(|role| Client::new(&shared, self, role, random.random()));
        let mut auditor = Client::new(&shared, self, Role::Reader, random.random());
        let mut cleaner = Session::new(&shared, DEADLINE, random.random());
        let deletion = format!("delete from {} where id < $1", self.table);
        let mut number = 0;
        while shared.continues_after(4, &mut random).await {
            let round = Round::new(number);
            let context = || format!("round {number} of {}", self.table);
            let running = try_join_all(clients.iter_mut().map(|client| client.run(&round)));
            let running = running.inspect(|_| round.close());
            try_join(running, auditor.audit(&round)).await.with_context(context)?;
            let history = round.into_history();
            let checking = spawn_blocking(move || checker::check(&history, self.isolation));
            checking.await?.with_context(context)?;
            shared.add(self.accepted);
            number += 1;
            if number % ROUNDS_PER_DELETION == 0 {
                // The next deletion makes up for one that fails.
                let _ = cleaner.postgres(&deletion, &[number * KEYS]).await;
            }
        }
        Ok(())
    }
}
