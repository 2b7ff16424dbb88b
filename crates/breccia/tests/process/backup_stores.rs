//! Backup stores from the command line: S3, stores that fail, and stores that clusters share.

use std::collections::HashSet;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use breccia_testkit::process::{
    self, Namespace, Node, Process, Said, Signal, breccia, in_folder, program, run_with, serve,
};
use breccia_testkit::waiting::{PATIENCE, wait_for};

/// Starts an S3 server with the bucket `backups` on loopback, and returns it with its URL.
pub(crate) fn start_moto() -> (Process, String) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/servers/moto.sh");
    let mut command = Command::new(script);
    command.arg("serve").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut moto = Process::start(&mut command).expect("starts");
    let mut port = String::new();
    BufReader::new(moto.pipes().stdout.take().expect("piped")).read_line(&mut port).expect("reads");
    let port: u16 = port.trim().parse().expect("tools/servers/moto.sh prints its port");
    let address = format!("127.0.0.1:{port}");
    put(&address, "/backups", "");
    (moto, format!("http://{address}"))
}

/// Creates a bucket or an object.
fn put(address: &str, path: &str, body: &str) {
    let mut stream = TcpStream::connect(address).expect("connects");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let length = body.len();
    let request =
        format!("PUT {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("writes");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("reads");
    assert_eq!(&status, b"HTTP/1.1 200");
}

/// Returns a command that has fixed credentials, and reaches no S3 server but `endpoint`.
pub(crate) fn breccia_with_s3(folder: &Path, endpoint: &str) -> Command {
    let mut command = breccia(folder);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("AWS_") {
            command.env_remove(name);
        }
    }
    command.envs([
        ("AWS_ENDPOINT", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("AWS_MAX_ATTEMPTS", "2"),
        // These two override any HTTP proxy that the environment names.
        ("AWS_PROXY_URL", endpoint),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ]);
    command
}

#[track_caller]
fn assert_only_backups_fail(node: &Node, cause: &str) {
    let said = node.run(&["backup", "now"]);
    assert!(said.code == 6 && said.err.contains(cause), "{said:?}");
    node.run(&["put", "redis", "k", cause]).ok();
    assert_eq!(node.run(&["get", "redis", "k"]).ok().trim(), cause);
}

#[test]
fn a_backup_in_s3_is_verified_and_restored_and_an_outage_does_not_stop_writes() {
    let (moto, endpoint) = start_moto();
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let key = old.path().join("backup.key");
    let key = key.to_str().expect("text");
    run_with(old.path(), &["backup", "key", key], b"").ok();
    let store = ["--backup-url", "s3://backups/a", "--backup-key", key];
    let start = |folder: &Path, more: &[&str]| {
        let args = [&store[..], more].concat();
        Node::launch(folder, serve(breccia_with_s3(folder, &endpoint), &args))
    };

    let node = start(old.path(), &["--shards", "1"]);
    node.run(&["put", "redis", "k", "kept"]).ok();
    node.run(&["backup", "now"]).ok();
    drop(node);
    let mut verify = breccia_with_s3(old.path(), &endpoint);
    let verified = process::run(verify.args(["backup", "verify"]).args(store), b"").ok();
    assert!(verified.contains("is intact: read 1 row"), "{verified}");

    let node = start(new.path(), &["--restore", "s3://backups/a"]);
    assert_eq!(node.run(&["get", "redis", "k"]).ok().trim(), "kept");
    drop(moto);
    assert_only_backups_fail(&node, "is unreachable");
}

#[test]
fn a_backup_to_a_stalled_store_skips_used_numbers_delays_splits_and_can_be_canceled() {
    let ((moto, endpoint), folder) = (start_moto(), tempfile::tempdir().expect("a folder"));
    let settings = ["--shards", "1", "--backup-url", "s3://backups", "--backup-key", "none"];
    let node =
        Node::launch(folder.path(), serve(breccia_with_s3(folder.path(), &endpoint), &settings));
    let status = || -> serde_json::Value {
        serde_json::from_str(&node.run(&["backup", "status", "--json"]).ok()).expect("JSON")
    };
    // As after a recovery, the store has a number that the cluster does not know of.
    let cluster = status()["cluster"].as_str().expect("an id").to_owned();
    put(
        endpoint.trim_start_matches("http://"),
        &format!("/backups/{cluster}/backups/7/begun.0"),
        "",
    );
    node.run(&["backup", "list"]).ok();
    let stall = |meanwhile: &dyn Fn()| {
        moto.signal(Signal::STOP).expect("suspends");
        let mut command = breccia(folder.path());
        command.args(["backup", "now", "--server", &node.http]);
        let waiting = std::thread::spawn(move || process::run(&mut command, b""));
        wait_for("the backup is visible", || !status()["running"].is_null());
        meanwhile();
        moto.signal(Signal::CONT).expect("resumes");
        waiting.join().expect("ends")
    };

    let canceled = stall(&|| {
        let mut command = breccia(folder.path());
        command.args(["split", "--to", "2", "--server", &node.http]).stderr(Stdio::piped());
        let mut split = Process::start(&mut command).expect("starts");
        let mut lines = BufReader::new(split.pipes().stderr.take().expect("piped")).lines();
        assert_eq!(lines.next().expect("a line").expect("reads"), "waiting for backup 1");
        assert_eq!(node.run(&["backup", "cancel"]).ok().trim(), "canceled backup 1");
        assert!(split.wait(PATIENCE).expect("waits").expect("ends").success());
    });
    assert!(canceled.code == 6 && canceled.err.contains("canceled"), "{canceled:?}");
    let completed = stall(&|| {}).ok();
    assert!(completed.starts_with("backup 8:"), "{completed}");
}

#[test]
fn a_full_or_read_only_store_fails_backups_only_until_it_is_usable_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, store) = (folder.path(), folder.path().join("store"));
    fs::create_dir(&store).expect("creates the mount point");
    let mount = format!("mount -t tmpfs -o size=16m small '{}'", store.display());
    let inside = format!("--wdns={}", folder.display());
    let enter = ["--user", "--mount", "--preserve-credentials", &inside];
    let namespace = Namespace::new(&["--user", "--map-root-user", "--mount"], &mount, &enter);
    let namespace = namespace.expect("a namespace");
    let run = |name: &str, args: &[&str]| process::run(namespace.command(name).args(args), b"");
    let command = in_folder(namespace.command(program("breccia")), folder);
    let settings = ["--shards", "1", "--backup-url", "store/backups", "--backup-key", "none"];
    let node = Node::launch(folder, serve(command, &settings));

    assert_ne!(run("dd", &["if=/dev/zero", "of=store/filler", "bs=4k"]).code, 0);
    assert_only_backups_fail(&node, "is full");
    run("rm", &["store/filler"]).ok();
    node.run(&["backup", "now"]).ok();

    run("mount", &["--options-mode=ignore", "-o", "remount,ro", "store"]).ok();
    assert_only_backups_fail(&node, "is read-only");
    run("mount", &["--options-mode=ignore", "-o", "remount,rw", "store"]).ok();
    node.run(&["backup", "now"]).ok();
}

