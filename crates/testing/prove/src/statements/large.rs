//! Runs transactions that outgrow their node's buffer, beside a client that reads their rows.
//!
//! Each change counts toward the buffer, so a few wide rows that change often are enough.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Result, ensure};
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use super::session::{Failure, Session, impatiently};
use super::shared::{Check, DEADLINE, Shared, integer};

const COMMITS: Check = "large transactions";
const AUDITS: Check = "audits of large transactions";
pub(super) const RECURRING: [Check; 2] = [COMMITS, AUDITS];

const ROWS: i64 = 8;
/// A run of this many updates has 5 MB, and is therefore spilled.
const UPDATES: i64 = 20;
const COLUMNS: &str = "n bigint default 0, tag bigint unique, pad text";

const UPDATE: &str = "update sql_large set n = n + 1, tag = n * 8 + id, pad = repeat('x', 32000)";
const SUM: &str = "select sum(n) from sql_large";
const AUDIT: &str = "select count(*) as rows, min(n) as least, max(n) as most from sql_large";

/// The table `sql_large`.
pub(super) struct Large {
    shared: Arc<Shared>,
    /// The number of commits that have succeeded.
    acknowledged: AtomicI64,
    /// The number of commits that were sent and not rejected.
    possible: AtomicI64,
}

impl Large {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        shared.create_table("sql_large", COLUMNS, ROWS).await?;
        Ok(Self { shared, acknowledged: AtomicI64::new(0), possible: AtomicI64::new(0) })
    }

    pub(super) async fn run(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        while self.shared.continues_after(20, &mut random).await {
            if let Err(error) = self.write(&mut session, &mut random).await {
                self.shared.note_error(COMMITS, &error.downcast::<Failure>()?);
            }
        }
        Ok(())
    }

    /// An error other than a [`Failure`] is a violation.
    async fn write(&self, session: &mut Session<'_>, random: &mut StdRng) -> Result<()> {
        session.begin("begin").await?;
        update(session).await?;
        if random.random_ratio(1, 4) {
            let before = session.in_block(SUM, &[]).await?.value();
            session.in_block("savepoint s", &[]).await?;
            update(session).await?;
            session.in_block("rollback to s", &[]).await?;
            let after = session.in_block(SUM, &[]).await?.value();
            ensure!(before == after, "a rollback has changed the sum from {before:?} to {after:?}");
        }
        if random.random_ratio(1, 8) {
            session.disconnect();
            return Ok(());
        }
        self.possible.fetch_add(1, SeqCst);
        let result = if random.random_ratio(1, 8) {
            impatiently(session.commit(), random).await
        } else {
            session.commit().await
        };
        if matches!(result, Err(Failure::Rejected { .. })) {
            self.possible.fetch_sub(1, SeqCst);
        }
        result?;
        self.acknowledged.fetch_add(1, SeqCst);
        self.shared.add(COMMITS);
        Ok(())
    }

    pub(super) async fn run_audits(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(4, &mut random).await {
            self.audit().await?;
        }
        Ok(())
    }

    pub(super) async fn audit(&self) -> Result<()> {
        let acknowledged = self.acknowledged.load(SeqCst);
        let read = || async {
            let query = self.shared.client.sql(AUDIT).deadline(DEADLINE);
            Ok(query.rows::<Value>().try_collect::<Vec<_>>().await?)
        };
        let rows = self.shared.persist(AUDITS, read).await?;
        let possible = self.possible.load(SeqCst);
        ensure!(
            rows.first()
                .and_then(commits)
                .is_some_and(|it| (acknowledged..=possible).contains(&it)),
            "{acknowledged} to {possible} large transactions have left {rows:?}"
        );
        self.shared.add(AUDITS);
        Ok(())
    }
}

async fn update(session: &mut Session<'_>) -> Result<()> {
    for _ in 0..UPDATES {
        let count = session.in_block(UPDATE, &[]).await?.count;
        ensure!(count == ROWS, "an update in a large transaction reports {count} of {ROWS} rows");
    }
    Ok(())
}

/// Returns the number of commits that an audit shows, unless it shows part of one.
fn commits(audit: &Value) -> Option<i64> {
    let updates = integer(audit, "least")?;
    let is_whole = integer(audit, "rows")? == ROWS
        && integer(audit, "most")? == updates
        && updates % UPDATES == 0;
    is_whole.then_some(updates / UPDATES)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_audit_must_show_whole_transactions() {
        for (rows, least, most, expected) in
            [(8, 40, 40, Some(2)), (8, 20, 40, None), (8, 37, 37, None), (7, 40, 40, None)]
        {
            assert_eq!(commits(&json!({ "rows": rows, "least": least, "most": most })), expected);
        }
    }
}
