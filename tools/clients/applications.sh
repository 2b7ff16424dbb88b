#!/usr/bin/env bash
# Runs unmodified programs on three secured nodes and on PostgreSQL 18, and compares their results.
#
#   tools/clients/applications.sh [NAME | FILE.sql]...     default: django rails dbt dump
#
# `dump` moves a schema with its rows into Breccia and out again, with pg_dump and pg_restore. Each
# FILE.sql, such as a plain dump of your own, takes the same route.
#
#   BINARY=path     default: the release build
#   NODES=1         use one node, which is not secured
#   URL=url         use this server as a superuser; its databases `application*` are replaced
#   REFERENCE=url   likewise, instead of a new PostgreSQL
#   POSTGRES_BIN=directory   of PostgreSQL 18's programs; default: micromamba installs them from conda-forge
#   PYTHON=path     version 3.12 or later, for Django; default: python3, or else one from conda-forge
set -euo pipefail
export CALLER_DIR=$PWD
cd "$(dirname "$0")/../.."
. tools/env.sh

from=$PWD/tools/clients/applications
to=$breccia_cache/applications

mkdir -p "$to"
(
  flock 9
  if cmp -s "$from/requirements.txt" "$to/installed.txt"; then exit; fi
  python=${PYTHON:-python3}
  if ! "$python" -c 'import sys; sys.exit(sys.version_info < (3, 12))'; then
    command -v micromamba >/dev/null || { echo "set PYTHON to Python 3.12 or later, or install micromamba" && exit 1; }
    micromamba create --quiet --yes --prefix "$to/conda" --override-channels --channel conda-forge python=3.13
    python=$to/conda/bin/python
  fi
  "$python" -m venv --clear "$to/python"
  "$to/python/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$from/requirements.txt"
  cp "$from/requirements.txt" "$to/installed.txt"
) 9>"$to.lock" >&2 </dev/null
if [ $# = 0 ] || [[ " $* " = *" rails "* ]]; then tools/build/setup.sh ruby-activerecord ruby-pg; fi

. tools/servers/postgres.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
need_postgres "$work"

export BRECCIA=${BINARY:-$programs_dir/breccia}
export PATH=$to/python/bin:$POSTGRES_BIN:$PATH PYTHONPYCACHEPREFIX=$to/bytecode
PYTHONPATH=$PWD/tools/interop python "$from/run.py" "$@"
