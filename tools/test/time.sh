#!/usr/bin/env bash
# Runs a test for nextest, and appends a line to the file TEST_TIMES: the user, system and elapsed
# seconds, and the test's name. The times include the processes that the test has waited for.
set -euo pipefail

[ -n "${NEXTEST_TEST_NAME:-}" ] || exec "$@"
TIMEFORMAT="%2U %2S %2R ${NEXTEST_BINARY_ID:?} $NEXTEST_TEST_NAME"
{ time "$@" 2>&3 3>&-; } 3>&2 2>>"${TEST_TIMES:?}"
