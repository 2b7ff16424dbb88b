//! Redis collections survive a loss of power and a full disk, also while the node sweeps deleted
//! collections and builds a rank index.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{Signal, SmallDisk};
use breccia_testkit::redis::blocking::Connection;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::disk::Disk;

const DEADLINE: Duration = Duration::from_secs(60);
/// Enough members that asking for a rank in the middle starts building the rank index.
const RANKED: usize = 20_000;

/// Adds the next number to a collection of each type, moves a member of `ranked` from its start to
/// its end, and leaves a large set for the sweeper.
const STEP: &str = "
    local n, ranked = redis.call('LLEN', 'list'), tonumber(ARGV[1])
    redis.call('RPUSH', 'list', n)
    redis.call('HSET', 'hash', n, n .. ARGV[2])
    redis.call('SADD', 'set', n)
    redis.call('XADD', 'stream', n .. '-1', 'n', n)
    redis.call('ZPOPMIN', 'ranked')
    redis.call('ZADD', 'ranked', ranked + n, ranked + n)
    if n % 10 == 0 then
        redis.call('DEL', 'copy')
        redis.call('SUNIONSTORE', 'copy', 'original')
    end
    return n + 1";

/// Returns the number of steps, or an error if the collections are not the result of whole steps.
const AUDIT: &str = "
    local steps, ranked = redis.call('LLEN', 'list'), tonumber(ARGV[1])
    local function check(what, found, expected)
        if tostring(found) ~= tostring(expected) then error(what .. ' after ' .. steps) end
    end
    local list, stream = redis.call('LRANGE', 'list', 0, -1), redis.call('XRANGE', 'stream', '-', '+')
    check('LRANGE', #list, steps)
    check('XRANGE', #stream, steps)
    check('HKEYS', #redis.call('HKEYS', 'hash'), steps)
    check('SMEMBERS', #redis.call('SMEMBERS', 'set'), steps)
    check('the copy', #redis.call('SMEMBERS', 'copy'), redis.call('SCARD', 'original'))
    for n = 0, steps - 1 do
        check('element', list[n + 1], n)
        check('entry', stream[n + 1][1], n .. '-1')
        check('field', redis.call('HGET', 'hash', n), n .. ARGV[2])
        check('member', redis.call('SISMEMBER', 'set', n), 1)
    end
    for _, rank in ipairs({0, 300, ranked / 2, ranked - 300, ranked - 1}) do
        check('ZRANK', redis.call('ZRANK', 'ranked', steps + rank), rank)
        check('ZRANGE', redis.call('ZRANGE', 'ranked', rank, rank)[1], steps + rank)
    end
    return steps";

/// A connection to database 1, with the text that each step adds to a field.
struct Client {
    connection: Connection,
    filler: String,
}

impl Client {
    fn open(address: &str, filler: &str) -> Self {
        let mut connection = Connection::open(address);
        assert_eq!(connection.ask(&["SELECT", "1"]), "+OK");
        Self { connection, filler: filler.to_owned() }
    }

    fn fill(&mut self) {
        let fill = "
            for n = 0, ARGV[1] - 1 do redis.call('ZADD', 'ranked', n, n) end
            for n = 1, 1200 do redis.call('SADD', 'original', n) end
            return redis.call('SUNIONSTORE', 'copy', 'original')";
        assert_eq!(self.eval(fill).as_deref(), Some(":1200"));
    }

    /// Runs a script, and returns its reply unless the node is gone.
    fn eval(&mut self, script: &str) -> Option<String> {
        self.connection.send(&[vec!["EVAL", script, "0", &RANKED.to_string(), &self.filler]])?;
        self.connection.reply()
    }

    /// Checks that the acknowledged steps are stored, and at most one more. Returns their number.
    #[track_caller]
    fn audit(&mut self, acknowledged: usize) -> usize {
        let ranked = RANKED.to_string();
        let script = [vec!["EVAL_RO", AUDIT, "0", &ranked, &self.filler]];
        self.connection.send(&script).expect("sends");
        let reply = self.connection.reply().expect("a reply");
        let steps = number(&reply).unwrap_or_else(|| panic!("{reply}"));
        assert!((acknowledged..=acknowledged + 1).contains(&steps), "{steps} of {acknowledged}");
        steps
    }
}

fn number(reply: &str) -> Option<usize> {
    reply.strip_prefix(':')?.parse().ok()
}

#[test]
fn collections_survive_losses_of_power_during_writes_sweeps_and_rank_building() {
    let seed: u64 = rand::random();
    eprintln!("seed {seed}");
    let (disk, mut random, mut steps) = (Disk::new(), StdRng::seed_from_u64(seed), 0);
    // The short rounds end while the rank index is being built. The long ones end soon after the
    // first sweep has begun, two seconds after the start.
    let rounds = [0, 0, 0, 2_000, 2_000, 2_000].into_iter().take(repetitions(4, 6));
    for (round, millis) in rounds.enumerate() {
        let node = disk.start_node(&[]);
        let end = Instant::now() + Duration::from_millis(millis + random.random_range(0..300));
        let mut client = Client::open(&node.resp, "");
        if round == 0 {
            client.fill();
        }
        let before = client.audit(steps);
        let acknowledged = AtomicUsize::new(before);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                while let Some(reply) = client.eval(STEP) {
                    let steps = number(&reply).unwrap_or_else(|| panic!("{reply}"));
                    acknowledged.store(steps, Ordering::SeqCst);
                }
            });
            let is_early = || Instant::now() < end || acknowledged.load(Ordering::SeqCst) == before;
            while is_early() && !writer.is_finished() {
                std::thread::park_timeout(Duration::from_millis(1));
            }
            node.end_by(Signal::KILL);
        });
        steps = acknowledged.into_inner();
        disk.lose_power(Some(&mut random));
    }
    Client::open(&disk.start_node(&[]).resp, "").audit(steps);
}

#[test]
fn collections_survive_a_disk_that_runs_full() {
    let folder = tempfile::tempdir().expect("a folder");
    let (disk, options) =
        (SmallDisk::mount(folder.path(), 64), ["--disk-reserve", "0", "--memory", "64MiB"]);
    let mut random = StdRng::seed_from_u64(1);
    let filler: String = (0..256 << 10).map(|_| random.random_range('!'..='~')).collect();
    let node = disk.start_node(&options);
    let (mut client, mut steps) = (Client::open(&node.resp, &filler), 0);
    client.fill();
    let rejection = loop {
        let reply = client.eval(STEP).expect("a reply");
        let Some(next) = number(&reply) else { break reply };
        steps = next;
    };
    // The write that meets the full disk has an unknown outcome.
    assert!(rejection.starts_with("-MISCONF") || rejection.starts_with("-TIMEOUT"), "{rejection}");
    node.end_by(Signal::KILL);

    disk.enlarge(512);
    let node = disk.start_node(&options);
    let mut client = Client::open(&node.resp, &filler);
    let (steps, start) = (client.audit(steps), Instant::now());
    while client.eval(STEP).is_some_and(|reply| reply.starts_with("-MISCONF")) {
        assert!(start.elapsed() < DEADLINE, "writes did not resume");
        std::thread::park_timeout(Duration::from_millis(50));
    }
    assert_eq!(client.audit(steps + 1), steps + 1);
}
