//! Checks that the cost of a Redis command depends neither on how many members have passed through
//! its collection nor on the length of its bitmap.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use breccia_testkit::redis::{Connection, Reply};

use crate::cluster::Cluster;

/// The factor by which a workload may slow down.
const SLOWDOWN_MAX: f64 = 2.0;
/// The number of members that one command adds or removes.
const BATCH: u64 = 1_000;
/// The number of times that a pipeline repeats the measured commands, so that the round trip and the
/// sync of the log do not hide their cost.
const REPEATS: u64 = 20;
/// The numbers of measured members begin here, above those of all others.
const MEASURED_FROM: u64 = 1 << 32;

/// The amount of work for each workload.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    /// The number of members that pass through a collection.
    pub(crate) members: u64,
    /// How long each measurement takes.
    pub(crate) measuring: Duration,
}

/// A collection of constant size, or a bitmap. Each function returns commands.
struct Workload {
    name: &'static str,
    create: fn() -> Vec<String>,
    /// Passes the members with these numbers through the collection.
    age: fn(Range<u64>) -> Vec<String>,
    /// The measured commands, given a number that never repeats.
    measured: fn(u64) -> Vec<String>,
}

const WORKLOADS: [Workload; 7] = [
    Workload {
        name: "priority queue",
        create: || vec![with("ZADD queue", 0..5_000, |n| format!("{} far{n}", 3e12 + n as f64))],
        age: |numbers| {
            let add = with("ZADD queue", numbers, |n| format!("{} m{n}", 2e12 + n as f64));
            vec![add, format!("ZPOPMIN queue {BATCH}")]
        },
        measured: |n| vec![format!("ZADD queue 1e12 m{n}"), "ZPOPMIN queue".to_owned()],
    },
    Workload {
        name: "best scores",
        create: || vec![with("ZADD best", 0..5_000, |n| format!("{} first{n}", scattered(n)))],
        age: |numbers| {
            let add = with("ZADD best", numbers, |n| format!("{} m{n}", scattered(n + 5_000)));
            vec![add, "ZREMRANGEBYRANK best 0 -5001".to_owned()]
        },
        measured: |n| {
            vec![
                format!("ZADD best {} m{n}", scattered(n)),
                "ZREMRANGEBYRANK best 0 -5001".to_owned(),
            ]
        },
    },
    Workload {
        name: "hash",
        create: || vec![with("HSET hash", 0..3_000, |n| format!("first{n} v"))],
        age: |numbers| {
            let add = with("HSET hash", numbers.clone(), |n| format!("m{n} v"));
            vec![add, with("HDEL hash", numbers, |n| format!("m{n}"))]
        },
        measured: |_| vec!["HKEYS hash".to_owned()],
    },
    Workload {
        name: "set",
        create: || vec![with("SADD set", 0..5_000, |n| format!("first{n}"))],
        age: |numbers| {
            ["SADD set", "SREM set"].map(|it| with(it, numbers.clone(), |n| format!("m{n}"))).into()
        },
        measured: |n| {
            vec!["SPOP set 100".to_owned(), with("SADD set", 0..100, |at| format!("m{n}-{at}"))]
        },
    },
    Workload {
        name: "pending entries",
        create: || {
            ["XADD jobs 0-1 f v", "XGROUP CREATE jobs g 0", "XREADGROUP GROUP g c STREAMS jobs >"]
                .map(str::to_owned)
                .into()
        },
        age: |numbers| {
            let mut commands: Vec<_> =
                numbers.clone().map(|n| format!("XADD jobs 1-{n} f v")).collect();
            commands.push("XREADGROUP GROUP g c STREAMS jobs >".to_owned());
            commands.push(with("XACK jobs g", numbers, |n| format!("1-{n}")));
            commands
        },
        measured: |_| {
            ["XPENDING jobs g", "XAUTOCLAIM jobs g other 1000000000 0"].map(str::to_owned).into()
        },
    },
    Workload {
        name: "SETBIT",
        create: || vec!["SETBIT written 9999 1".to_owned()],
        age: |numbers| fill("written", numbers),
        measured: |n| vec![format!("SETBIT written {} {}", scattered(n) % 10_000, n % 2)],
    },
    Workload {
        name: "GETBIT",
        create: || vec!["SETBIT read 9999 1".to_owned()],
        age: |numbers| fill("read", numbers),
        measured: |n| vec![format!("GETBIT read {}", scattered(n) % 10_000)],
    },
];

fn with(command: &str, numbers: Range<u64>, words: impl Fn(u64) -> String) -> String {
    numbers.fold(command.to_owned(), |line, number| line + " " + &words(number))
}

/// Sets every hundredth bit, so that a million numbers make a bitmap of 100 million bits.
fn fill(key: &str, numbers: Range<u64>) -> Vec<String> {
    vec![with(&format!("BITFIELD {key}"), numbers, |n| format!("SET u1 {} 1", 100 * n + 99))]
}

/// A number that looks random, and that a score holds exactly.
const fn scattered(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24
}

/// Runs the workloads, and returns a description of each one that has slowed down too much.
pub(crate) async fn check(cluster: &Cluster, effort: Effort) -> Result<Vec<String>> {
    let mut connection = Connection::open(&cluster.node(0)?.resp).await?;
    run(&mut connection, &["SELECT 1".to_owned()]).await?;
    let (mut problems, mut next) = (Vec::new(), MEASURED_FROM);
    for workload in WORKLOADS {
        run(&mut connection, &(workload.create)()).await?;
        let first = measure(&mut connection, &workload, &mut next, effort.measuring / 4).await?;
        for batch in 0..effort.members / BATCH {
            run(&mut connection, &(workload.age)(batch * BATCH..(batch + 1) * BATCH)).await?;
        }
        let last = measure(&mut connection, &workload, &mut next, effort.measuring).await?;
        let (name, ratio) = (workload.name, last.div_duration_f64(first));
        let result =
            format!("{name} took {first:.1?} at first, and then {last:.1?} ({ratio:.2} times)");
        println!("aging: {result}");
        problems.extend((ratio > SLOWDOWN_MAX).then_some(result));
    }
    run(&mut connection, &["FLUSHDB".to_owned()]).await?;
    Ok(problems)
}

/// Repeats a workload for a time, and returns how long it took during the median moment.
async fn measure(
    connection: &mut Connection,
    workload: &Workload,
    next: &mut u64,
    duration: Duration,
) -> Result<Duration> {
    let (began, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || began.elapsed() < duration {
        let commands: Vec<_> = (*next..*next + REPEATS).flat_map(workload.measured).collect();
        *next += REPEATS;
        let sent = Instant::now();
        run(connection, &commands).await?;
        times.push(sent.elapsed());
    }
    // A median over the pipelines would underrate a long period of slow ones.
    times.sort_unstable();
    let mut rest = times.iter().sum::<Duration>() / 2;
    let median = times.into_iter().find(|time| {
        rest = rest.saturating_sub(*time);
        rest.is_zero()
    });
    Ok(median.unwrap_or_default() / u32::try_from(REPEATS)?)
}

async fn run(connection: &mut Connection, commands: &[String]) -> Result<()> {
    commands.iter().for_each(|command| connection.add(&command.split(' ').collect::<Vec<_>>()));
    connection.send().await?;
    for command in commands {
        if let Some(error) =
            connection.replies().await?.iter().find(|it| matches!(it, Reply::Error(_)))
        {
            bail!("{command:.60}: {error}");
        }
    }
    Ok(())
}
