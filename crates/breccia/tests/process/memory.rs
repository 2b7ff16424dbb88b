//! A short check for memory leaks. `make soak` is the thorough one.

use breccia_testkit::process::Node;
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;

const KEYS: u64 = 1_000;
const ROUNDS: u64 = 150;
/// The log's buffers take up to half of this, until they are full.
const BYTES_PER_COMMAND_MAX: u64 = 150;

#[test]
fn incrementing_the_same_counters_does_not_leak_memory() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--memory", "64MiB", "--shards", "2"]);
    let mut connection = Connection::open(&node.resp);
    let commands: Vec<_> = (0..KEYS).map(|key| vec!["INCR".to_owned(), key.to_string()]).collect();
    let mut increment_to = |count: u64| {
        connection.send(&commands).expect("sends");
        (0..KEYS).for_each(|_| assert_eq!(connection.reply(), Some(format!(":{count}"))));
    };
    let outside_caches =
        || node.metric("process_resident_memory_bytes") - node.metric("breccia_memory_cache_bytes");
    (1..=10).for_each(&mut increment_to);
    let before = outside_caches();
    (11..=10 + ROUNDS).for_each(increment_to);
    let growth_per_command = || outside_caches().saturating_sub(before) / (KEYS * ROUNDS);
    println!("memory grew by {} bytes per command", growth_per_command());
    // The allocator returns freed memory to the system after a second.
    wait_for("the memory is freed", || growth_per_command() <= BYTES_PER_COMMAND_MAX);
}
