#!/usr/bin/env bash
# Runs jobs through Celery, RQ, BullMQ and Sidekiq on three nodes while the leader of each library's
# database is killed, and checks that every acknowledged job is done with the right result.
#
#   tools/redis-libraries.sh [celery] [rq] [bullmq] [sidekiq]     default: all four
#   tools/redis-libraries.sh lint
#
#   JOBS=10000     the number of jobs for each library
#   KILL_EVERY=10  the seconds between kills; the jobs are enqueued over at least three such periods
#   STALL=60       the seconds without progress after which a library fails
#   BINARY=path    default: the release build
#   URL=redis://127.0.0.1:6379   uses the empty databases 2, 4, 6 and 8 of this server, and kills nothing
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh

from=$PWD/tools/redis-libraries
to=$breccia_cache/redis-libraries
mkdir -p "$to"
(
  flock 9
  if ! cmp -s "$from/requirements.txt" "$to/installed.txt"; then
    python3 -m venv --clear "$to/python"
    "$to/python/bin/pip" install --quiet --disable-pip-version-check --requirement "$from/requirements.txt"
    cp "$from/requirements.txt" "$to/installed.txt"
  fi
  # Node.js looks for packages next to the program, so the program is copied as well.
  cp "$from"/*.js "$from"/package*.json "$to"
  if ! cmp -s "$from/package-lock.json" "$to/installed.json"; then
    npm ci --prefix "$to" --ignore-scripts --no-audit --no-fund --loglevel=error
    cp "$from/package-lock.json" "$to/installed.json"
  fi
) 9>"$to.lock" >&2 </dev/null

export PYTHONDONTWRITEBYTECODE=1
if [ "${1:-}" = lint ]; then
  tools/interop.sh
  linters=$breccia_cache/interop/bin
  cd "$from"
  "$linters/ruff" check --quiet --no-cache
  "$linters/ruff" format --quiet --no-cache --check
  "$linters/mypy" --no-error-summary --cache-dir "$to/mypy-cache" --python-executable "$to/python/bin/python" .
  if command -v ruby >/dev/null; then ruby -wc sidekiq_jobs.rb >/dev/null; fi
  cd "$to"
  node_modules/.bin/eslint bullmq_jobs.js
  exec node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --skipLibCheck --module node16 \
    --target es2022 bullmq_jobs.js
fi

if [ $# = 0 ] || [[ " $* " = *" sidekiq "* ]]; then tools/setup.sh ruby-sidekiq:sidekiq; fi
export BINARY=${BINARY:-${CARGO_TARGET_DIR:-target}/release/breccia}
[ -n "${URL:-}" ] || [ -x "$BINARY" ] || { echo "redis-libraries: build first: make build" >&2; exit 1; }
BULLMQ_JOBS=$to/bullmq_jobs.js exec "$to/python/bin/python" "$from/run.py" "$@"
