//! SQL transactions that end in every way, and the check that they leave nothing behind.

use std::time::Duration;

use anyhow::Result;
use breccia_prove::gauges::until_zero;

use crate::cluster::Cluster;
use crate::commits;
use crate::postgres::Postgres;
use crate::statements::run_script;

const GAUGES: [&str; 2] = ["breccia_postgres_connections", "breccia_request_memory_bytes"];
const RELEASED_WITHIN: Duration = Duration::from_secs(30);

pub(crate) const SETUP: &str = "\
    create table buffered (id bigint primary key, n bigint default 0, s text)
    insert into buffered (id) select i from generate_series(1, 10) i";
/// Buffers about 100 kB, so that a leak shows soon. In these scripts, `#` is the step.
const OPEN: &str = "\
    begin
    update buffered set n = n + 1 where id in (1, 2, 3)
    select n from buffered where id = 10 for update
    savepoint s#
    insert into buffered select -i, #, repeat('x', 2000) from generate_series(1, 50) i";
/// Every ending discards the inserted rows.
const ENDINGS: [&str; 3] = [
    "rollback to s#\ncommit",
    "select sum(n) from buffered\nrollback",
    "insert into buffered values (1) => 23505\ncommit",
];

/// Ends transactions, and abandons one whose locks the other clients then wait for. Returns the
/// number of requests.
pub(crate) async fn step(postgres: &mut Postgres, step: u64) -> Result<u64> {
    let number = step.to_string();
    let mut requests = 0;
    for ending in ENDINGS {
        requests += run_script(postgres, OPEN, &number).await?;
        requests += run_script(postgres, ending, &number).await?;
    }
    let mut abandoned = postgres.open_another().await?;
    requests += run_script(&mut abandoned, OPEN, &number).await?;
    if step.is_multiple_of(2) {
        abandoned.query(&format!("rollback to s{step}"), b'C').await?;
        abandoned.close_during("commit").await?;
    }
    Ok(requests)
}

/// Checks that no connection, buffer or lock outlasts the clients.
pub(crate) async fn check_released(cluster: &Cluster) -> Result<()> {
    until_zero(&cluster.http_addresses()?, &GAUGES, RELEASED_WITHIN).await?;
    commits::check_released(cluster).await
}
