#!/usr/bin/env bash
# Compares what real clients get from three secured nodes and from PostgreSQL 18.
#
#   tools/clients/postgres-clients.sh [NAME...]     default: all, followed by the checks of postgres_drivers.py
#
#   psql psycopg asyncpg sqlalchemy pandas adbc node jdbc jupysql
#   orm alembic to_sql batches knex         these write in transactions
#
#   BINARY=path     default: the release build
#   JDBC_JAR=path   default: Debian's driver
#   POSTGRES_BIN=directory   of PostgreSQL 18's programs; default: micromamba installs them from conda-forge
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/check-node.sh

from=$PWD/tools/clients/postgres-clients
to=$breccia_cache/postgres-clients

mkdir -p "$to"
(
  flock 9
  if ! cmp -s "$from/requirements.txt" "$to/installed.txt"; then
    python3 -m venv --clear "$to/python"
    "$to/python/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$from/requirements.txt"
    cp "$from/requirements.txt" "$to/installed.txt"
  fi
  # Node.js looks for packages next to a program, so the programs are copied as well.
  cp "$from"/{*.mjs,*.java,package.json} "$to"
  if ! cmp -s "$from/package.json" "$to/installed.json"; then
    npm install --prefix "$to" --ignore-scripts --no-audit --no-fund --loglevel=error
    cp "$from/package.json" "$to/installed.json"
  fi
) 9>"$to.lock" >&2 </dev/null

. tools/servers/postgres.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
need_postgres "$work"

export BRECCIA=${BINARY:-$programs_dir/breccia}
export JDBC_JAR=${JDBC_JAR:-/usr/share/java/postgresql.jar}
export INSTALLED=$to PYTHONPYCACHEPREFIX=$to/bytecode
# JupySQL would otherwise contact its makers.
export PLOOMBER_STATS_ENABLED=false PLOOMBER_VERSION_CHECK_DISABLED=true
export PLOOMBER_HOME_DIR=$to IPYTHONDIR=$to/ipython MPLBACKEND=agg
"$to/python/bin/python" tools/interop/postgres_clients.py "$@"
[ $# != 0 ] || "$to/python/bin/python" tools/interop/postgres_drivers.py
