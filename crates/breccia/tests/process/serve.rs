//! A node as a process: starting, stopping, dying, and refusing to start.

use breccia_testkit::process::{Node, Signal, breccia, run, run_with, serve};
use breccia_testkit::waiting::wait_for;

#[test]
fn a_node_that_was_stopped_finds_its_data_again() {
    let (dir, node) = Node::alone();
    node.run(&["table", "create", "t"]).ok();
    node.run(&["put", "t", "a", "1"]).ok();
    let (free, all) = (node.metric("breccia_disk_free_bytes"), node.metric("breccia_disk_bytes"));
    assert!((1..all).contains(&free), "{free} of {all}");
    let status = node.end_by(Signal::TERM);
    assert!(status.success(), "{status}");
    let node = Node::start(dir.path());
    assert_eq!(node.run(&["get", "t", "a"]).ok(), "1\n");
}

#[test]
fn a_node_that_was_killed_keeps_what_it_acknowledged() {
    let (dir, node) = Node::alone();
    node.run(&["table", "create", "t"]).ok();
    for key in ["a", "b", "c"] {
        node.run(&["put", "t", key, "kept"]).ok();
    }
    node.end_by(Signal::KILL);
    let node = Node::start(dir.path());
    for key in ["a", "b", "c"] {
        assert_eq!(node.run(&["get", "t", key]).ok(), "kept\n");
    }
}

#[test]
fn a_second_process_on_the_same_data_is_refused() {
    let dir = tempfile::tempdir().expect("dir");
    let _node = Node::start(dir.path());
    let args = ["serve", "--data", "data", "--http", "127.0.0.1:0", "--resp", "127.0.0.1:0"];
    let said = run_with(dir.path(), &args, b"");
    assert_ne!(said.code, 0);
    assert!(said.err.contains("data") && said.err.contains("use"), "{}", said.err);
}

#[test]
fn a_port_in_use_is_named_with_the_flag_that_changes_it() {
    let dir = tempfile::tempdir().expect("dir");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
    let address = taken.local_addr().expect("bound").to_string();
    for (flag, other) in [("--http", "--resp"), ("--resp", "--http")] {
        let args = ["serve", "--data", "data", flag, &address, other, "127.0.0.1:0"];
        let said = run_with(dir.path(), &args, b"");
        assert_eq!(said.code, 4, "{said:?}");
        assert!(said.err.contains(&address) && said.err.contains(flag), "{}", said.err);
    }
}

#[test]
fn another_shard_count_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("dir");
    drop(Node::start_with(dir.path(), &["--shards", "3"]));
    let args = [
        "serve",
        "--data",
        "data",
        "--shards",
        "5",
        "--http",
        "127.0.0.1:0",
        "--resp",
        "127.0.0.1:0",
    ];
    let said = run_with(dir.path(), &args, b"");
    assert_ne!(said.code, 0, "{said:?}");
    assert!(said.err.contains('3') && said.err.contains('5'), "{}", said.err);
    drop(Node::start(dir.path()));
}

#[test]
fn settings_that_cannot_be_are_refused_with_what_to_say_instead() {
    let dir = tempfile::tempdir().expect("dir");
    for (words, expected) in [
        (&["--join", "somewhere"][..], "--peer address of a node"),
        (&["--peer", "0.0.0.0:0", "--allow-remote"], "--advertise"),
        (&["--replicas", "0"], "--replicas 0: use 1 to 9"),
        (&["--join", "brj_half"], "the join token is incomplete or malformed"),
        (&["--memory", "1k"], "--memory"),
        (&["--fsync", "sometimes"], "--fsync"),
    ] {
        let args: Vec<&str> = ["serve", "--data", "data"].iter().chain(words).copied().collect();
        let said = run_with(dir.path(), &args, b"");
        assert_eq!(said.code, 2, "{said:?}");
        assert!(said.err.contains(expected), "{}", said.err);
    }
    let said = run_with(dir.path(), &["dev", "--nodes", "10"], b"");
    assert_eq!(said.code, 2, "{said:?}");
    let said = run_with(dir.path(), &["dev", "--http", "0.0.0.0:0"], b"");
    assert!(said.code == 2 && said.err.contains("--allow-remote"), "{said:?}");
    assert!(!dir.path().join("data").exists() && !dir.path().join("breccia-data").exists());
}

#[test]
fn the_file_configures_a_node_and_its_mistakes_are_named() {
    let dir = tempfile::tempdir().expect("dir");
    let file = dir.path().join("breccia.toml");
    std::fs::write(&file, "dta = \"data\"\n").expect("write");
    let said = run_with(dir.path(), &["serve"], b"");
    assert_eq!(said.code, 2, "{said:?}");
    assert!(said.err.contains("dta") && said.err.contains("breccia.toml"), "{}", said.err);

    let text = "data = \"from-file\"\nhttp = \"127.0.0.1:0\"\nresp = \"127.0.0.1:0\"\nshards = 2\n";
    std::fs::write(&file, text).expect("write");
    let node = Node::spawn(dir.path(), &["serve"]);
    let shards: serde_json::Value =
        serde_json::from_str(&node.run(&["shards", "--json"]).ok()).expect("JSON");
    // The meta shard comes on top.
    assert_eq!(shards.as_array().map(Vec::len), Some(3), "{shards}");
    assert!(dir.path().join("from-file").is_dir());
}

