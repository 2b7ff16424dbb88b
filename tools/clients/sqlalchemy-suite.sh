#!/usr/bin/env bash
# Runs SQLAlchemy's compliance suite for dialects on a new node, and groups the failures by the causes
# in tools/clients/sqlalchemy-suite/failures.toml. It fails if a failure has no cause there. The suite is
# downloaded with SQLAlchemy's source distribution into the cache, and is not part of this repository.
#
#   tools/clients/sqlalchemy-suite.sh [PYTEST_OPTION...]     such as: -k JSONTest --tb short
#
#   BINARY=path        default: the release build
#   SUITE_URL=url      an empty database to use instead of a new node, such as one of PostgreSQL
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

from=$PWD/tools/clients/sqlalchemy-suite
to=$breccia_cache/sqlalchemy-suite
version=$(sed -n 's/^SQLAlchemy==//p' "$from/requirements.txt")
mkdir -p "$to"
(
  flock 9
  if cmp -s "$from/requirements.txt" "$to/installed.txt"; then exit; fi
  python3 -m venv --clear "$to/python"
  pip=("$to/python/bin/pip" --quiet --disable-pip-version-check)
  "${pip[@]}" install --no-compile --requirement "$from/requirements.txt"
  "${pip[@]}" download --no-deps --no-binary sqlalchemy --dest "$to" "SQLAlchemy==$version"
  tar -xf "$to/sqlalchemy-$version.tar.gz" -C "$to"
  cp "$from/requirements.txt" "$to/installed.txt"
) 9>"$to.lock" >&2 </dev/null

if [ -z "${SUITE_URL:-}" ]; then
  data=$(mktemp -d)
  : >"$to/node.log"
  "${BINARY:-$programs_dir/breccia}" serve --data "$data" --shards 3 --log warn \
    --{http,resp,peer,postgres}=127.0.0.1:0 >"$to/node.log" 2>&1 &
  node=$!
  trap 'kill "$node" 2>/dev/null || true; wait; rm -rf "$data"' EXIT
  deadline=$((SECONDS + 60))
  until grep -qx ready "$to/node.log"; do
    if ! kill -0 "$node" 2>/dev/null || [ "$SECONDS" -gt "$deadline" ]; then
      echo "sqlalchemy-suite: the node did not start: $(cat "$to/node.log")" >&2
      exit 1
    fi
    sleep 0.1
  done
  SUITE_URL=postgresql://breccia@$(sed -n 's/^postgres //p' "$to/node.log")/breccia
fi

unset "${!PG@}" # The caller's settings could direct the suite to another server.
cd "$to/sqlalchemy-$version"
# With -s, the suite tests the installed package instead of its source.
PYTHONPATH=$from PYTHONPYCACHEPREFIX=$to/bytecode "$to/python/bin/python" -s -m pytest test/dialect/test_suite.py \
  -p suite_report -p suite_features --dburi "$SUITE_URL" --disable-asyncio \
  -o addopts= --timeout 120 --quiet -rN --tb no --disable-warnings --junit-xml "$to/results.xml" "$@"
