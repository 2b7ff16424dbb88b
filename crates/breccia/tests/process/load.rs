//! Writers whose every step is looked for when the nodes are there again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use breccia_testkit::redis::blocking::Connection;

const WRITERS: usize = 8;
/// How many commands a step has.
const COMMANDS: usize = 3;
/// Steps that a writer sends together. Of what was not acknowledged there are no more.
const PIPELINE: u64 = 8;
/// How long the number is with which a row begins.
const NUMBER_BYTES: usize = 8;
const DEADLINE: Duration = Duration::from_secs(60);

/// Writers, each with how many of its steps must be there.
#[derive(Default)]
pub(crate) struct Load {
    steps: [u64; WRITERS],
    /// What is added to each row.
    filler: String,
}

/// What a writer was told while it wrote.
struct Writing {
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

fn words(command: &str) -> Vec<String> {
    command.split(' ').map(str::to_owned).collect()
}

/// The commands of one step: a row, a counter, and two rows written together. All keys of a
/// writer are in one shard.
fn step(writer: u64, n: u64, filler: &str) -> [Vec<String>; COMMANDS] {
    [
        words(&format!("SET {{{writer}}}row:{n} {n:0NUMBER_BYTES$}{filler}")),
        words(&format!("INCR {{{writer}}}count")),
        words(&format!("MSET {{{writer}}}a {n} {{{writer}}}b {n}")),
    ]
}

/// Writes step after step until the node is gone, or others that it needs.
fn write(address: &str, writer: u64, from: u64, filler: String) -> Writing {
    let acknowledged = Arc::new(AtomicU64::new(from));
    let told = Arc::clone(&acknowledged);
    // The node may be gone before the thread starts, if other writers have done enough by then.
    let mut connection = Connection::open(address);
    let thread = std::thread::spawn(move || {
        let mut steps = from..from + PIPELINE;
        loop {
            let commands: Vec<_> = steps.clone().flat_map(|n| step(writer, n, &filler)).collect();
            if connection.send(&commands).is_none() {
                return;
            }
            for n in steps.clone() {
                for _ in 0..COMMANDS {
                    if connection.reply().is_none_or(|reply| reply.starts_with('-')) {
                        return;
                    }
                }
                told.store(n + 1, Ordering::SeqCst);
            }
            steps = steps.end..steps.end + PIPELINE;
        }
    });
    Writing { acknowledged, thread }
}

impl Load {
    /// Writers of rows of about so many bytes.
    pub(crate) fn of_rows(bytes: usize) -> Self {
        Self { filler: "x".repeat(bytes), ..Self::default() }
    }

    /// Writes through these nodes, and ends them by `end` at a random moment: when up to so
    /// many steps more were acknowledged. Returns how many there are now.
    #[track_caller]
    pub(crate) fn write_until<T>(
        &mut self,
        nodes: &[String],
        steps_max: u64,
        random: &mut StdRng,
        end: impl FnOnce() -> T,
    ) -> u64 {
        let writers = (0..).zip(self.steps).zip(nodes.iter().cycle());
        let writing: Vec<_> = writers
            .map(|((writer, from), node)| write(node, writer, from, self.filler.clone()))
            .collect();
        let total =
            || -> u64 { writing.iter().map(|one| one.acknowledged.load(Ordering::SeqCst)).sum() };
        let enough = self.steps.iter().sum::<u64>() + random.random_range(1..=steps_max);
        let start = Instant::now();
        while total() < enough {
            assert!(start.elapsed() < DEADLINE, "no progress");
            assert!(writing.iter().any(|one| !one.thread.is_finished()), "the nodes refuse");
            std::thread::park_timeout(Duration::from_micros(random.random_range(1..500)));
        }
        end();
        for (steps, Writing { acknowledged, thread }) in self.steps.iter_mut().zip(writing) {
            thread.join().expect("a writer");
            *steps = acknowledged.load(Ordering::SeqCst);
        }
        self.steps.iter().sum()
    }

    /// Looks for what was acknowledged. Whatever else is found is there to stay.
    #[track_caller]
    pub(crate) fn assert_is_there(&mut self, node: &str) {
        let acknowledged = self.steps;
        self.find(node);
        for (writer, (acknowledged, found)) in acknowledged.iter().zip(self.steps).enumerate() {
            assert!(found >= *acknowledged, "writer {writer}: {found} steps of {acknowledged}");
        }
    }

    /// Looks what is there: of each writer the first commands that it sent, and no others.
    /// Returns how many steps these are.
    #[track_caller]
    pub(crate) fn find(&mut self, node: &str) -> u64 {
        let mut connection = Connection::open(node);
        for (writer, steps) in (0..).zip(&mut self.steps) {
            *steps = find(&mut connection, writer, *steps + PIPELINE);
        }
        self.steps.iter().sum()
    }
}

fn find(connection: &mut Connection, writer: u64, sent: u64) -> u64 {
    let number = NUMBER_BYTES - 1;
    let read = |n| words(&format!("GETRANGE {{{writer}}}row:{n} 0 {number}"));
    let mut reads: Vec<_> = (0..sent).map(read).collect();
    reads.extend(["count", "a", "b"].map(|name| words(&format!("GET {{{writer}}}{name}"))));
    connection.send(&reads).expect("sends");
    let value = |reply: String| {
        assert!(!reply.starts_with('-'), "writer {writer}: {reply}");
        reply.parse().ok()
    };
    let mut values: Vec<Option<u64>> =
        reads.iter().map(|_| value(connection.reply().expect("a reply"))).collect();
    let (b, a, count) = (values.pop(), values.pop(), values.pop());
    assert_eq!(a, b, "writer {writer}: half of a batch");
    let rows = values.iter().take_while(|value| value.is_some()).count() as u64;
    for (n, value) in (0..).zip(values) {
        assert_eq!(value, (n < rows).then_some(n), "writer {writer}: row {n}, {rows} before a gap");
    }
    let (count, pairs) = (count.flatten().unwrap_or(0), a.flatten().map_or(0, |last| last + 1));
    let is_prefix = rows >= count && count >= pairs && pairs + 1 >= rows;
    assert!(is_prefix, "writer {writer}: {rows} rows, {count} increments, {pairs} pairs");
    // The step of which a part was found is done, so that the next round can go on.
    if let Some(last) = rows.checked_sub(1) {
        let rest =
            format!("MSET {{{writer}}}count {rows} {{{writer}}}a {last} {{{writer}}}b {last}");
        connection.send(&[words(&rest)]).expect("sends");
        assert_eq!(connection.reply().as_deref(), Some("+OK"));
    }
    rows
}
