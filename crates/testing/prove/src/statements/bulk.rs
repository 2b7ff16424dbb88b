//! Updates many rows of one table, in passes and in atomic statements that run concurrently.
//!
//! Each pass stores its number in `turn`, and counts in `times` how often it has changed the row.
//! Each atomic statement increments `n` in the same group of rows.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Context, Result, ensure};
use breccia_client::Table;
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use super::session::{CHECK_VIOLATION, Failure, Interface, Session};
use super::shared::{Check, DEADLINE, PASS_DEADLINE, Shared, integer};

pub(super) const PASSES: Check = "passes that changed each row once";
const COMPUTED_PASSES: Check = "passes that the leaders computed";
const FAILED_PASSES: Check = "failed passes with an exact count";
pub(super) const UPDATES: Check = "atomic updates of several rows";
const GUARDED_UPDATES: Check = "atomic updates of guarded rows";
const FAILED_UPDATES: Check = "atomic updates that failed on one row";
pub(super) const QUERIES: Check = "queries that saw only whole updates";
pub(super) const CHECKS: [Check; 7] =
    [PASSES, COMPUTED_PASSES, FAILED_PASSES, UPDATES, GUARDED_UPDATES, FAILED_UPDATES, QUERIES];

/// Enough rows for several pages in each of four shards.
const ROWS: i64 = 1_600;
const GROUP_ROWS: i64 = 12;
const COLUMNS: &str = "turn bigint default 0, times int default 1 check (times > 0), \
                       n bigint default 0 check (n >= 0), letter text default 'x'";
/// After a recovery, the count of a pass can be too low.
const INTERRUPTED: &str = "57000";

/// A way to compute the number 1. Shards cannot evaluate `upper`.
#[derive(Clone, Copy)]
struct Variant {
    one: &'static str,
    /// Whether the expression instead violates a check in one row.
    must_fail: bool,
    pass: Check,
    update: Check,
}

const VARIANTS: [Variant; 3] = [
    Variant { one: "1", must_fail: false, pass: PASSES, update: UPDATES },
    Variant {
        one: "length(upper(letter))",
        must_fail: false,
        pass: COMPUTED_PASSES,
        update: GUARDED_UPDATES,
    },
    Variant {
        one: "case when id = 7 then -1000000000 else 1 end",
        must_fail: true,
        pass: FAILED_PASSES,
        update: FAILED_UPDATES,
    },
];

/// The table `bulk`.
pub(super) struct Bulk {
    shared: Arc<Shared>,
    table: Table,
    /// The number of atomic updates that have succeeded.
    acknowledged: AtomicI64,
    /// The number of valid atomic updates that were sent and not rejected.
    possible: AtomicI64,
}

impl Bulk {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        let table = shared.create_table("bulk", COLUMNS, ROWS).await?;
        Ok(Self { shared, table, acknowledged: AtomicI64::new(0), possible: AtomicI64::new(0) })
    }

    pub(super) async fn run_passes(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, PASS_DEADLINE, random.random()).non_atomic();
        for (turn, variant) in (1..).zip(VARIANTS.into_iter().cycle()) {
            if !self.shared.continues_after(4, &mut random).await {
                break;
            }
            // The condition keeps a delayed statement from hiding the work of later ones.
            let times = format!("case when turn = $1 then times + 1 else {} end", variant.one);
            let sql = format!("update bulk set turn = $1, times = {times} where turn <= $1");
            let result = session.execute(Interface::random(&mut random), &sql, &[turn]).await;
            let rows = self.shared.settled_rows(PASSES, &self.table, ROWS).await?;
            let checked = check_pass(&rows, turn, &result)
                .and_then(|()| self.count(variant.pass, variant, &result, ROWS));
            checked.with_context(|| format!("pass {turn}, `{sql}`, gave {result:?}"))?;
        }
        Ok(())
    }

    pub(super) async fn run_updates(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, DEADLINE, random.random());
        for variant in VARIANTS.into_iter().cycle() {
            if !self.shared.continues_after(6, &mut random).await {
                break;
            }
            let sql = format!("update bulk set n = n + {} where id < {GROUP_ROWS}", variant.one);
            let effect = i64::from(!variant.must_fail);
            self.possible.fetch_add(effect, SeqCst);
            let result = session.execute(Interface::random(&mut random), &sql, &[]).await;
            if result.is_ok() {
                self.acknowledged.fetch_add(effect, SeqCst);
            } else if matches!(result, Err(Failure::Rejected { .. })) {
                self.possible.fetch_sub(effect, SeqCst);
            }
            self.count(variant.update, variant, &result, GROUP_ROWS).context(sql)?;
        }
        Ok(())
    }

    /// Counts a statement on this many rows, if it has the result that its variant is meant to have.
    fn count(
        &self,
        check: Check,
        variant: Variant,
        result: &Result<i64, Failure>,
        rows: i64,
    ) -> Result<()> {
        match result {
            Ok(count) => {
                ensure!(
                    !variant.must_fail,
                    "the statement succeeded, although it violates a check"
                );
                ensure!(*count == rows, "the statement reports {count} of {rows} rows");
                self.shared.add(check);
            }
            Err(failure) if variant.must_fail && failure.has_state(CHECK_VIOLATION) => {
                self.shared.add(check)
            }
            Err(failure) => self.shared.note_error(check, failure),
        }
        Ok(())
    }

    pub(super) async fn run_queries(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(20, &mut random).await {
            self.audit_group().await?;
        }
        Ok(())
    }

    /// Checks that the rows of the group have the same updates, including all acknowledged ones.
    pub(super) async fn audit_group(&self) -> Result<()> {
        let acknowledged = self.acknowledged.load(SeqCst);
        let rows = self.shared.persist(QUERIES, || self.read_group()).await?;
        check_group(&rows, acknowledged..=self.possible.load(SeqCst))?;
        self.shared.add(QUERIES);
        Ok(())
    }

    async fn read_group(&self) -> Result<Vec<Value>> {
        let query = self.shared.client.sql(format!("select n from bulk where id < {GROUP_ROWS}"));
        Ok(query.deadline(DEADLINE).rows::<Value>().try_collect().await?)
    }
}

