//! The standalone endpoint of the Redis protocol, and the commands that treat all nodes as one server.

mod acl;
mod functions;
mod tracking;

use std::path::Path;

use breccia_testkit::process::{Node, Signal, wait_until_whole};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use tempfile::TempDir;

struct Client(Connection);

impl Client {
    fn standalone(node: &Node) -> Self {
        Self(Connection::open(address_of(node)))
    }

    fn cluster(node: &Node) -> Self {
        Self(Connection::open(&node.resp))
    }

    /// Sends a command whose words are separated by spaces, and returns its whole reply.
    #[track_caller]
    fn ask(&mut self, command: &str) -> String {
        self.0.send(&[command.split(' ').collect()]).expect("sends");
        self.receive()
    }

    /// The next reply or message, with the items of its arrays separated by spaces.
    #[track_caller]
    fn receive(&mut self) -> String {
        let first = self.0.reply().expect("a reply");
        match first.strip_prefix('*').and_then(|count| count.parse::<usize>().ok()) {
            Some(count) => (0..count).map(|_| self.receive()).collect::<Vec<_>>().join(" "),
            None => first,
        }
    }

    #[track_caller]
    fn expect(&mut self, steps: &[(&str, &str)]) {
        for (command, reply) in steps {
            assert_eq!(self.ask(command), *reply, "{command}");
        }
    }

    /// The value of a field of INFO.
    fn info(&mut self, field: &str) -> Option<String> {
        let (info, start) = (self.ask("INFO"), format!("{field}:"));
        info.lines().find_map(|line| line.strip_prefix(&start)).map(str::to_owned)
    }
}

fn address_of(node: &Node) -> &str {
    node.resp_standalone.as_deref().expect("a standalone endpoint")
}

fn start(folder: &Path, more: &[&str]) -> Node {
    let arguments = ["--resp-standalone", "127.0.0.1:0", "--memory", "64MiB", "--log", "warn"];
    Node::start_with(folder, &[&arguments, more].concat())
}

fn alone(more: &[&str]) -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let node = start(folder.path(), more);
    (folder, node)
}

fn three(more: &[&str]) -> ([TempDir; 3], [Node; 3]) {
    let folders = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
    let first = start(folders[0].path(), &[&["--shards", "4"], more].concat());
    let join = |folder: &TempDir| start(folder.path(), &[&["--join", &first.peer], more].concat());
    let (second, third) = (join(&folders[1]), join(&folders[2]));
    wait_until_whole(&first);
    (folders, [first, second, third])
}

