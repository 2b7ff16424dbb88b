#!/usr/bin/env bash
# Runs a script of bench/python, with the packages and modules of tools/interop.
#
#   bench/python.sh SCRIPT [ARGUMENT...]
set -euo pipefail
here=$(dirname "$0")
exec "$here/../tools/interop.sh" "$here/python/${1:?usage: bench/python.sh SCRIPT [ARGUMENT...]}" "${@:2}"
