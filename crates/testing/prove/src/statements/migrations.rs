//! Runs migrations in transactions, beside a client that writes their table and one that reads it.
//!
//! Each migration replaces the column `cN` by its successor, whose value in every row is its number,
//! and records that number in another table.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::session::{Failure, Interface, Session, impatiently};
use super::shared::{Check, DEADLINE, PASS_DEADLINE, Shared, integer};

const COMMITS: Check = "migrations in transactions";
const WRITES: Check = "increments beside migrations";
const AUDITS: Check = "audits of migrations";
pub(super) const RECURRING: [Check; 3] = [COMMITS, WRITES, AUDITS];

const ROWS: i64 = 8;
const COLUMNS: &str = "n bigint not null default 0, c0 bigint not null default 0";
const AUDIT: &str = "select m._value as stored, v.version from sql_migrated m, sql_version v";

/// The tables `sql_migrated` and `sql_version`.
pub(super) struct Migrations {
    shared: Arc<Shared>,
    /// The last version whose commit has succeeded.
    version: AtomicI64,
    /// The number of increments that have succeeded.
    acknowledged: AtomicI64,
    /// The number of increments that were sent and not rejected.
    possible: AtomicI64,
}

impl Migrations {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        shared.create_table("sql_migrated", COLUMNS, ROWS).await?;
        shared.create_table("sql_version", "version bigint not null default 0", 1).await?;
        let zero = || AtomicI64::new(0);
        Ok(Self { shared, version: zero(), acknowledged: zero(), possible: zero() })
    }

    pub(super) async fn run(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, PASS_DEADLINE, random.random());
        while self.shared.continues_after(30, &mut random).await {
            if let Err(error) = self.migrate(&mut session, &mut random).await {
                self.shared.note_error(COMMITS, &error.downcast::<Failure>()?);
            }
        }
        Ok(())
    }

    /// An error other than a [`Failure`] is a violation.
    async fn migrate(&self, session: &mut Session<'_>, random: &mut StdRng) -> Result<()> {
        session.begin("begin").await?;
        let raise = "update sql_version set version = version + 1 where id = 0 returning version";
        let new = session.in_block(raise, &[]).await?.value().context("there is no version")?;
        let new: i64 = new.parse()?;
        let old = new - 1;
        let mut statements = vec![
            format!("alter table sql_migrated add next{new} integer"),
            format!("update sql_migrated set next{new} = c{old} + 1"),
            format!("alter table sql_migrated drop c{old}, alter next{new} set not null"),
            format!("alter table sql_migrated rename next{new} to c{new}"),
        ];
        if random.random_ratio(1, 3) {
            statements.push(format!("alter table sql_migrated alter c{new} type smallint"));
        }
        for sql in statements {
            session.in_block(&sql, &[]).await?;
        }
        match random.random_range(0..8) {
            0 => session.disconnect(),
            1 => session.roll_back().await,
            2 => impatiently(session.commit(), random).await?,
            _ => {
                session.commit().await?;
                self.version.store(new, SeqCst);
                self.shared.add(COMMITS);
            }
        }
        Ok(())
    }

    pub(super) async fn run_writes(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        let increment = "update sql_migrated set n = n + 1 where id = $1";
        while self.shared.continues_after(4, &mut random).await {
            self.possible.fetch_add(1, SeqCst);
            let id = [random.random_range(0..ROWS)];
            match session.execute(Interface::random(&mut random), increment, &id).await {
                Ok(count) => {
                    ensure!(count == 1, "an increment beside migrations reports {count} rows");
                    self.acknowledged.fetch_add(1, SeqCst);
                    self.shared.add(WRITES);
                }
                Err(failure) => {
                    self.possible
                        .fetch_sub(matches!(failure, Failure::Rejected { .. }).into(), SeqCst);
                    self.shared.note_error(WRITES, &failure);
                }
            }
        }
        Ok(())
    }

    pub(super) async fn run_audits(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(4, &mut random).await {
            self.audit().await?;
        }
        Ok(())
    }

    pub(super) async fn audit(&self) -> Result<()> {
        let version = self.version.load(SeqCst);
        let acknowledged = self.acknowledged.load(SeqCst);
        let read = || async {
            let query = self.shared.client.sql(AUDIT).deadline(DEADLINE);
            Ok(query.rows::<Value>().try_collect::<Vec<_>>().await?)
        };
        let rows = self.shared.persist(AUDITS, read).await?;
        let possible = self.possible.load(SeqCst);
        ensure!(
            increments(&rows, version).is_some_and(|it| (acknowledged..=possible).contains(&it)),
            "version {version} and {acknowledged} to {possible} increments have left {rows:?}"
        );
        self.shared.add(AUDITS);
        Ok(())
    }
}

/// Returns the number of increments that an audit shows, unless it shows part of a migration or a
/// version before `least`.
fn increments(rows: &[Value], least: i64) -> Option<i64> {
    let count_in = |row: &Value| {
        let version = integer(row, "version").filter(|version| *version >= least)?;
        let stored: Value = row.get("stored")?.as_str()?.parse().ok()?;
        let n = integer(&stored, "n")?;
        let whole = json!({ "id": stored.get("id")?, "n": n, format!("c{version}"): version });
        (stored == whole).then_some(n)
    };
    rows.iter().map(count_in).sum::<Option<i64>>().filter(|_| i64::try_from(rows.len()) == Ok(ROWS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_of_a_migration_is_reported() {
        let audit = |members: &str| {
            let stored = format!(r#"{{"id":0,"n":2,{members}}}"#);
            Vec::from_iter((0..ROWS).map(|_| json!({ "stored": stored, "version": 3 })))
        };
        assert_eq!(increments(&audit(r#""c3":3"#), 3), Some(2 * ROWS));
        assert_eq!(increments(&audit(r#""c3":3"#), 4), None);
        for members in [r#""c2":2"#, r#""c3":null"#, r#""c2":2,"c3":3"#] {
            assert_eq!(increments(&audit(members), 0), None, "{members}");
        }
    }
}
