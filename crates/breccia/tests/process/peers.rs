//! Nodes that all have the same `--peers` and `--secret`. `make test-deploy` also changes their
//! addresses and delays their names.

use super::manual::run;

/// Defines `start N [SECRET]`, `stop N`, `ask N COMMAND...` and `await CONDITION...`. The nodes
/// listen on all addresses of their network namespace, so they are secured.
const SHELL: &str = r#"
head -c 32 /dev/urandom > secret
head -c 32 /dev/urandom > other
declare -A pids
options=()
trap 'kill -9 "${pids[@]}" 2>/dev/null || true; tail -n 20 ?.log >&2' EXIT
start() {
  : > "$1.log"
  breccia serve --data "n$1" --http "0.0.0.0:74${1}0" --resp "0.0.0.0:74${1}9" --peer "127.0.0.1:74${1}1" \
    --peers 127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431 --secret "${2:-secret}" \
    --shards 2 --memory 64MiB "${options[@]}" > "$1.log" 2>&1 &
  pids[$1]=$!
}
stop() { kill -9 "${pids[$1]}" || true; wait "${pids[$1]}" || true; unset "pids[$1]"; }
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
"#;
    assert_prints(script, "200\n503\nrequired\n1\n1\nkept\n4\n");
}

#[test]
fn five_nodes_restore_a_backup_that_fits_on_none_of_them_and_resume_after_failures() {
    let script = r#"
breccia backup key key > /dev/null
breccia serve --data n0 --shards 15 --replicas 2 --backup-url store --backup-key key > 0.log 2>&1 &
pids[0]=$!
await grep -x ready 0.log
ask 0 table create t > /dev/null
head -c 45000000 /dev/urandom | base64 -w 40000 | awk '{ printf "{\"key\":\"k%d\",\"value\":\"%s\"}\n", NR, $0 }' |
  ask 0 import t - > /dev/null
ask 0 backup now > /dev/null
expected=$(ask 0 export t --rows-only | cksum)
bytes=$(ask 0 backup list --json | grep -o '"bytes": *[0-9]*' | tr -dc 0-9)
stop 0

for node in 1 2 3 4 5; do mkdir n$node; mount -t tmpfs -o size=$((bytes * 95 / 100)) small n$node; done
options=(--restore store --restore-nodes 5 --backup-key key --disk-reserve 1MiB)
for node in 1 2 3 4; do start $node; done
await grep '4 of 5 nodes have joined' 1.log
health 2 live; health 2 serving

# One node finds a piece missing. Then all nodes are killed, and that one also loses its disk.
pieces=($(ls -S store/*/data/1/*))
mv "${pieces[0]}" hidden
start 5
await grep "$(basename "${pieces[0]}") is missing" ?.log
failed=$(grep -l 'is missing' ?.log)
restored() { [[ $(grep -l 'restored a shard' ?.log | wc -l) -ge 4 ]]; }
await restored
for node in 1 2 3 4 5; do stop $node; done
rm -r "n${failed%.log}"/*
mv hidden "${pieces[0]}"
for node in 1 2 3 4 5; do start $node; done
for node in 1 2 3 4 5; do await grep -x ready $node.log; done
[[ $(cat ?.log | grep -c 'fetching a shard') -lt 15 ]] && echo resumed
[[ $(ask 3 export t --rows-only | cksum) = "$expected" ]] && echo complete

# From now on, the option changes nothing, and does not need the store.
ask 2 put t k1 new > /dev/null
rm -r store
stop 2; start 2
await grep -x ready 2.log
ask 2 get t k1
"#;
    assert_prints(script, "200\n503\nresumed\ncomplete\nnew\n");
}

#[test]
fn one_recovery_suffices_when_the_lost_nodes_have_restarted_empty() {
    let script = r#"
for node in 1 2 3; do start $node; done
for node in 1 2 3; do await grep -x ready $node.log; done
ask 3 put redis k kept > /dev/null
await ask 3 check
for node in 1 2; do stop $node; done
for node in 1 2; do rm -r n$node; start $node; done
ask 3 recover --lost 127.0.0.1:7411,127.0.0.1:7421 --yes | grep -o Recovered
await grep -x ready 1.log
ask 1 get redis k
options=(--restore store)
stop 1; start 1
await grep 'existing cluster, so nothing was restored' 1.log
echo rejected
"#;
    assert_prints(script, "Recovered\nkept\nrejected\n");
}

/// Runs a script with its own mounts.
#[track_caller]
fn assert_prints(script: &str, expected: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("nodes"), format!("{SHELL}{script}")).expect("writes");
    let ended = run("unshare --mount bash -euo pipefail nodes", folder.path());
    let log = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(String::from_utf8_lossy(&ended.stdout), expected, "{log}");
}
