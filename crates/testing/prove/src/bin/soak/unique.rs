//! Unique values that never return, and the check that sweeps delete exactly their entries.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::commits;
use crate::postgres::Postgres;
use crate::statements::run_script;

/// Sweeps begin once a minute, and the markers of their transactions must then expire.
const SWEPT_WITHIN: Duration = Duration::from_secs(600);
const POLL_PAUSE: Duration = Duration::from_secs(10);
/// The number of rows that [`SETUP`] inserts.
const KEPT_ROWS: u64 = 20;
/// Each of those rows has a unique entry and an index entry. One step leaves more than the margin.
const ADDED_ROWS_MAX: u64 = 3 * KEPT_ROWS + 10;

pub(crate) const SETUP: &str = "\
    create table churned (step bigint, id int, name text unique, primary key (step, id)) \
    with (shard_key = (step, id))
    insert into churned select -1, i, 'kept' || i from generate_series(1, 20) i";
/// `#` is the step. The script names its keys, because a scan can miss a row that is committing.
const SCRIPT: &str = "\
    insert into churned select #, i, '#-' || i from generate_series(1, 8) i
    insert into churned values (#, 0, '#-1') => 23505
    insert into churned values (#, 0, '#-1') on conflict (name) do nothing
    update churned set name = name || '+' where step = # and id in (1, 2, 3, 4, 5, 6, 7, 8)
    insert into churned values (#, 0, '#-1')
    begin
    delete from churned where step = # and id = 0
    update churned set name = '#-1' where step = # and id = 2
    commit
    delete from churned where step = # and id in (1, 2, 3, 4, 5, 6, 7, 8)";

/// Inserts rows, changes and hands over their values, and deletes them. Returns the number of
/// requests.
pub(crate) async fn step(postgres: &mut Postgres, step: u64) -> Result<u64> {
    run_script(postgres, SCRIPT, &step.to_string()).await
}

/// Waits until the stale entries are gone from a cluster that had `before` rows before [`SETUP`],
/// and checks that the live ones remain.
pub(crate) async fn check_swept(cluster: &Cluster, before: u64) -> Result<()> {
    let began = Instant::now();
    commits::check_released(cluster).await?;
    let peak = cluster.stored_rows().await?.saturating_sub(before);
    ensure!(peak > ADDED_ROWS_MAX, "the load has left only {peak} rows, which cannot show a leak");
    let mut added = peak;
    while added > ADDED_ROWS_MAX {
        ensure!(began.elapsed() < SWEPT_WITHIN, "{added} of {peak} entries and markers remain");
        sleep(POLL_PAUSE).await;
        added = cluster.stored_rows().await?.saturating_sub(before);
    }
    let mut postgres = Postgres::open_node(cluster, 0).await?;
    for id in 1..=KEPT_ROWS {
        let duplicate = format!("insert into churned values (-2, 0, 'kept{id}')");
        postgres.expect_error(&duplicate, "23505").await?;
    }
    println!("unique: {added} of {peak} added rows are left after {:.0?}", began.elapsed());
    Ok(())
}