fn check_pass(rows: &BTreeMap<i64, Value>, turn: i64, result: &Result<i64, Failure>) -> Result<()> {
    let mut changed = 0;
    for row in rows.values() {
        ensure!(integer(row, "times") == Some(1), "a row was not changed exactly once: {row}");
        changed += i64::from(integer(row, "turn") == Some(turn));
    }
    let reported = match result {
        Ok(count) => *count,
        Err(Failure::Rejected { state, message }) if state != INTERRUPTED => {
            rows_changed(message).unwrap_or(0)
        }
        Err(_) => return Ok(()),
    };
    ensure!(changed == reported, "{changed} rows were changed, but the response says {reported}");
    Ok(())
}

/// The number of changed rows that an error reports.
fn rows_changed(message: &str) -> Option<i64> {
    let (before, _) =
        message.split_once(" rows were changed").or(message.split_once(" row was changed"))?;
    before.rsplit(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

fn check_group(rows: &[Value], allowed: RangeInclusive<i64>) -> Result<()> {
    let found: Vec<_> = rows.iter().filter_map(|row| integer(row, "n")).collect();
    let first = found.first().copied().unwrap_or(0);
    ensure!(found == vec![first; usize::try_from(GROUP_ROWS)?], "an update is torn: {found:?}");
    ensure!(
        allowed.contains(&first),
        "the rows have {first} updates, but the responses allow only {allowed:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_skipped_row_a_repeated_change_and_a_wrong_count_are_reported() {
        let failed = |message: &str| Err(Failure::new("57014", message));
        for (turn, times, result, is_valid) in [
            (5, 1, Ok(2), true),
            (4, 1, Ok(2), false),
            (5, 2, Ok(2), false),
            (4, 1, Err(Failure::unknown("")), true),
            (5, 2, Err(Failure::unknown("")), false),
            (4, 1, failed("Row 7.\n1 row was changed"), true),
            (5, 1, failed("D2 rows were changed"), true),
            (4, 1, failed("2 rows were changed"), false),
            (4, 1, failed("No rows were changed"), false),
        ] {
            let rows = [json!({ "turn": 5, "times": 1 }), json!({ "turn": turn, "times": times })];
            let checked = check_pass(&(0..).zip(rows).collect(), 5, &result);
            assert_eq!(checked.is_ok(), is_valid, "{turn} {times} {result:?}");
        }
    }

    #[test]
    fn a_torn_a_lost_and_a_surplus_update_are_reported() {
        let mut rows = vec![json!({ "n": 3 }); 12];
        check_group(&rows, 3..=4).unwrap();
        assert!(check_group(&rows, 4..=5).is_err() && check_group(&rows, 1..=2).is_err());
        assert!(check_group(&rows[1..], 3..=4).is_err());
        rows[11] = json!({ "n": 4 });
        assert!(check_group(&rows, 3..=4).is_err());
    }
}
