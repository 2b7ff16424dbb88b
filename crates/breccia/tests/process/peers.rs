//! Nodes that all have the same `--peers` and `--secret`. `make test-deploy` also changes their
//! addresses and delays their names.

use super::manual::run;

/// Defines `start N [SECRET]`, `stop N`, `ask N COMMAND...` and `await CONDITION...`. The nodes
/// listen on all addresses of their network namespace, so they are secured.
const SHELL: &str = r#"
head -c 32 /dev/urandom > secret
head -c 32 /dev/urandom > other
declare -A pids
trap 'kill -9 "${pids[@]}" 2>/dev/null; tail -n 20 ?.log >&2' EXIT
start() {
  breccia serve --data "n$1" --http "0.0.0.0:74${1}0" --resp "0.0.0.0:74${1}9" --peer "127.0.0.1:74${1}1" \
    --peers 127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431 --secret "${2:-secret}" \
    --shards 2 --memory 64MiB > "$1.log" 2>&1 &
  pids[$1]=$!
}
stop() { kill -9 "${pids[$1]}"; wait "${pids[$1]}" || true; unset "pids[$1]"; }
ask() { breccia "${@:2}" --server "n$1/admin.sock"; }
await() { for _ in $(seq 900); do "$@" > /dev/null 2>&1 && return; sleep 0.1; done; echo "never: $*" >&2; false; }
health() { curl -sk -o /dev/null -w '%{http_code}\n' "https://127.0.0.1:74${1}0/health/$2"; }
"#;

#[test]
fn identical_nodes_form_one_secured_cluster_and_a_node_without_its_data_never_forms_another() {
    let script = r#"
start 1; start 2; start 3 other
await grep 'waiting for 127.0.0.1:7431 .*another --secret' 1.log
health 1 live; health 1 ready
stop 3; start 3
for node in 1 2 3; do await grep -x ready $node.log; done
ask 3 secure --json | grep -o required | head -1
curl -s --cacert n3/ca.pem -H "authorization: Bearer $(cat n1/admin.token)" -X PUT -d kept \
  https://127.0.0.1:7420/v1/tables/redis/rows/k > /dev/null

for node in 1 2 3; do stop $node; done
# Node 2 looks as if it had crashed just before recording that the cluster has formed.
sed -i -E 's/("forming": *)false/\1true/' n2/node.json
grep -c '"forming": *true' n2/node.json
rm -r n1
start 1
await grep 'waiting for 127.0.0.1:7421' 1.log
start 2; start 3
for node in 1 2; do await grep -x ready $node.log; done
grep -c '"forming": *false' n2/node.json
await ask 1 get redis k
ask 1 get redis k

start 4
await grep -x ready 4.log
await ask 4 get redis k
grep -ho '"cluster": *"[0-9a-f]*"' n?/node.json | uniq -c | awk '{ print $1 }'

# A cluster that has formed once does not wait for its peers again.
ask 1 replicas 1 > /dev/null
for node in 4 3 2; do ask 1 drain "127.0.0.1:74${node}1" > /dev/null; done
ask 1 replicas 3 > /dev/null
stop 1; start 1
await grep -x ready 1.log
breccia serve --data n5 --peers 127.0.0.1:7411 --restore backups 2>&1 | grep -o 'with --peers' || true
"#;
    let folder = tempfile::tempdir().expect("a folder");
    let ended = run(&format!("{SHELL}{script}"), folder.path());
    let (out, log) =
        (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert_eq!(out, "200\n503\nrequired\n1\n1\nkept\n4\nwith --peers\n", "{log}");
}
