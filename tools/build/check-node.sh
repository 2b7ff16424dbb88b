#!/usr/bin/env bash
# Checks that Node.js and npm are installed, and that Node.js is as new as the tests' package.json
# requires. Debian's packages are too old, so this script prints the remedy and installs nothing.
set -euo pipefail
cd "$(dirname "$0")/../.."

wanted=$(sed -n 's/^ *"node": ">=\([0-9]*\)"$/\1/p' crates/breccia/tests/clients/package.json)
fail() {
  echo "setup: $1: install Node.js $wanted or later, with npm, from https://nodejs.org," \
    "and put it first on the PATH" >&2
  exit 1
}

found=$(node --version 2>/dev/null) || fail "Node.js is missing"
found=${found#v}
[ "${found%%.*}" -ge "$wanted" ] || fail "Node.js $found is too old"
command -v npm >/dev/null || fail "npm is missing"
