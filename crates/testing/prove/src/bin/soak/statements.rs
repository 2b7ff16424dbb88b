//! The whole life of a typed table: statements, passes and schema changes that succeed and fail.

use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::Client;
use breccia_prove::gauges::until_zero;

use crate::cluster::Cluster;
use crate::commits;
use crate::postgres::Postgres;

const PASS_GAUGES: [&str; 2] = ["breccia_pass_running_shards", "breccia_pass_paused_shards"];
const ENDED_WITHIN: Duration = Duration::from_secs(30);
const UPSERTS: u64 = 40;

/// In these scripts, `#` is the table, and a statement that must fail is followed by its SQLSTATE.
const BEFORE_UPSERTS: &str = "\
    create table # as select i as id, 0 as n, 'x'::text as s from generate_series(1, 200) i
    alter table # add primary key (id)
    create index on # (n)";
const AFTER_UPSERTS: &str = "\
    insert into # values (0), (1) => 23505
    update # set n = n + 1 where id < 20 returning n
    update # set s = upper(s) where id < 20
    set breccia.non_atomic = on
    update # set n = n + 1
    update # set s = lower(s)
    update # set n = n / (id - 100) => 22012
    delete from # where id > 150
    set breccia.non_atomic = off
    alter table # add check (id < 100) => 23514
    alter table # add k int not null default 7, drop s, alter n type text
    alter table # rename n to label
    truncate #
    drop table #";

/// Creates a table, changes it in every way, and drops it. Returns the number of requests.
pub(crate) async fn step(postgres: &mut Postgres, client: &Client, step: u64) -> Result<u64> {
    let table = format!("typed_{step}");
    let before = run_script(postgres, BEFORE_UPSERTS, &table).await?;
    for id in 1..=UPSERTS {
        let sql = format!(
            "insert into {table} as t values ({id}) on conflict (id) do update set n = t.n + 1"
        );
        if id.is_multiple_of(4) {
            client.execute(&sql).await.context(sql)?;
        } else {
            postgres.query(&sql, b'C').await?;
        }
    }
    Ok(before + UPSERTS + run_script(postgres, AFTER_UPSERTS, &table).await?)
}

/// Runs each line with `name` in place of `#`, and returns the number of lines.
pub(crate) async fn run_script(postgres: &mut Postgres, script: &str, name: &str) -> Result<u64> {
    let script = script.replace('#', name);
    for line in script.lines() {
        match line.split_once(" => ") {
            Some((sql, state)) => postgres.expect_error(sql, state).await?,
            None => postgres.query(line, b'C').await?,
        }
    }
    Ok(script.lines().count() as u64)
}

/// Checks that no pass and no lock outlasts the clients.
pub(crate) async fn check_ended(cluster: &Cluster) -> Result<()> {
    until_zero(&cluster.http_addresses()?, &PASS_GAUGES, ENDED_WITHIN).await?;
    commits::check_released(cluster).await
}
