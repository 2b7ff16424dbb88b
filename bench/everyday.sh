#!/usr/bin/env bash
# Measures the statements that applications send, beside PostgreSQL 18, which it installs if necessary.
#
#   bench/everyday.sh BINARY [--only KIND,…] [--seconds N] [--rows N] [--data FOLDER] [--hold] [--help]
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=tools/servers/postgres.sh
. "$here/../tools/servers/postgres.sh"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
need_postgres "$work"
"$here/python.sh" everyday.py "$@"
