//! Users and TLS, as clients that others wrote meet them on a network.

use crate::manual::run;

/// A node that other machines could reach, with a certificate of one's own.
const NODE: &str = "
export HOME=$PWD BRECCIA_SERVER=10.1.1.1:7400
ip addr add 10.1.1.1/32 dev lo
quietly() { \"$@\" 2> openssl.log || { cat openssl.log; exit 1; }; }
quietly openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/CN=of the test' -keyout ca.key -out ca.pem
quietly openssl req -new -newkey rsa:2048 -nodes -subj /CN=node -addext subjectAltName=IP:10.1.1.1 -keyout node.key -out node.csr
quietly openssl x509 -req -in node.csr -CA ca.pem -CAkey ca.key -CAcreateserial -copy_extensions copy -days 30 -out node.pem
breccia serve --data data --allow-remote --http 10.1.1.1:7400 --resp 10.1.1.1:7379 --peer 10.1.1.1:7401 \\
  --tls-cert node.pem --tls-key node.key > node.log 2>&1 &
trap 'kill %1; wait' EXIT
until grep -qx ready node.log; do kill -0 %1; sleep 0.1; done
";
/// Three machines, and how the node of each is started and stopped.
const MACHINES: &str = r#"
export HOME=$PWD BRECCIA_SERVER=10.1.1.1:7400
for n in 1 2 3; do ip addr add 10.1.1.$n/32 dev lo; done
trap 'kill $(jobs -p); wait' EXIT
serve() {
  exec breccia serve --data n$1 --memory 64MiB --http 10.1.1.$1:7400 --resp 10.1.1.$1:7379 \
    --peer 10.1.1.$1:7401 "${@:2}"
}
start() {
  : > out$1; serve "$@" > out$1 2>> node.log & nodes[$1]=$!
  until grep -qx ready out$1; do kill -0 $! || exit 1; sleep 0.1; done; echo started
}
stop() { kill ${nodes[$1]}; wait ${nodes[$1]}; }
whole() { until [ "$(breccia upgrade | grep -c ' yes')" = 3 ] && ! breccia doctor | grep -q voting; do sleep 0.2; done; }
python() { /usr/bin/python3 $CLIENTS/secure.py "$@"; }
load() { python load $1 > $1.out 2>&1 & loading=$!; until [ -e $1 ]; do sleep 0.1; done; }
unload() { rm $1; wait $loading; cat $1.out; }
"#;
const ANSWERED: &str = "all was answered";

/// What is asked, and the lines that come.
const ASKED: [(&str, &str); 13] = [
    ("breccia doctor", "any client that can reach a node has full access"),
    ("redis-cli -h 10.1.1.1 -p 7379 set plain text", "OK"),
    (
        "export BRECCIA_CA=$PWD/ca.pem; breccia user create anna",
        "created user anna; grant permissions",
    ),
    (
        "breccia grant anna admin && export T=$(breccia token anna 2> /dev/null)",
        "granted to anna: admin",
    ),
    ("breccia secure required", "required: clients must sign in"),
    ("echo $T | breccia login", "signed in as anna"),
    // The login keeps the operator's CA, which the cluster's must not replace.
    ("BRECCIA_CA= breccia cert status > /dev/null; BRECCIA_CA= breccia get redis plain", "text"),
    ("breccia logout; breccia get redis plain", "this cluster requires authentication"),
    (
        "redis-cli --tls --cacert ca.pem --no-auth-warning --pass $T -h 10.1.1.1 -p 7379 get plain",
        "text",
    ),
    (
        "curl -s --cacert ca.pem -H \"authorization: Bearer $T\" https://10.1.1.1:7400/v1/tables/redis/rows/plain",
        "\"text\"",
    ),
    ("redis-cli -h 10.1.1.1 -p 7379 get plain", "this port requires TLS"),
    ("curl -s http://10.1.1.1:7400/v1/tables/redis/rows/plain", "this port requires https://"),
    ("BRECCIA_CA= BRECCIA_TOKEN=$T breccia get redis plain", "BRECCIA_CA"),
];

#[test]
fn clients_sign_in_over_tls_and_strangers_and_plain_text_are_refused() {
    check(NODE, &ASKED);
}

#[test]
fn requiring_tls_closes_the_plain_text_connections_of_other_machines() {
    let connect =
        "exec 3<> /dev/tcp/10.1.1.1/7379 4<> /dev/tcp/10.1.1.1/7400 5<> /dev/tcp/10.1.1.1/7379";
    let get =
        r"printf 'GET /v1/tables HTTP/1.1\r\nhost: t\r\nauthorization: Bearer %s\r\n\r\n' $T >&4";
    let received = |socket| {
        format!(
            "timeout 30 cat <&{socket} 2> /dev/null | wc -c; test ${{PIPESTATUS[0]}} != 124 && echo closed"
        )
    };
    check(
        NODE,
        &[
            (
                "export BRECCIA_CA=$PWD/ca.pem; breccia user create anna; breccia grant anna admin",
                "granted to anna: admin",
            ),
            ("T=$(breccia token anna); breccia secure mixed", "mixed"),
            (
                &format!("{connect}; echo AUTH $T >&3; head -1 <&3; echo AUTH $T >&5; head -1 <&5"),
                "+OK\r\n+OK",
            ),
            (&format!("{get}; timeout 3 cat <&4"), "200 OK"),
            (
                "BRECCIA_CA= BRECCIA_TOKEN=$T breccia secure required",
                "required: clients must sign in",
            ),
            (&format!("(echo SET k v >&3); {}", received(3)), "0\nclosed"),
            (&format!("({get}); {}", received(4)), "0\nclosed"),
            (&received(5), "0\nclosed"),
            ("BRECCIA_TOKEN=$T breccia get redis k", "no such row"),
        ],
    );
}

#[test]
fn a_node_that_other_machines_can_reach_refuses_strangers_from_its_first_start() {
    let curl = |more| format!("curl -sS --cacert n1/ca.pem {more}:7400/v1/tables");
    let bare = format!("{MACHINES}\nserve() {{ exec breccia serve --data n1 \"${{@:2}}\"; }}");
    let everywhere = "start 1 --http 0.0.0.0:7400 --resp 0.0.0.0:7379 --postgres 0.0.0.0:5432 \
                      --tls-names db.example";
    let psql = |options| {
        format!(
            "until pg_isready -qh localhost; do sleep 0.1; done; PGPASSWORD=$(cat n1/admin.token) \
             psql -X 'host=10.1.1.1 user=admin dbname=breccia {options}' -c 'select 6000 + 1'"
        )
    };
    check(
        &bare,
        &[
            (everywhere, "started"),
            ("breccia get redis key", "set BRECCIA_CA"),
            ("redis-cli -h 10.1.1.1 -p 7379 get key", "this port requires TLS"),
            (&format!("stop 1; {everywhere}; export BRECCIA_CA=n1/ca.pem"), "started"),
            ("breccia get redis key", "this cluster requires authentication"),
            ("redis-cli --tls --cacert n1/ca.pem -h 10.1.1.1 -p 7379 get key", "NOAUTH"),
            ("redis-cli -p 7379 get key", "NOAUTH"),
            (&psql("sslmode=disable"), "TLS"),
            (&psql("sslmode=verify-full sslrootcert=n1/ca.pem"), "6001"),
            (&curl("https://10.1.1.3"), "unauthenticated"),
            (&curl("--resolve db.example:7400:10.1.1.1 https://db.example"), "unauthenticated"),
            (&curl("--resolve no.example:7400:10.1.1.1 https://no.example"), "subject name"),
            ("stat -c %a n1 n1/admin.token n1/cluster-keys.json", "0\n600\n600"),
            (
                "exec 3< /dev/tcp/10.1.1.1/7400 4< /dev/tcp/10.1.1.1/7379 5< /dev/tcp/127.0.0.1/7401",
                "",
            ),
            ("BRECCIA_TOKEN=$(cat n1/admin.token) breccia whoami", "admin"),
            ("timeout 30 bash -c 'cat <&3; cat <&4; cat <&5' && echo closed", "closed"),
            (
                "BRECCIA_TOKEN=$(cat n1/admin.token) breccia secure open",
                "open: clients that do not",
            ),
            ("breccia get redis key", "no such row"),
            // One that was on loopback alone before.
            (
                "stop 1; mv n1 other; start 1; BRECCIA_CA=; breccia put redis k kept --server localhost:7400",
                "started",
            ),
            (
                "for c in 'user create' token; do T=$(breccia $c admin --server n1/admin.sock); done",
                "save this token",
            ),
            ("BRECCIA_CA=other/ca.pem breccia whoami --server 127.0.0.1:7400", "does not use TLS"),
            (
                &format!("stop 1; {everywhere}; BRECCIA_CA=n1/ca.pem; breccia get redis k"),
                "requires authentication",
            ),
            ("BRECCIA_TOKEN=$(cat n1/admin.token) breccia get redis k", "kept"),
            ("BRECCIA_TOKEN=$T breccia whoami", "is wrong"),
            ("BRECCIA_CA=other/ca.pem breccia whoami", "the current CA of this cluster"),
        ],
    );
}

#[test]
fn nodes_join_by_a_token_and_libraries_follow_them_through_a_new_ca() {
    let has_secrets = "grep -rlF -e $T -f join node.log n?/audit n?/db n?/log || echo nowhere";
    check(
        MACHINES,
        &[
            (
                "export BRECCIA_LOG=info,breccia=debug; start 1; cp n1/ca.pem .; export T=$(cat n1/admin.token)",
                "started",
            ),
            ("breccia login --ca ca.pem < n1/admin.token", "signed in as admin"),
            ("(serve 2 --join 10.1.1.1:7401)", "breccia join-token"),
            ("(serve 2 --join 10.1.1.1:7401 --allow-remote)", "breccia join-token"),
            ("breccia join-token > join", "keep this token secret"),
            ("start 2 --join @join; BRECCIA_JOIN=$(cat join) start 3; whole", "started\nstarted"),
            ("python users", ANSWERED),
            ("breccia cert rotate-ca", "nodes use TLS\n"),
            ("cmp <(breccia cert ca) ca.pem", "differ"),
            // These still trust the CA from before.
            ("timeout 60 node $CLIENTS/secure.js", ANSWERED),
            (
                "REDISCLI_AUTH=$T redis-cli -c --tls --cacert ca.pem -h 10.1.1.3 -p 7379 get js42",
                "42",
            ),
            ("stop 2; start 2 --join @join; whole", "started"),
            ("stop 2; start 2 --join @deleted --join brj_half --shards 3; whole", "started"),
            ("grep 'ignoring --join' node.log", "cannot read deleted"),
            ("breccia cert rotate-ca; breccia cert ca > ca.pem; python users", ANSWERED),
            ("stop 3; rm -r n3; (serve 3 --join @join)", "was revoked by a CA rotation"),
            ("breccia table create t; BRECCIA_TOKEN=x$T breccia whoami", "wrong"),
            (
                "cat n1/audit/changes.ndjson",
                r#""user":"admin","from":"10.1.1.1","action":"create table t","outcome":"done""#,
            ),
            ("cat n1/audit/changes.ndjson", "rotate the CA"),
            (
                "cat n1/audit/refusals.ndjson",
                r#""user":"shop","from":"10.1.1.1","action":"read redis""#,
            ),
            ("cat n1/audit/refusals.ndjson", r#""action":"sign in""#),
            (has_secrets, "nowhere"),
            (
                "breccia user create idler; REDISCLI_AUTH=$(breccia token idler) redis-cli --tls \
                 --cacert ca.pem -h 10.1.1.1 -p 7379 info persistence",
                "breccia_disk_bytes:0\r",
            ),
        ],
    );
}

#[test]
fn a_cluster_goes_from_open_to_required_under_load_without_a_failed_request() {
    let join = "for n in 2 3; do start $n --allow-remote --join 10.1.1.1:7401; done";
    check(
        MACHINES,
        &[
            (&format!("start 1 --allow-remote; {join}; whole"), "started\nstarted\nstarted"),
            ("stop 3; (serve 3); start 3 --allow-remote; whole", "its cluster is open to everyone"),
            ("load plain; breccia secure mixed; breccia cert status", "nodes use TLS\n"),
            (
                "breccia cert ca > ca.pem; breccia user create a; breccia grant a admin",
                "granted to a: admin",
            ),
            ("export T=$(breccia token a); unload plain", ANSWERED),
            (
                "export BRECCIA_TOKEN=$T BRECCIA_CA=ca.pem; load tls; breccia secure required",
                "required: clients must sign in",
            ),
            ("breccia cert rotate-ca", "nodes use TLS\n"),
            // For longer than connections from before are kept.
            (
                "end=$((SECONDS + 22)); while ((SECONDS < end)) && breccia put redis k v; do sleep 0.25; done; ((SECONDS >= end)) && echo fine",
                "fine",
            ),
            ("unload tls", ANSWERED),
            ("stop 3; start 3 --join 10.1.1.1:7401; whole", "started"),
            ("redis-cli -h 10.1.1.3 -p 7379 get k", "this port requires TLS"),
        ],
    );
}

#[test]
fn a_node_that_is_down_or_has_a_full_disk_is_no_way_in() {
    let private = r#"[ -n "${PRIVATE:-}" ] || PRIVATE=1 exec unshare --mount bash script"#;
    let join = "for n in 2 3; do start $n --allow-remote --join 10.1.1.1:7401; done";
    let ask = "BRECCIA_TOKEN=$T breccia put redis k v --server 10.1.1.3:7400 && echo written";
    let is_full = "breccia doctor 2>&1 | grep 'meta.*waiting for disk space'";
    check(
        &format!(
            "{private}\n{MACHINES}\nmkdir n3; mount -t tmpfs -o size=400m none n3; set +o pipefail"
        ),
        &[
            (&format!("start 1 --allow-remote; {join}; whole"), "started\nstarted\nstarted"),
            (
                "for u in a b; do breccia user create $u; breccia grant $u admin; done",
                "granted to b: admin",
            ),
            ("export BRECCIA_TOKEN=$(breccia token a) T=$(breccia token b)", "save this token"),
            ("stop 2; breccia secure required", "`mixed` mode and does not restrict access"),
            (
                "start 2 --allow-remote; whole; breccia secure required",
                "required: clients must sign in",
            ),
            (&format!("export BRECCIA_CA=n1/ca.pem; {ask}"), "written"),
            ("cat /dev/zero > n3/fill; head -c 4000000 /dev/urandom > long", "No space left"),
            (
                &format!(
                    "until {is_full}; do cat /dev/zero >> n3/fill; REDISCLI_AUTH=$T redis-cli --tls \
                     --cacert n1/ca.pem -h 10.1.1.1 -p 7379 -x set $RANDOM < long; done"
                ),
                "waiting for disk space",
            ),
            (
                &format!("breccia user remove b; sleep 2; {ask}"),
                "cannot keep its permissions up to date",
            ),
            (
                "rm n3/fill; until breccia get redis k --server 10.1.1.3:7400; do sleep 0.5; done",
                "v",
            ),
            (ask, "is wrong"),
        ],
    );
}

#[test]
fn a_saved_login_follows_a_rotation_that_ends_without_it() {
    let saved = "saved() { python3 -c 'import sys, tomllib; \
        print(*(it[\"ca\"] for it in tomllib.load(sys.stdin.buffer).values()), end=\"\")' \
        < .config/breccia/tokens.toml; }";
    let rotate_elsewhere = "HOME=elsewhere breccia cert rotate-ca --server n1/admin.sock";
    let is_current = "cmp <(saved) n1/ca.pem && echo current";
    let settled = "until [ $(grep -c BEGIN n1/ca.pem) = 1 ]; do sleep 0.1; done";
    check(
        &format!(
            "{MACHINES}\nunset XDG_CONFIG_HOME\n{}",
            saved.replace("python3", "/usr/bin/python3")
        ),
        &[
            ("start 1; breccia login --ca n1/ca.pem < n1/admin.token", "signed in as admin"),
            ("breccia join-token > join; start 2 --join @join; stop 2", "started"),
            // It waits for the second node, and is interrupted.
            (
                "breccia cert rotate-ca & waiting=$!; \
                 until [ $(saved | grep -c BEGIN) = 2 ]; do kill -0 $waiting || break; sleep 0.1; done; \
                 kill $waiting && echo interrupted",
                "interrupted",
            ),
            (&format!("start 2; {settled}; breccia cert status; {is_current}"), "current"),
            (
                &format!(
                    "{rotate_elsewhere}; {settled}; breccia cert rotate-ca; {settled}; {is_current}"
                ),
                "current",
            ),
            (
                &format!(
                    "{rotate_elsewhere}; {settled}; breccia login < n1/admin.token; {is_current}"
                ),
                "current",
            ),
        ],
    );
}

#[test]
fn certificates_from_openssl_are_accepted_if_trusted_themselves_and_otherwise_explained() {
    let begin = format!(
        "{MACHINES}
        make() {{ openssl req -x509 -key tls.key -subj /CN=node \"$@\"; }}
        present() {{ stop 1; start 1 --allow-remote --tls-cert $1 --tls-key tls.key; }}
        use() {{ BRECCIA_CA=$1 breccia put redis k v && echo accepted; }}
        openssl genpkey -algorithm ec -pkeyopt group:P-256 -out tls.key
        openssl req -x509 -newkey ed25519 -nodes -subj /CN=ca -keyout ca.key -out ca.pem 2> log
        signed='-CA ca.pem -CAkey ca.key' leaf='-addext basicConstraints=CA:FALSE'
        named='-addext subjectAltName=IP:10.1.1.1'
        start 1 --allow-remote"
    );
    check(
        &begin,
        &[
            ("make -out a.pem; present a.pem; use a.pem", "accepted"),
            ("grep subjectAltName node.log", "openssl req -x509"),
            ("use ca.pem", "is marked as a CA"),
            ("make $named -out b.pem; present b.pem; use b.pem", "accepted"),
            ("use a.pem", "openssl req -x509"),
            (
                "make -addext subjectAltName=DNS:db -out c.pem; present c.pem; use c.pem",
                "not valid for name",
            ),
            (
                "make $signed $leaf -out d.pem; present d.pem; use ca.pem",
                "has no subjectAltName; create",
            ),
            ("make $signed $leaf $named -out e.pem; present e.pem; use ca.pem", "accepted"),
        ],
    );
}

/// Asks after a script, and compares the answers.
fn check(begin: &str, asked: &[(&str, &str)]) {
    let folder = tempfile::tempdir().expect("a folder");
    let commands = asked
        .iter()
        .map(|(command, _)| format!("{{ {command}; }} 2>&1 || true; echo '<<next>>'\n"));
    let (checkout, built) = (env!("CARGO_MANIFEST_DIR"), env!("CARGO_TARGET_TMPDIR"));
    let paths =
        format!("export CLIENTS={checkout}/tests/clients NODE_PATH={built}/clients/node_modules");
    let said = run(&format!("{paths}\n{begin}\n{}", commands.collect::<String>()), folder.path());
    let (out, err) = (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    let log = std::fs::read_to_string(folder.path().join("node.log")).unwrap_or_default();
    let mut answers = out.split("<<next>>\n");
    let mut wrong = Vec::new();
    for (command, expected) in asked {
        let answer = answers.next().unwrap_or_default();
        if !answer.contains(*expected) {
            wrong.push(format!("{command}\n{answer}"));
        }
    }
    assert!(said.status.success() && wrong.is_empty(), "{log}\n{err}\n{}", wrong.join("\n"));
}
