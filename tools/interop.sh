#!/usr/bin/env bash
# Installs DuckDB, pyarrow and the other packages of tools/interop into the cache, unless they are
# already installed, and then runs a script of that directory or its linters. A SCRIPT with a slash
# is a path, and can import the modules of that directory.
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
    typed=(. ../../bench/python ../../examples/{clients,kafka} ../clients/applications/run.py)
    untyped=(../clients/{applications/django,sqlalchemy-suite})
    options=(--quiet --no-cache --config pyproject.toml --config 'src = [".", "../../bench/python"]')
    "$to/bin/ruff" check "${options[@]}" "${typed[@]}" "${untyped[@]}"
    "$to/bin/ruff" format --check "${options[@]}" "${typed[@]}" "${untyped[@]}"
    "$to/bin/mypy" --no-error-summary --cache-dir "$to/mypy-cache" "${typed[@]}"
    ;;
  */*) PYTHONPATH=$here/interop exec "$to/bin/python" "$@" ;;
  spark.py)
    # PySpark is large, and only this script needs it.
    "$to/bin/pip" install --quiet --disable-pip-version-check 'pyspark>=4,<5' >&2
    ;&
  *) exec "$to/bin/python" "$here/interop/$1" "${@:2}" ;;
esac
