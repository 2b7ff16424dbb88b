//! Checks that the cost of a Redis command depends neither on how many members have passed through
//! its collection nor on the length of its bitmap.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use breccia_testkit::redis::{Connection, Reply};

use crate::cluster::Cluster;

/// The factor by which a workload may slow down.
pub(crate) const SLOWDOWN_MAX: f64 = 2.0;
/// The number of members that one command adds or removes.
const BATCH: u64 = 1_000;
/// The number of times that a pipeline repeats the measured commands, so that the round trip and the
/// sync of the log do not hide their cost.
const REPEATS: u64 = 20;
/// The numbers of measured members begin here, above those of all others.
const MEASURED_FROM: u64 = 1 << 32;

const NEW: &str = "new";
const USED: &str = "used";

/// The amount of work for each workload.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    /// The number of members that pass through a collection.
    pub(crate) members: u64,
    /// How long each measurement takes.
    pub(crate) measuring: Duration,
}

/// A collection of constant size, or a bitmap. Each function returns commands on the key `$key`.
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
        create: || vec![with("ZADD $key", 0..5_000, |n| format!("{} far{n}", 3e12 + n as f64))],
        age: |numbers| {
            let add = with("ZADD $key", numbers, |n| format!("{} m{n}", 2e12 + n as f64));
            vec![add, format!("ZPOPMIN $key {BATCH}")]
        },
        measured: |n| vec![format!("ZADD $key 1e12 m{n}"), "ZPOPMIN $key".to_owned()],
    },
    Workload {
        name: "best scores",
        create: || vec![with("ZADD $key", 0..5_000, |n| format!("{} first{n}", scattered(n)))],
        age: |numbers| {
            let add = with("ZADD $key", numbers, |n| format!("{} m{n}", scattered(n + 5_000)));
            vec![add, "ZREMRANGEBYRANK $key 0 -5001".to_owned()]
        },
        measured: |n| {
            vec![
                format!("ZADD $key {} m{n}", scattered(n)),
                "ZREMRANGEBYRANK $key 0 -5001".to_owned(),
            ]
        },
    },
    Workload {
        name: "hash",
        create: || vec![with("HSET $key", 0..3_000, |n| format!("first{n} v"))],
        age: |numbers| {
            let add = with("HSET $key", numbers.clone(), |n| format!("m{n} v"));
            vec![add, with("HDEL $key", numbers, |n| format!("m{n}"))]
        },
        measured: |_| vec!["HKEYS $key".to_owned()],
    },
    Workload {
        name: "set",
        create: || vec![with("SADD $key", 0..5_000, |n| format!("first{n}"))],
        age: |numbers| {
            ["SADD $key", "SREM $key"]
                .map(|it| with(it, numbers.clone(), |n| format!("m{n}")))
                .into()
        },
        measured: |n| {
            vec!["SPOP $key 100".to_owned(), with("SADD $key", 0..100, |at| format!("m{n}-{at}"))]
        },
    },
    Workload {
        name: "pending entries",
        create: || {
            ["XADD $key 0-1 f v", "XGROUP CREATE $key g 0", "XREADGROUP GROUP g c STREAMS $key >"]
                .map(str::to_owned)
                .into()
        },
        age: |numbers| {
            let mut commands: Vec<_> =
                numbers.clone().map(|n| format!("XADD $key 1-{n} f v")).collect();
            commands.push("XREADGROUP GROUP g c STREAMS $key >".to_owned());
            commands.push(with("XACK $key g", numbers, |n| format!("1-{n}")));
            commands
        },
        measured: |_| {
            ["XPENDING $key g", "XAUTOCLAIM $key g other 1000000000 0"].map(str::to_owned).into()
        },
    },
    Workload {
        name: "SETBIT",
        create: || vec!["SETBIT $key 9999 1".to_owned()],
        age: fill,
        measured: |n| vec![format!("SETBIT $key {} {}", scattered(n) % 10_000, n % 2)],
    },
    Workload {
        name: "GETBIT",
        create: || vec!["SETBIT $key 9999 1".to_owned()],
        age: fill,
        measured: |n| vec![format!("GETBIT $key {}", scattered(n) % 10_000)],
    },
];

fn with(command: &str, numbers: Range<u64>, words: impl Fn(u64) -> String) -> String {
    numbers.fold(command.to_owned(), |line, number| line + " " + &words(number))
}

/// Sets every hundredth bit, so that a million numbers make a bitmap of 100 million bits.
fn fill(numbers: Range<u64>) -> Vec<String> {
    vec![with("BITFIELD $key", numbers, |n| format!("SET u1 {} 1", 100 * n + 99))]
}

/// A number that looks random, and that a score holds exactly.
const fn scattered(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24
}

/// Runs the workloads, and returns a description of each one that has slowed down too much.
pub(crate) async fn check(cluster: &Cluster, effort: Effort) -> Result<Vec<String>> {
    let mut connection = Connection::open(&cluster.node(0)?.resp).await?;
    run(&mut connection, "", &["SELECT 1".to_owned()]).await?;
    let mut problems = Vec::new();
    for workload in WORKLOADS {
        run(&mut connection, USED, &(workload.create)()).await?;
        for batch in 0..effort.members / BATCH {
            run(&mut connection, USED, &(workload.age)(batch * BATCH..(batch + 1) * BATCH)).await?;
        }
        run(&mut connection, NEW, &(workload.create)()).await?;
        let [new, used] = measure(&mut connection, &workload, effort.measuring).await?;
        let (name, ratio) = (workload.name, used.div_duration_f64(new));
        let result =
            format!("{name} takes {new:.1?} when new, and {used:.1?} when used ({ratio:.2} times)");
        println!("aging: {result}");
        problems.extend((ratio > SLOWDOWN_MAX).then_some(result));
        run(&mut connection, "", &["FLUSHDB".to_owned()]).await?;
    }
    Ok(problems)
}

/// Returns the median times of a workload on the new and on the used key. They alternate, so that
/// other load on the machine affects both alike.
async fn measure(
    connection: &mut Connection,
    workload: &Workload,
    duration: Duration,
) -> Result<[Duration; 2]> {
    let (began, mut next, mut times) = (Instant::now(), MEASURED_FROM, [Vec::new(), Vec::new()]);
    while next == MEASURED_FROM || began.elapsed() < duration {
        let commands: Vec<_> = (next..next + REPEATS).flat_map(workload.measured).collect();
        next += REPEATS;
        for (key, times) in [NEW, USED].into_iter().zip(&mut times) {
            let sent = Instant::now();
            run(connection, key, &commands).await?;
            times.push(sent.elapsed() / u32::try_from(REPEATS)?);
        }
    }
    Ok(times.map(|mut times| {
        times.sort_unstable();
        times.get(times.len() / 2).copied().unwrap_or_default()
    }))
}

async fn run(connection: &mut Connection, key: &str, commands: &[String]) -> Result<()> {
    for command in commands {
        connection.add(&command.replacen("$key", key, 1).split(' ').collect::<Vec<_>>());
    }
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
