#!/usr/bin/env bash
# Starts nodes and runs redis-py's own tests on the standalone endpoint of the last one. The tests
# are downloaded with redis-py's source distribution into the cache, and are not part of this
# repository. `tools/clients/redis-py-suite.skip` lists the skipped tests and the reasons.
#
#   [NODES=3] [BINARY=path] tools/clients/redis-py-suite.sh [tests/FILE[::TEST] ...]
#
# The default is all files that must pass. PYTEST_ADDOPTS passes options, such as `--protocol 2`.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

tests=("$@")
if [ "${#tests[@]}" -eq 0 ]; then
  tests=(tests/test_{commands,hash,pipeline,pubsub,scripting,function,lock,encoding,monitor,cache}.py)
fi
binary=${BINARY:-$programs_dir/breccia}
[ -x "$binary" ] || { echo "redis-py-suite: build first: make build" >&2; exit 1; }

requirements=tools/clients/redis-libraries/requirements.txt
version=$(sed -n 's/^redis==//p' "$requirements")
cache=$breccia_cache/redis-py-suite
mkdir -p "$cache"
(
  flock 9
  if cmp -s "$requirements" "$cache/installed.txt"; then exit; fi
  tools/build/setup.sh python3-venv
  python3 -m venv --clear "$cache/python"
  pip=("$cache/python/bin/pip" --quiet --disable-pip-version-check)
  "${pip[@]}" install --constraint "$requirements" pytest pytest-asyncio pytest-timeout
  "${pip[@]}" download --no-deps --no-binary redis --dest "$cache" "redis==$version"
  tar -xf "$cache/redis-$version.tar.gz" -C "$cache"
  cp "$requirements" "$cache/installed.txt"
) 9>"$cache.lock" >&2 </dev/null

data=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$data"' EXIT
join=()
for node in $(seq "${NODES:-3}"); do
  log=$data/node-$node.log
  : >"$log"
  "$binary" serve --data "$data/node-$node" --http 127.0.0.1:0 --resp 127.0.0.1:0 \
    --resp-standalone 127.0.0.1:0 --peer 127.0.0.1:0 --log warn "${join[@]}" >"$log" 2>&1 &
  pids+=($!)
  deadline=$((SECONDS + 60))
  until grep -qx ready "$log"; do
    if ! kill -0 $! 2>/dev/null || [ "$SECONDS" -gt "$deadline" ]; then
      echo "redis-py-suite: a node did not start" >&2
      cat "$log" >&2
      exit 1
    fi
    sleep 0.1
  done
  [ "$node" -gt 1 ] || join=(--join "$(sed -n 's/^peer //p' "$log")")
done
url=redis://127.0.0.1:$(sed -n 's/^resp-standalone .*:\([0-9]*\)$/\1/p' "$log")/0

cp tools/clients/redis-py-suite.py "$data/breccia_plugin.py"
cp tools/clients/redis-py-suite.skip "$data/breccia_plugin.skip"
cd "$cache/redis-$version"
PYTHONPATH=$data PYTHONDONTWRITEBYTECODE=1 RE_CLUSTER='' "$cache/python/bin/python" -m pytest \
  -p breccia_plugin -o "cache_dir=$data/pytest" --redis-url "$url" --redis-mod-url "$url" \
  -m 'not (onlycluster or redismod or replica or ssl)' \
  --timeout 30 --quiet --capture fd --tb short --disable-warnings "${tests[@]}"
