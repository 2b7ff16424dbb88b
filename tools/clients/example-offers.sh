#!/usr/bin/env bash
# Installs the packages of examples/offers into the cache, and runs the example.
#
#   tools/clients/example-offers.sh                        on the nodes of `make run`, or on OFFERS_URL
#   tools/clients/example-offers.sh alembic ARGUMENT...    runs Alembic there
#   BRECCIA=binary tools/clients/example-offers.sh test    starts its own nodes, and kills one
#   tools/clients/example-offers.sh install | lint
set -euo pipefail
tools=$(realpath "$(dirname "$0")/..")
# shellcheck source=tools/env.sh
. "$tools/env.sh"

from=$(realpath "$tools/../examples/offers")
to=$breccia_cache/example-offers
mkdir -p "$breccia_cache"
(
  flock 9
  if cmp -s "$from/requirements.txt" "$to/installed.txt"; then exit; fi
  python3 -m venv --clear "$to"
  "$to/bin/pip" install --quiet --disable-pip-version-check --requirement "$from/requirements.txt"
  cp "$from/requirements.txt" "$to/installed.txt"
) 9>"$to.lock" >&2 </dev/null

export PYTHONDONTWRITEBYTECODE=1
case ${1:-} in
  '') exec "$to/bin/python" "$from/demo.py" ;;
  alembic) exec "$to/bin/alembic" --config "$from/alembic.ini" "${@:2}" ;;
  test)
    unset "${!PG@}" # The caller's settings could direct the test to another server.
    PYTHONPATH=$tools/interop exec "$to/bin/python" "$from/test_failover.py"
    ;;
  install) ;;
  lint)
    "$tools/interop.sh"
    linters=$breccia_cache/interop/bin
    cd "$from"
    "$linters/ruff" check --quiet --no-cache --config "$tools/interop/pyproject.toml"
    "$linters/ruff" format --quiet --no-cache --check --config "$tools/interop/pyproject.toml"
    MYPYPATH=$tools/interop "$linters/mypy" --strict --no-error-summary --cache-dir "$to/mypy-cache" \
      --python-executable "$to/bin/python" .
    ;;
  *) echo "example-offers: the commands are alembic, test, install and lint" >&2 && exit 2 ;;
esac
