#!/usr/bin/env bash
# Installs the Node.js libraries that the tests use, at the versions in their lock file, unless they
# are already installed. To change a version, edit package.json, and in its directory run
# `npm install --package-lock-only --omit-lockfile-registry-resolved`.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools/build/check-node.sh

from=crates/breccia/tests/clients
to=${CARGO_TARGET_DIR:-target}/tmp/clients
if cmp -s "$from/package-lock.json" "$to/installed.json"; then exit; fi
mkdir -p "$to"
cp "$from/package.json" "$from/package-lock.json" "$to"
npm ci --prefix "$to" --ignore-scripts --no-audit --no-fund --loglevel=error >&2
cp "$from/package-lock.json" "$to/installed.json"