#[test]
fn a_restore_needs_the_id_in_a_shared_store_and_rejects_a_newer_format() {
    let [store, new] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let url = store.path().to_str().expect("text");
    let [first, second] = ["first", "second"].map(|value| {
        let folder = tempfile::tempdir().expect("a folder");
        let settings = ["--shards", "1", "--backup-url", url, "--backup-key", "none"];
        let node = Node::start_with(folder.path(), &settings);
        node.run(&["put", "redis", "k", value]).ok();
        node.run(&["backup", "now"]).ok();
        let list = node.run(&["backup", "list", "--json"]).ok();
        let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
        list["backups"][0]["cluster"].as_str().expect("an id").to_owned()
    });
    let rejection = |url: &str| {
        let said = process::run(&mut serve(breccia(new.path()), &["--restore", url]), b"");
        assert!(said.code == 4 && !new.path().join("data").exists(), "{said:?}");
        said.err
    };
    let error = rejection(url);
    assert!(error.contains(&first) && error.contains(&second), "{error}");

    let done = store.path().join(&first).join("backups/1/done");
    let newer = fs::read_to_string(&done).expect("reads").replace("\"format\":1", "\"format\":999");
    fs::write(&done, newer).expect("writes");
    let error = rejection(&format!("{url}/{first}"));
    assert!(error.contains("format 999") && error.contains("newer version"), "{error}");

    let node = Node::start_with(new.path(), &["--restore", &format!("{url}/{second}")]);
    assert_eq!(node.run(&["get", "redis", "k"]).ok().trim(), "second");
}

