#!/usr/bin/env bash
# Installs DuckDB, pyarrow and the other packages of tools/interop into the cache, unless they are
# already installed, and then runs a script of that directory or its linters.
#
#   tools/interop.sh [SCRIPT [ARGUMENT...] | lint]
set -euo pipefail
here=$(realpath "$(dirname "$0")")
. "$here/env.sh"

from=$here/interop/requirements.txt
to=$breccia_cache/interop
mkdir -p "$breccia_cache"
(
  flock 9 # several tests may start at once
  if cmp -s "$from" "$to/installed.txt"; then exit; fi
  python3 -m venv --clear "$to"
  "$to/bin/pip" install --quiet --disable-pip-version-check --requirement "$from"
  cp "$from" "$to/installed.txt"
) 9>"$to.lock" >&2 </dev/null

export PYTHONDONTWRITEBYTECODE=1
case ${1:-} in
  '') ;;
  lint)
    cd "$here/interop"
    "$to/bin/ruff" check --quiet --no-cache --config pyproject.toml . ../sqlalchemy-suite ../../examples/{clients,kafka}
    "$to/bin/ruff" format --quiet --no-cache --check --config pyproject.toml . ../sqlalchemy-suite \
      ../../examples/{clients,kafka}
    "$to/bin/mypy" --no-error-summary --cache-dir "$to/mypy-cache" . ../../examples/{clients,kafka}
    ;;
  spark.py)
    # PySpark is large, and only this script needs it.
    "$to/bin/pip" install --quiet --disable-pip-version-check 'pyspark>=4,<5' >&2
    ;&
  *) exec "$to/bin/python" "$here/interop/$1" "${@:2}" ;;
esac
