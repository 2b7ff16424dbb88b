#!/usr/bin/env bash
# Runs three nodes as three processes until Ctrl-C. Their data and logs are stored in FOLDER, and
# the next start reuses the data.
#
#   tools/servers/cluster.sh BINARY FOLDER
set -euo pipefail

binary=$1
folder=$2
declare -A pids=()

stop() {
    trap - EXIT INT TERM
    kill "${pids[@]}" 2>/dev/null || true
    wait
}
trap stop EXIT INT TERM

mkdir -p "$folder"
for node in 1 2 3; do
    shift=$(((node - 1) * 10))
    join=()
    if ((node > 1)); then join=(--join 127.0.0.1:7401); fi
    "$binary" serve --data "$folder/node-$node" \
        --http "127.0.0.1:$((7400 + shift))" --resp "127.0.0.1:$((7379 + node - 1))" \
        --peer "127.0.0.1:$((7401 + shift))" "${join[@]}" \
        >"$folder/node-$node.out" 2>"$folder/node-$node.log" &
    pids[$node]=$!
done

for node in 1 2 3; do
    until grep -qx ready "$folder/node-$node.out"; do
        if ! kill -0 "${pids[$node]}" 2>/dev/null; then
            echo "node $node did not start:" >&2
            tail -n 5 "$folder/node-$node.log" >&2
            exit 1
        fi
        sleep 0.1
    done
    echo "node $node: process ${pids[$node]}," \
        "$(grep -v ready "$folder/node-$node.out" | paste -sd ' ')"
done

cat <<END

Try, in another terminal:
  $binary nodes
  $binary shards --server 127.0.0.1:7410
  redis-cli -p 7379 set greeting hello
  kill -9 ${pids[1]}                  # kill a node, possibly the leader of your key
  redis-cli -p 7381 get greeting     # read through another node
  $binary doctor --server 127.0.0.1:7420

Logs are in $folder. Ctrl-C stops all nodes.
END
# A node that is killed leaves the others running.
while ((${#pids[@]} > 0)); do
    wait -n || true
    for node in "${!pids[@]}"; do
        if ! kill -0 "${pids[$node]}" 2>/dev/null; then
            unset "pids[$node]"
            echo "node $node has exited; restart it with: $binary serve --data $folder/node-$node" \
                "--http 127.0.0.1:$((7400 + (node - 1) * 10)) --resp 127.0.0.1:$((7378 + node))" \
                "--peer 127.0.0.1:$((7401 + (node - 1) * 10))"
        fi
    done
done
