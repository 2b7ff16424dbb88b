#!/usr/bin/env bash
# Lints the console and its browser tests, and checks the console's types against the /openapi.json of a
# node. BINARY names the program; the default is the quick build, which `make start PROFILE=quick` makes.
#
#   tools/test/console.sh [--write]    --write also formats the files
set -euo pipefail
cd "$(dirname "$0")/../.."
tools/test/npm-packages.sh

modules=$(realpath "${CARGO_TARGET_DIR:-target}")/tmp/clients
PATH=$modules/node_modules/.bin:$PATH
biome check --error-on-warnings "$@" crates/protocols/server/console \
  crates/breccia/tests/clients/{browsers.js,console} examples/clients tools/clients/postgres-clients

work=$(mktemp -d)
: >"$work/log"
"${BINARY:-${QUICK_DIR:-${CARGO_TARGET_DIR:-target}/quick}/breccia}" serve --data "$work/data" --shards 1 \
  --http 127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0 --log warn >"$work/log" 2>&1 &
pid=$!
trap 'kill $pid 2>/dev/null || true; wait; rm -rf "$work"' EXIT
until grep -qx ready "$work/log"; do
  kill -0 $pid 2>/dev/null || { echo "console: the node did not start" >&2 && cat "$work/log" >&2 && exit 1; }
  sleep 0.1
done
openapi-typescript "http://$(sed -n 's/^http //p' "$work/log")/openapi.json" --silent \
  --output "$modules/openapi.d.ts" >/dev/null
cat >"$modules/tsconfig.json" <<END
{
  "compilerOptions": {
    "strict": true, "checkJs": true, "allowJs": true, "noEmit": true, "target": "es2023",
    "module": "esnext", "moduleResolution": "bundler", "types": [], "paths": { "openapi": ["./openapi.d.ts"] }
  },
  "include": ["$PWD/crates/protocols/server/console"]
}
END
tsc --project "$modules/tsconfig.json"