#[test]
fn database_0_accepts_any_keys_and_is_separate_from_that_of_the_cluster_endpoint() {
    let (_folder, node) = alone(&[]);
    let (mut single, mut spread) = (Client::standalone(&node), Client::cluster(&node));
    single.expect(&[
        ("GET x", "(nil)"),
        ("MSET x 1 y 2", "+OK"),
        ("RENAME x x:old", "+OK"),
        ("COPY y z DB 0", ":1"),
        ("EVAL redis.call('select',0)return(#redis.call('keys','*')) 0", ":3"),
        ("CLUSTER SLOTS", "-ERR This instance has cluster support disabled"),
        ("CONFIG GET cluster-enabled", "cluster-enabled no"),
        ("SELECT 16", "-ERR DB index is out of range"),
        ("SELECT 1", "+OK"),
        ("SET shared 1", "+OK"),
        ("RESET", "+RESET"),
        ("GET y", "2"),
    ]);
    assert_eq!(single.info("redis_mode").as_deref(), Some("standalone"));
    assert!(spread.ask("MSET x 1 y 2").contains("--resp-standalone"));
    spread.expect(&[("GET y", "(nil)"), ("SET y spread", "+OK"), ("SELECT 1", "+OK")]);
    spread.expect(&[("GET shared", "1"), ("FLUSHALL", "+OK"), ("SELECT 0", "+OK")]);
    spread.expect(&[("DBSIZE", ":0"), ("SET y spread", "+OK")]);
    assert_eq!(node.run(&["get", "redis:0", "y"]).ok().trim_end(), "2");
    single.expect(&[("DBSIZE", ":3"), ("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
    spread.expect(&[("GET y", "spread")]);
}

#[test]
fn each_endpoint_is_notified_only_of_its_own_database_0() {
    let (_folder, node) = alone(&[]);
    let (mut single, mut spread) = (Client::standalone(&node), Client::cluster(&node));
    single.expect(&[("CONFIG SET notify-keyspace-events E$x", "+OK")]);
    let mut subscribers = [Client::standalone(&node), Client::cluster(&node)];
    for subscriber in &mut subscribers {
        subscriber.ask("PSUBSCRIBE __keyevent@*");
    }
    spread.expect(&[("SET spread 1", "+OK")]);
    single.expect(&[("SET single 1 PX 1", "+OK")]);
    let [of_single, of_spread] = &mut subscribers;
    for event in ["0__:set single", "0__:expired single"] {
        assert_eq!(of_single.receive(), format!("pmessage __keyevent@* __keyevent@{event}"));
    }
    single.expect(&[("SELECT 2", "+OK"), ("SET both 1", "+OK")]);
    for event in ["0__:set spread", "2__:set both"] {
        assert_eq!(of_spread.receive(), format!("pmessage __keyevent@* __keyevent@{event}"));
    }
    assert_eq!(of_single.receive(), "pmessage __keyevent@* __keyevent@2__:set both");
}

#[test]
fn info_counts_the_keys_of_all_databases_and_the_hits_of_reads() {
    let (_folder, node) = alone(&[]);
    let mut client = Client::standalone(&node);
    client.expect(&[("SET a 1", "+OK"), ("HSET h f v", ":1"), ("SELECT 1", "+OK")]);
    client.expect(&[("SET a 1 EX 500", "+OK"), ("SET b 1", "+OK"), ("SELECT 0", "+OK")]);
    client.expect(&[("GET a", "1"), ("HGET h f", "v"), ("MGET a none", "1 (nil)")]);
    client.expect(&[("GET none", "(nil)")]);
    assert_eq!(client.info("keyspace_hits").as_deref(), Some("3"));
    assert_eq!(client.info("keyspace_misses").as_deref(), Some("2"));
    assert!(client.info("used_cpu_user").is_some_and(|it| it.parse::<f64>().is_ok()));
    wait_for("both databases are counted", || {
        let mut client = Client::standalone(&node);
        client.info("db0").as_deref() == Some("keys=2,expires=0,avg_ttl=0")
            && client.info("db1").is_some_and(|it| it.starts_with("keys=2,expires=1,avg_ttl=4"))
    });
    let mut other = Client::cluster(&node);
    assert!(other.info("db0").is_none() && other.info("db1").is_some());
}

#[test]
fn permissions_apply_to_the_table_of_database_0() {
    let (_folder, node) = alone(&[]);
    let mut admin = Client::standalone(&node);
    for (user, keys) in [("shop", "~cart:*"), ("jobs", "~*")] {
        admin.expect(&[(&format!("ACL SETUSER {user} on >password1 {keys} +@all"), "+OK")]);
    }
    node.run(&["revoke", "jobs", "read,write", "redis"]).ok();
    node.run(&["grant", "jobs", "read,write", "redis:3"]).ok();
    node.run(&["secure", "mixed"]).ok();
    let (mut shop, mut jobs) = (Client::standalone(&node), Client::standalone(&node));
    shop.expect(&[("AUTH shop password1", "+OK"), ("SET cart:1 milk", "+OK")]);
    jobs.expect(&[("AUTH jobs password1", "+OK"), ("PING", "+PONG")]);
    for reply in [shop.ask("GET other"), shop.ask("MONITOR"), jobs.ask("GET cart:1")] {
        assert!(reply.starts_with("-NOPERM"), "{reply}");
    }
    assert_eq!(jobs.info("db0"), None);
    jobs.expect(&[("SELECT 3", "+OK"), ("SET job 1", "+OK")]);
}

#[test]
fn the_table_of_database_0_survives_a_split_and_is_restored_from_a_backup() {
    let store = ["--backup-url", "store", "--backup-key", "none"];
    let (folder, node) = alone(&[&["--shards", "1"], &store[..]].concat());
    let mut client = Client::standalone(&node);
    let fill = "EVAL for\ti=1,500\tdo\tredis.call('hset','large',i,i)end 0";
    client.expect(&[(fill, "(nil)"), ("SET text 1 EX 900", "+OK")]);
    node.run(&["split", "--to", "2"]).ok();
    node.run(&["backup", "now"]).ok();
    client.expect(&[("HLEN large", ":500"), ("FLUSHDB", "+OK")]);
    node.run(&[&["backup", "restore", "1", "redis:0"], &store[..]].concat()).ok();
    client.expect(&[("HGET large 500", "500"), ("GET text", "1")]);
    node.run(&["check"]).ok();
    let count = ["sql", "--format", "csv", "select count(*) as n from members('redis:0')"];
    assert_eq!(node.run(&count).ok(), "n\n500\n");
    node.end_by(Signal::KILL);
    let node = start(folder.path(), &[]);
    Client::standalone(&node).expect(&[("HGET large 7", "7")]);
}

#[test]
fn clients_and_scripts_are_shared_by_all_nodes_and_databases() {
    let (_folders, [first, second, _third]) = three(&[]);
    let (mut client, mut worker) = (Client::standalone(&first), Client::standalone(&second));
    worker.expect(&[("CLIENT SETNAME worker", "+OK"), ("SELECT 15", "+OK")]);
    let digest = worker.ask("SCRIPT LOAD return(7)");
    client.expect(&[(&format!("EVALSHA {digest} 0"), ":7")]);

    let id = worker.ask("CLIENT ID").replace(':', "");
    let line = client.ask(&format!("CLIENT LIST ID {id}"));
    assert!(line.contains("name=worker") && line.lines().count() == 1, "{line}");
    assert_eq!(client.ask("CLIENT LIST").lines().count(), 2);
    assert!(!Client::cluster(&first).ask("CLIENT LIST").contains("name=worker"));
    client.expect(&[(&format!("CLIENT KILL ID {id}"), ":1")]);
    assert_eq!(worker.0.reply(), None);
}

#[test]
fn sentinel_clients_learn_of_the_same_endpoint_on_the_other_nodes() {
    let (_folders, nodes) = three(&["--sentinel-names", "shop"]);
    let endpoints: [fn(&Node) -> &str; 2] = [|node| &node.resp, address_of];
    for address in endpoints {
        let mut client = Client(Connection::open(address(&nodes[0])));
        let own = address(&nodes[0]).replace(':', " ");
        client.expect(&[("SENTINEL GET-MASTER-ADDR-BY-NAME shop", &own)]);
        let masters = client.ask("SENTINEL MASTERS");
        for part in ["name shop", "name mymaster", "num-other-sentinels 2"] {
            assert!(masters.contains(part), "{masters}");
        }
        wait_for("exactly the other nodes are sentinels", || {
            let sentinels =
                Client(Connection::open(address(&nodes[0]))).ask("SENTINEL SENTINELS shop");
            let entry =
                |node| format!("ip {} flags sentinel", address(node).replace(':', " port "));
            nodes.each_ref().map(|node| sentinels.contains(&entry(node))) == [false, true, true]
        });
    }
}

#[test]
fn monitor_shows_the_commands_of_all_nodes_without_passwords() {
    let (_folders, [first, second, _third]) = three(&[]);
    let (mut monitor, mut client) = (Client::standalone(&first), Client::standalone(&second));
    monitor.expect(&[("MONITOR", "+OK")]);
    Client::cluster(&second).expect(&[("SET spread 1", "+OK")]);
    let long = format!("SET k\n {}", "v".repeat(1_030));
    let secret = ["AUTH default secret", "HELLO 2 AUTH default secret", "ACL SETUSER u >secret12"];
    for command in secret.into_iter().chain(["AUHT secret", "SELECT 4", &long]) {
        client.ask(command);
    }
    for (database, words) in [
        (0, r#""AUTH" "(redacted)" "(redacted)""#.to_owned()),
        (0, r#""HELLO" "2" "(redacted)" "(redacted)" "(redacted)""#.to_owned()),
        (0, r#""SELECT" "4""#.to_owned()),
        (4, format!(r#""SET" "k\n" "{}... (6 more bytes)""#, "v".repeat(1_024))),
    ] {
        let line = monitor.receive();
        let (origin, shown) = line.split_once("] ").expect("a line of MONITOR");
        assert!(origin.contains(&format!(" [{database} 127.0.0.1:")), "{line}");
        assert_eq!(shown, words);
    }
}

#[test]
fn a_monitor_that_never_reads_is_disconnected_and_delays_no_other_client() {
    let (_folder, node) = alone(&[]);
    let mut monitor = Client::standalone(&node);
    monitor.expect(&[("MONITOR", "+OK")]);
    let key = "k".repeat(1_000);
    let command = format!("EXISTS {}", vec![key; 100].join(" "));
    wait_for("the monitor is disconnected", || {
        let mut client = Client::standalone(&node);
        (0..50).for_each(|_| client.expect(&[(&command, ":0")]));
        client.info("connected_clients").as_deref() == Some("1")
    });
}

#[test]
fn a_bitmap_in_pages_is_a_string_to_every_reader() {
    let (_folder, node) = alone(&[]);
    // The bits spell "a" in the first byte and "b" in the last.
    let value = format!("a{}b", "\0".repeat(99_999));
    for (mut client, table) in
        [(Client::cluster(&node), "redis"), (Client::standalone(&node), "redis:0")]
    {
        client.expect(&[
            ("BITFIELD k SET u8 #100000 98 SET u8 0 96", ":0 :0"),
            ("SETBIT k 7 1", ":0"),
            ("GET k", &value),
            ("MGET k", &value),
            ("TYPE k", "+string"),
            ("SCAN 0 TYPE string", "0 k"),
            ("SETBIT huge 1000000000 1", ":0"),
            ("TYPE huge", "+string"),
            ("STRLEN huge", ":125000001"),
        ]);
        assert!(client.ask("GET huge").contains("GETRANGE"));
        let sql = format!("select length(_value) from \"{table}\" where _key = 'k'");
        assert!(node.run(&["sql", &sql]).ok().contains("100001"));
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("export.ndjson");
        std::fs::write(&file, node.run(&["export", table]).ok()).expect("writes");
        client.expect(&[("DEL k huge", ":2")]);
        node.run(&["import", table, file.to_str().expect("a path")]).ok();
        client.expect(&[("GET k", &value), ("BITPOS huge 1", ":1000000000")]);
    }
}

#[test]
fn an_import_from_another_cluster_keeps_the_expiry_times_of_fields() {
    let ((_folder, source), (_other, target)) = (alone(&[]), alone(&[]));
    Client::standalone(&source).expect(&[("HSETEX h PXAT 4000000000000 FIELDS 1 f v", ":1")]);
    let url = format!("redis://{}", address_of(&source));
    let following = target.run(&["import", "redis:0", &url, "--follow"]);
    assert!(following.code == 4 && following.err.contains("omit --follow"), "{following:?}");
    target.run(&["import", "redis:0", &url]).ok();
    Client::standalone(&target).expect(&[("HPEXPIRETIME h FIELDS 1 f", ":4000000000000")]);
}

#[test]
fn cluster_clients_count_each_key_once_and_scripts_count_subscribers_on_all_nodes() {
    let (_folders, nodes) = three(&[]);
    let mut plain = Client::cluster(&nodes[0]);
    (0..10).for_each(|key| plain.expect(&[(&format!("SET key{key} v EX 900"), "+OK")]));
    let mut aware = nodes.each_ref().map(Client::cluster);
    for client in &mut aware {
        client.ask("CLUSTER NODES");
    }
    wait_for("the counts of the nodes add up", || {
        let mut totals = [0; 3];
        for client in &mut aware {
            let info = client.info("db0").unwrap_or_default();
            let counts = format!("{},{info}", client.ask("DBSIZE"));
            let numbers = counts.split([':', '=', ',']).filter_map(|it| it.parse::<u64>().ok());
            totals.iter_mut().zip(numbers).for_each(|(total, count)| *total += count);
        }
        totals == [10; 3]
    });
    plain.expect(&[("DBSIZE", ":10")]);

    let mut subscribers = [&nodes[0], &nodes[2]].map(Client::standalone);
    for subscriber in &mut subscribers {
        subscriber.expect(&[("SUBSCRIBE c", "subscribe c :1")]);
    }
    let publishing = "redis.call('publish','c',1)return{'?0',redis.call('publish','c',2),redis.call('publish','d',3)}";
    let library = "#!lua name=l\nredis.register_function('f', function() return redis.call('publish', 'c', 3) end)";
    plain.0.ask(&["FUNCTION", "LOAD", library]);
    plain.expect(&[
        (&format!("EVAL {publishing} 0"), "?0 :2 :0"),
        ("MULTI", "+OK"),
        ("FCALL f 0", "+QUEUED"),
        ("PUBLISH d 4", "+QUEUED"),
        ("EXEC", ":2 :0"),
    ]);
    for subscriber in &mut subscribers {
        assert_eq!(
            [(); 3].map(|()| subscriber.receive()),
            ["message c 1", "message c 2", "message c 3"]
        );
    }
}

#[test]
fn options_that_would_have_no_effect_are_rejected() {
    let (_folder, node) = alone(&[]);
    let mut client = Client::cluster(&node);
    client.expect(&[("SET k v", "+OK")]);
    for command in ["CONFIG SET notify-keyspace-events Em", "OBJECT IDLETIME k"] {
        assert!(client.ask(command).starts_with("-ERR"), "{command}");
    }
}
