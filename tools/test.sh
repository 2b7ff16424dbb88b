#!/usr/bin/env bash
# The phases of `make test`, which runs this script through tools/test-target.sh.
#
#   ONLY=text   runs only the tests whose name contains the text, and no linters.
#   STRICT=1    fails instead of skipping tests that this machine cannot run; implied by CI.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh

# Selecting fewer packages would select other features, and so compile the dependencies again.
packages=(--workspace --exclude breccia-bench --locked)
work=$(mktemp -d)
background=
finish() {
  [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
  rm -rf "$work"
}
trap finish EXIT

# Runs a command, and records its result and duration. A failure does not end the script.
phase() {
  local start=$SECONDS result=ok
  "${@:2}" || result=FAILED
  printf '%-7s %5d s  %s\n' $result $((SECONDS - start)) "$1" >>"$work/phases"
}

# Starts a function in a process group of its own, and holds its output back until `await`.
spawn() {
  set -m
  "$1" &>"$work/output" </dev/null &
  background=$!
  set +m
}

await() {
  wait "$background" || echo "FAILED           a background job" >>"$work/phases"
  background=
  cat "$work/output"
}

has_failed() { grep -q ^FAILED "$work/phases"; }

summarize() {
  printf '\n%s\n%13d s  in total\n' "$(cat "$work/phases")" $SECONDS
  report_unmet SKIPPED
  if has_failed; then exit 1; fi
}

install_clients() { tools/test-clients.sh && tools/moto.sh && tools/interop.sh; }
install() { phase "install the clients, during the build" install_clients; }

has_nextest() { cargo nextest show-config version &>/dev/null; }

build() {
  # RocksDB may have been compiled since this file was last read.
  . tools/env.sh
  if has_nextest; then
    cargo nextest list "${packages[@]}" --list-type binaries-only --message-format json >"$work/tests.json" &&
      cargo metadata --locked --format-version 1 >"$work/cargo.json"
  else
    cargo test "${packages[@]}" --no-run
  fi
}

run_tests() {
  # PROGRAMS_BUILT tells breccia-testkit that the programs which tests start are current.
  local -x PROGRAMS_BUILT=1 NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))}
  local name skips=()
  for name in "${skipped[@]}"; do skips+=(--skip "$name"); done
  if has_nextest; then
    cargo nextest run --binaries-metadata "$work/tests.json" --cargo-metadata "$work/cargo.json" \
      -- ${ONLY:+"$ONLY"} "${skips[@]}"
  else
    cargo test "${packages[@]}" --tests --no-fail-fast -- ${ONLY:+"$ONLY"} "${skips[@]}" | tee "$work/log" &&
      { grep -q '\. [1-9][0-9]* passed' "$work/log" || { echo "no test matches ${ONLY:-}" && false; }; }
  fi
}

lint_scripts() {
  shellcheck --external-sources .ci/run tools/{lint,moments-compare,sanitize,setup}.sh \
    tools/{test,test-{needs,package,target}}.sh &&
    tools/console.sh && tools/interop.sh lint && tools/redis-libraries.sh lint
}

# These checks use the processor time that the tests leave, without delaying any test.
check() {
  renice -n 19 -p $BASHPID >/dev/null
  phase "clippy and rustdoc, during the tests" tools/lint.sh
  phase "documentation tests, during the tests" cargo test "${packages[@]}" --doc --quiet --no-fail-fast
  phase "linters of scripts, during the tests" lint_scripts
  [ -v 'unmet[promtool]' ] || phase "alerting rules, during the tests" tools/check-monitoring.sh
  [ -v 'unmet[dpkg]' ] || phase "the package and a new project, during the tests" tools/test-package.sh
}

. tools/test-needs.sh
if [ -n "${STRICT:-${CI:-}}" ] && [ "${#unmet[@]}" -gt 0 ]; then
  report_unmet "cannot run" >&2
  exit 1
fi
report_unmet skipping
has_nextest || echo "The tests run faster after \`cargo install --locked cargo-nextest\`."
[ -n "${ONLY:-}" ] || cargo fmt --all --check

spawn install
phase "compile RocksDB" make --no-print-directory setup
has_failed || phase "build the tests" build
has_failed || await
if has_failed; then summarize; fi

[ -n "${ONLY:-}" ] || spawn check
phase "run the tests" run_tests
[ -n "${ONLY:-}" ] || { echo "waiting for the linters and the other checks" && await; }
summarize