#[test]
fn markers_folders_jobs_and_lake_tables_in_s3_are_treated_as_on_a_disk() {
    let (_moto, endpoint) = start_moto();
    let (folder, node) = Node::alone();
    let run = |line: &str| {
        let mut command = breccia_with_s3(folder.path(), &endpoint);
        process::run(command.args(line.split(' ')).args(["--server", &node.http]), b"")
    };
    let create = |key: &str, body: &str| {
        put(endpoint.trim_start_matches("http://"), &format!("/backups/{key}"), body);
    };
    let replace = |key: &str| run(&format!("import t s3://backups/{key} --key {{id}} --replace"));
    let rejected = |said: Said, cause: &str| {
        assert!(said.code == 4 && said.err.contains(cause), "{said:?}");
    };
    for day in 1..=2 {
        create(&format!("o/day={day}/part-0.csv"), &format!("id,n\n{day},1\n"));
        create(&format!("o/day={day}/_SUCCESS"), "");
    }
    ["o", "o/", "o/day=1/_temporary/0/"].into_iter().for_each(|directory| create(directory, ""));
    for (key, rows) in [("o/day=1/part-0.csv", 1), ("o/", 2), ("o", 2), ("o/*/*.csv", 2)] {
        let said = replace(key);
        assert!(!said.err.contains("skipped"), "{said:?}");
        let unit = if rows == 1 { "row" } else { "rows" };
        assert!(said.ok().contains(&format!("imported {rows} {unit} ")), "{key}");
    }
    create("o/day=1/_temporary/0/part-1.csv", "id,n\n");
    for key in ["o", "o/*/*.csv", "o/day=1/part-0.csv"] {
        rejected(replace(key), "o/day=1/_temporary would be missing");
    }
    create("o/day=2/part-1.parquet", "");
    rejected(replace("o/day=2"), "o/day=2/part-1.parquet would be missing");

    for (table, log, format) in [
        ("d", "_delta_log/0.json", "Delta Lake"),
        ("i", "metadata/v1.metadata.json", "Iceberg"),
        ("h", ".hoodie/hoodie.properties", "Hudi"),
    ] {
        create(&format!("{table}/t/{log}"), "{}");
        create(&format!("{table}/t/data/a.parquet"), "PAR1");
        let cause = format!("s3://backups/{table}/t is a table in the {format} format");
        for below in ["", "t", "t/data/", "t/data/*.parquet", "t/data/a.parquet"] {
            rejected(replace(&format!("{table}/{below}")), &cause);
        }
    }

    create("folder/", "");
    run("export t --to s3://backups/folder/").ok();
    rejected(run("export t --to s3://backups/folder/"), "it already contains _SUCCESS");
}

/// Starts a proxy for moto, and returns its URL. The proxy reports `RequestTimeout` for the first
/// attempt of each request, and for every attempt with `stuck` in its URL. It reports a permanent
/// error for `invalid`, and denies access to the logs of lake tables.
fn start_failing_proxy(moto: &str) -> String {
    let moto = moto.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let mut seen = HashSet::new();
    let mut respond = move |mut client: &TcpStream| -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        let Some(line) = head.lines().next() else { return Ok(()) };
        let length = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let is_first = !line.starts_with("HEAD") && seen.insert(line.to_owned());
        let (status, code) = if line.contains("_delta_log") {
            (403, "AccessDenied")
        } else if line.contains("invalid") {
            (400, "InvalidArgument")
        } else if is_first || line.contains("stuck") {
            (400, "RequestTimeout")
        } else {
            let mut server = TcpStream::connect(&moto)?;
            server.write_all(&[head.as_bytes(), &body].concat())?;
            return io::copy(&mut server, &mut client).map(drop);
        };
        write!(client, "HTTP/1.1 {status} Error\r\nConnection: close\r\n\r\n<Code>{code}</Code>")
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // A client may disconnect at any time.
            let _ = respond(&client);
        }
    });
    url
}

#[test]
fn backups_exports_and_imports_retry_a_request_timeout_for_longer_than_one_attempt() {
    let (_moto, endpoint) = start_moto();
    let endpoint = start_failing_proxy(&endpoint);
    let folder = tempfile::tempdir().expect("a folder");
    let command = || breccia_with_s3(folder.path(), &endpoint);
    let settings = ["--shards", "1", "--backup-url", "s3://backups/b", "--backup-key", "none"];
    let node = Node::launch(folder.path(), serve(command(), &settings));
    let run = |line: &str| {
        let variables = [("AWS_TIMEOUT", "10m"), ("BRECCIA_SERVER", node.http.as_str())];
        process::run(command().args(line.split(' ')).envs(variables), b"")
    };
    run("table create t").ok();
    run("put t k kept").ok();
    run("backup now").ok();
    run("export t --format parquet --to s3://backups/out").ok();
    run("import copy s3://backups/out").ok();
    assert_eq!(run("get copy k").ok().trim(), "kept");

    for (line, seconds) in [
        ("import t s3://backups/stuck/", 660),
        ("export t --to s3://backups/stuck/", 660),
        ("backup verify --backup-url s3://backups/stuck --backup-key none", 630),
    ] {
        let said = run(line);
        let retries = format!("after 1 retries, max_retries: 1, retry_timeout: {seconds}s");
        assert!(said.code != 0 && said.err.contains(&retries), "{said:?}");
    }
    let said = run("import t s3://backups/invalid/");
    assert!(said.err.contains("InvalidArgument") && !said.err.contains("retries"), "{said:?}");
}
