#!/usr/bin/env bash
# Measures encrypted backups of three nodes on the loopback interface into a directory, and a restore.
# The baseline is `cp` and `sync` of one node's tables. The rows have 1,000 bytes of random base64
# text, which LZ4 cannot compress and Zstandard only by a quarter, so all rates count the bytes of
# files. Everything is in TMPDIR, which needs about six times GIGABYTES.
#
#   [GIGABYTES=10] [RATE=2000] [BANDWIDTH_MIB=8] bench/backup.sh
#
# RATE is the number of writes per second during the throttled backup, and BANDWIDTH_MIB is each
# node's limit in MiB/s. The default is low because the three nodes share the processors and the disk.
# Compactions delay writes far more than a backup does, so the two periods that are compared must
# be long enough to contain similar amounts of compaction. The script prints the amounts.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

binary=$(realpath "${BINARY:-$programs_dir/breccia}")
rate=${RATE:-2000}
bandwidth_mib=${BANDWIDTH_MIB:-8}

calculate() { python3 -c "print($1)"; }
field() { # NAME FILE
  python3 -c 'import json, sys; print(json.load(open(sys.argv[2]))[sys.argv[1]])' "$1" "$2"
}
now() { date +%s.%N; }
start() { # STORE BANDWIDTH
  start_cluster "$binary" node "$base" --memory 1GiB --threads "$threads" \
    --backup-url "$1" --backup-key "$work/key" --backup-bandwidth "$2"
}
bench() {
  "$binary" bench --target "resp+cluster://$(addresses $((base + 4)))" --value-bytes 1000 --json "$@"
}
back_up() { "$binary" backup now --json --server "127.0.0.1:$((base + 1))" >"$work/backup.json"; }

show_rate() { # LABEL BYTES SECONDS
  calculate "'$1: %.0f MB in %.1f s, %.0f MB/s, %.2f times the rate of cp' \
    % ($2 / 1e6, $3, $2 / 1e6 / ($3), $2 / ($3) / ($copy_rate))"
}
show_held() { echo "  writes were held for $(field writes_held_millis "$work/backup.json") ms"; }
reset_peaks() { for pid in "${pids[@]}"; do echo 5 >"/proc/$pid/clear_refs"; done; }
compaction_ticks() {
  for pid in "${pids[@]:0:3}"; do cat "/proc/$pid/task/"*/stat 2>/dev/null || true; done |
    awk '/rocksdb:(low|bottom)/ { ticks += $14 + $15 } END { print ticks + 0 }'
}
show_writes() { # LABEL
  local before
  before=$(compaction_ticks)
  bench --no-load --workload w --records "$records" --rate "$rate" --warmup 1 --seconds "$seconds" |
    python3 -c '
import json, sys
run = json.load(sys.stdin)["targets"][0]["rounds"][0]
writes = run["operations"]["all"]
print("%s: p99 %.1f ms, longest %.1f ms (%d writes, %d failed, %d not sent)" % (sys.argv[1],
    writes["p99_us"] / 1e3, writes["max_us"] / 1e3, writes["count"], run["failed"], run["unsent"]))' "$1"
  echo "  compactions used $((($(compaction_ticks) - before) / $(getconf CLK_TCK))) s of processor time"
}

records=$(calculate "round(${GIGABYTES:-10} * 1e6)")
"$binary" backup key "$work/key" >/dev/null
start "$work/store" unlimited
began=$SECONDS
bench --load-only --records "$records" --connections 8 >/dev/null
echo "loaded $records rows in $((SECONDS - began)) s"
show_peaks
settle

mkdir "$work/copy"
began=$(now)
find "$work/node-1/db" -name '*.sst' -exec cp --reflink=never -t "$work/copy" {} +
sync
took="$(now) - $began"
bytes=$(du -sb "$work/copy" | cut -f 1)
copy_rate=$(calculate "$bytes / ($took)")
show_rate "cp and sync" "$bytes" "$took"
rm -r "$work/copy"
sync

reset_peaks
back_up
bytes=$(field bytes "$work/backup.json")
show_rate "full backup" "$bytes" "$(field duration_millis "$work/backup.json") / 1e3"
show_held
show_peaks

# These keys are scattered among the others. With another number of connections, they get new values.
bench --load-only --records $((records / 100)) --connections 7 >/dev/null
settle
back_up
share="$(field new_bytes "$work/backup.json") / $(field bytes "$work/backup.json")"
calculate "'backup after 1 %% of the rows changed: sent %.1f %% of its bytes' % (100 * $share)"
show_held
stop_nodes

began=$(now)
"$binary" serve --data "$work/restored" --restore "$work/store" --backup 1 --backup-key "$work/key" \
  --memory 1GiB --http 127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0 >"$work/restored.log" 2>&1 &
pids+=($!)
until grep -qsx ready "$work/restored.log"; do
  kill -0 "${pids[0]}" 2>/dev/null || { tail -n 5 "$work/restored.log" >&2 && exit 1; }
  sleep 0.05
done
show_rate "restore, until the node is ready" "$bytes" "$(now) - $began"
show_peaks
stop_nodes
rm -r "$work/restored" "$work/store"

start "$work/new-store" "${bandwidth_mib}MiB/s"
settle
# The writes are measured for as long as three nodes need at least to compute the checksums, at twice
# the bandwidth, and to send the files.
seconds=$(calculate "max(1, $bytes // (2 * $bandwidth_mib << 20))")
show_writes "$rate writes/s for $seconds s without a backup"
settle
reset_peaks
# The backup begins after the warm-up, so that the measurement includes its cut.
(sleep 1.2 && exec "$binary" backup now --json --server "127.0.0.1:$((base + 1))" >"$work/backup.json") &
pids+=($!)
show_writes "the same during a full backup at $bandwidth_mib MiB/s per node"
wait "${pids[-1]}"
unset 'pids[-1]'
echo "  the backup took $(field duration_millis "$work/backup.json") ms"
show_held
show_peaks
