#!/usr/bin/env bash
# Tests Redis libraries on three nodes.
#
#   tools/clients/redis-libraries.sh [NAME...]     default: all
#   tools/clients/redis-libraries.sh lint
#
# These short checks use a library with its default URL, in database 0 of the standalone endpoint:
#
#   django django-redis cacheops channels arq tasktiger pottery bull resque redlock keyv
#   node-redis-cache cashews sentinel-peers sentinel-name sentinel-failover
#
# These workloads run jobs while the leader of the library's database is killed, and check that
# every acknowledged job is done with the right result:
#
#   celery rq bullmq sidekiq
#
#   JOBS=10000     the number of jobs in each workload
#   KILL_EVERY=10  the seconds between kills; the jobs are enqueued over at least three such periods
#   STALL=60       the seconds without progress after which a workload fails
#   PORTS=20000-31999   the range from which the nodes take their ports
#   BINARY=path    default: the release build
#   URL=redis://127.0.0.1:6379   uses the empty databases 0, 2, 4, 6 and 8 of this server, kills
#                  nothing, and leaves out the Sentinel checks
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/check-node.sh

from=$PWD/tools/clients/redis-libraries
to=$breccia_cache/redis-libraries

# install_python ENVIRONMENT REQUIREMENTS
install_python() {
  if cmp -s "$from/$2" "$to/$1/installed.txt"; then return; fi
  python3 -m venv --clear "$to/$1"
  "$to/$1/bin/pip" install --quiet --disable-pip-version-check --requirement "$from/$2"
  cp "$from/$2" "$to/$1/installed.txt"
}

mkdir -p "$to"
(
  flock 9
  install_python python requirements.txt
  if [ $# = 0 ] || [[ " $* " =~ \ (arq|tasktiger)\  ]]; then
    install_python python-redis4 requirements-redis4.txt
  fi
  # Node.js looks for packages next to a program, so the programs are copied as well.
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
  programs=(. ../redis-py-suite.py)
  "$linters/ruff" check --quiet --no-cache --config pyproject.toml "${programs[@]}"
  "$linters/ruff" format --quiet --no-cache --config pyproject.toml --check "${programs[@]}"
  "$linters/mypy" --no-error-summary --cache-dir "$to/mypy-cache" --python-executable "$to/python/bin/python" \
    "${programs[@]}"
  if command -v ruby >/dev/null; then ruby -wc sidekiq_jobs.rb >/dev/null; fi
  cd "$to"
  node_modules/.bin/eslint bullmq_jobs.js node_checks.js
  exec node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --skipLibCheck --module nodenext \
    --target esnext --types node bullmq_jobs.js node_checks.js
fi

if [ $# = 0 ] || [[ " $* " = *" sidekiq "* ]]; then tools/build/setup.sh ruby-sidekiq:sidekiq; fi
export BINARY=${BINARY:-$programs_dir/breccia}
[ -n "${URL:-}" ] || [ -x "$BINARY" ] || { echo "redis-libraries: build first: make build" >&2; exit 1; }
INSTALLED=$to exec "$to/python/bin/python" "$from/run.py" "$@"
