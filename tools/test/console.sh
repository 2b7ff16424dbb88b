#!/usr/bin/env bash
# Lints the console and its browser test, and checks the console's types against openapi.json.
#
#   tools/test/console.sh [--write]    --write also formats the files
set -euo pipefail
cd "$(dirname "$0")/../.."
tools/test/npm-packages.sh

modules=$(realpath "${CARGO_TARGET_DIR:-target}")/tmp/clients
PATH=$modules/node_modules/.bin:$PATH
biome check --error-on-warnings "$@" crates/protocols/server/console \
  crates/breccia/tests/clients/{browsers,console}.js examples/clients tools/clients/postgres-clients
openapi-typescript crates/protocols/server/openapi.json --silent --output "$modules/openapi.d.ts" >/dev/null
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