#[test]
fn without_a_node_the_error_says_how_to_start_one() {
    let dir = tempfile::tempdir().expect("dir");
    let said = run_with(dir.path(), &["status", "--server", "127.0.0.1:1"], b"");
    assert_eq!(said.code, 3, "{said:?}");
    assert!(said.err.contains("cannot connect to a node at 127.0.0.1:1"), "{}", said.err);
    assert!(said.err.contains("breccia serve --data"), "{}", said.err);
}

#[test]
fn help_documents_the_exit_codes() {
    let dir = tempfile::tempdir().expect("dir");
    let help = run_with(dir.path(), &["--help"], b"").ok();
    assert!(help.contains("Exit codes") && help.contains("BRECCIA_"), "{help}");
    assert_eq!(run_with(dir.path(), &["frobnicate"], b"").code, 2);
    assert!(run_with(dir.path(), &["completions", "bash"], b"").ok().contains("breccia"));
}

#[test]
fn the_list_of_commands_fits_a_narrow_terminal() {
    let dir = tempfile::tempdir().expect("dir");
    let help = run(breccia(dir.path()).arg("-h").env("COLUMNS", "70"), b"").ok();
    assert!(help.lines().all(|line| line.len() <= 70), "{help}");
    assert!(help.contains("\nOther tools:\n  bench "), "{help}");
}

#[test]
fn a_service_manager_is_told_when_the_node_is_ready_and_when_it_stops() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("notify");
    let manager = std::os::unix::net::UnixDatagram::bind(&path).expect("binds");
    manager.set_read_timeout(Some(std::time::Duration::from_secs(20))).expect("a timeout");
    let told = || {
        let mut bytes = [0; 256];
        let length = manager.recv(&mut bytes).expect("a message");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    let node = {
        let mut command = serve(breccia(dir.path()), &[]);
        command.env("NOTIFY_SOCKET", &path);
        Node::launch(dir.path(), command)
    };
    assert_eq!(told().trim_end(), "READY=1");
    node.end_by(Signal::TERM);
    assert_eq!(told().trim_end(), "STOPPING=1");
}

/// The connections of clients that had vanished stayed open for ever.
#[test]
fn silent_clients_are_asked_whether_they_are_there() {
    let (_dir, node) = Node::alone();
    for address in [&node.resp, &node.http] {
        let client = std::net::TcpStream::connect(address).expect("connects");
        let port = |address: std::io::Result<std::net::SocketAddr>| {
            format!(":{:04X}", address.expect("an address").port())
        };
        let (there, here) = (port(client.peer_addr()), port(client.local_addr()));
        // The kernel lists a timer of kind 2, for keepalive, at the node's end.
        wait_for("the connection is watched", || {
            let sockets = std::fs::read_to_string("/proc/net/tcp").expect("a list");
            sockets.lines().any(|line| {
                let fields: Vec<_> = line.split_whitespace().collect();
                fields[1].ends_with(&there)
                    && fields[2].ends_with(&here)
                    && fields[5].starts_with("02:")
            })
        });
    }
}

/// Huge pages took a node far beyond its memory budget, and an idle one kept what load had taken.
#[test]
fn the_allocator_has_its_settings() {
    let dir = tempfile::tempdir().expect("dir");
    let mut command = breccia(dir.path());
    let said = command.arg("--version").env("MALLOC_CONF", "stats_print:true").output();
    let said = String::from_utf8(said.expect("runs").stderr).expect("text");
    for setting in ["thp: \"never\"", "dirty_decay_ms: 1000", "background_thread: true"] {
        assert!(said.contains(&format!("opt.{setting}")), "{setting}: {said}");
    }
}

#[test]
fn an_advertised_ipv6_address_is_told_in_brackets() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--advertise", "::1"]);
    let nodes = node.run(&["nodes", "--json"]).ok();
    for member in ["address", "resp", "peer"] {
        assert!(nodes.contains(&format!(r#""{member}":"[::1]:"#)), "{nodes}");
    }
}

#[test]
fn dev_names_the_directories_that_remain_after_only_the_first_was_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    let args = "dev --nodes 3 --data d --shards 1 --memory 192MiB \
                --http 127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0";
    let args: Vec<_> = args.split(' ').collect();
    Node::spawn(folder.path(), &args).end_by(Signal::KILL);
    std::fs::remove_dir_all(folder.path().join("d")).expect("deleted");
    let said = run_with(folder.path(), &args, b"");
    assert!(said.code == 4 && said.err.contains("delete d-2, d-3"), "{said:?}");
    assert!(!folder.path().join("d").exists());
}
