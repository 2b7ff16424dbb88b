# Benchmarks and comparisons source this file after nodes.sh: Valkey and Kvrocks, which
# both acknowledge a write after an fsync. They are taken from the PATH, or else installed from
# conda-forge into the cache.

PATH=$PATH:$breccia_cache/peers/bin
if ! command -v valkey-server >/dev/null || ! command -v kvrocks >/dev/null; then
  if ! command -v micromamba >/dev/null; then
    echo "this benchmark needs valkey-server and kvrocks on the PATH, or micromamba to install them" >&2
    exit 1
  fi
  micromamba create --yes --quiet --prefix "$breccia_cache/peers" --channel conda-forge \
    'valkey-server=9.1' 'kvrocks=2.14' >&2
fi

start_valkey() { # PORT
  mkdir "$work/valkey"
  valkey-server --port "$1" --bind 127.0.0.1 --dir "$work/valkey" --save "" --appendonly yes \
    --appendfsync always --auto-aof-rewrite-percentage 0 >"$work/valkey.log" 2>&1 &
  pids+=($!)
  await_peer valkey "$1"
}

start_kvrocks() { # PORT FLAG...
  kvrocks --port "$1" --bind 127.0.0.1 --dir "$work/kvrocks" --log-dir stdout \
    --rocksdb.write_options.sync yes "${@:2}" >"$work/kvrocks.log" 2>&1 &
  pids+=($!)
  await_peer kvrocks "$1"
}

await_peer() { # NAME PORT
  for _ in $(seq 300); do
    if redis-cli -p "$2" ping >/dev/null 2>&1; then return; fi
    sleep 0.1
  done
  tail -n 5 "$work/$1.log" >&2
  exit 1
}
