#!/usr/bin/env bash
# The phases of `make test`, which runs this script through tools/build/shared-target.sh.
#
# Without options, it runs the quick tier, which tools/test/tiers.sh defines.
#
#   ALL=1       runs the full tier: all tests but those of the release tier, and the linters.
#   RELEASE=1   runs only the release tier, as `make test-release` does; needs nextest.
#   CRATE=name  builds and runs only the tests of this crate or example, without documentation tests.
#   ONLY=text   runs only the tests, of any tier, whose name contains the text, and no linters.
#   STRICT=1    fails instead of skipping tests that this machine cannot run; implied by CI.
#   TIMES=1     records the processor time of every test, and prints the costliest; needs nextest.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
. tools/test/needs.sh
. tools/test/tiers.sh

fail() { echo "test: $1" >&2 && exit 2; }
has_nextest() { cargo nextest show-config version &>/dev/null; }

for option in ALL RELEASE TIMES; do
  case ${!option:-0} in
    0) unset $option ;;
    1) ;;
    *) fail "$option must be 0 or 1" ;;
  esac
done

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
  printf '\nThe phases, the costliest first:\n%s\n%13d s  in total\n' "$(sort -s -k2,2nr "$work/phases")" $SECONDS
  report_unmet SKIPPED
  case $scope in quick | full) report_omitted "$scope" ;; esac
  if has_failed; then exit 1; fi
}

install_clients() {
  tools/test/npm-packages.sh && tools/servers/moto.sh && tools/interop.sh && tools/clients/example-offers.sh install
}
install() { phase "install the clients, during the build" install_clients; }

# Prints the package that CRATE names, as `store`, `breccia-store` or `crates/storage/store`.
package_of_crate() {
  local name names
  name=$(basename -- "$CRATE")
  names=$(cargo metadata --locked --no-deps --format-version 1 |
    jq --raw-output '.packages[] | select(any(.targets[]; .test)) | .name')
  grep -m 1 -Fx -e "$name" -e "breccia-$name" <<<"$names" ||
    fail "CRATE must be one of: $(sort <<<"${names//breccia-/}" | xargs)"
}

build_programs() {
  if [ "$scope" = crate ] && [ "${#programs[@]}" = 0 ]; then
    make --no-print-directory setup
  else
    make --no-print-directory start PROFILE=quick && tools/build/build.sh quick "${programs[@]}"
  fi
}

build_tests() {
  cargo test "${packages[@]}" "${targets[@]}" --no-run --message-format json-render-diagnostics \
    >"$work/artifacts" || return
  has_nextest || return 0
  cargo nextest list "${packages[@]}" "${targets[@]}" --cargo-quiet --list-type binaries-only \
    --message-format json >"$work/tests.json" &&
    cargo metadata --locked --format-version 1 >"$work/cargo.json"
}

run_tests() {
  # PROGRAMS_BUILT tells breccia-testkit that the programs which tests start are current.
  local -x PROGRAMS_BUILT=1
  local name arguments=(${ONLY:+"$ONLY"})
  for name in "${skipped[@]}" "${deferred[@]}"; do arguments+=(--skip "$name"); done
  if has_nextest; then
    run_with_nextest "${arguments[@]}"
  elif [ "$scope" = quick ]; then
    run_quick_tier_with_cargo "${arguments[@]}"
  else
    cargo test "${packages[@]}" --tests --no-fail-fast -- "${arguments[@]}" | tee "$work/log" &&
      { grep -q '\. [1-9][0-9]* passed' "$work/log" || { echo "no test matches ${ONLY:-}" && false; }; }
  fi
}

run_with_nextest() {
  local -x NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))} TEST_TIMES=$work/times
  cargo nextest run --binaries-metadata "$work/tests.json" --cargo-metadata "$work/cargo.json" \
    ${TIMES:+--config "target.'cfg(unix)'.runner = ['tools/test/time.sh']"} --filterset "$filter" -- "$@"
}

run_quick_tier_with_cargo() {
  local names status=0
  mapfile -t names < <(cargo test "${packages[@]}" --quiet --test process -- --list |
    sed -n 's/: test$//p' | grep -E "$quick_pattern" | grep -vE "$slow_pattern")
  [ "${#names[@]}" -gt 0 ] || return 1
  cargo test "${packages[@]}" --lib --no-fail-fast -- "$@" || status=1
  cargo test "${packages[@]}" --test process -- --test-threads $((2 * $(nproc))) --exact "${names[@]}" "$@" ||
    status=1
  return $status
}

report_times() {
  local file=${QUICK_DIR:?}/test-times.txt
  mkdir -p "$QUICK_DIR"
  tr , . <"$work/times" | LC_ALL=C awk '{ printf "%9.1f %8.1f  %s %s\n", $1 + $2, $3, $4, $5 }' |
    sort -rn >"$file"
  printf '\nprocessor  elapsed  seconds of the costliest tests; all are in %s\n' "$file"
  head -n 30 "$file"
}

lint_scripts() {
  shellcheck --external-sources .ci/run tools/build/*.sh tools/compare/{moments,round-trip}.sh \
    tools/clients/{applications,example-offers,postgres-clients,sqlalchemy-suite}.sh \
    tools/package/test-{package,rollouts}.sh \
    tools/test/{check-reuse,lint,needs,sanitize,test,tiers,time}.sh tools/servers/postgres.sh \
    bench/{everyday,imports}.sh &&
    tools/test/console.sh && tools/interop.sh lint && tools/clients/redis-libraries.sh lint &&
    tools/clients/example-offers.sh lint
}

# These checks use the processor time that the tests leave, without delaying any test.
check() {
  renice -n 19 -p $BASHPID >/dev/null
  if [ "$scope" = release ]; then
    phase "rustdoc, during the tests" tools/test/lint.sh rustdoc
    [ -v 'unmet[dpkg]' ] || phase "the package and a new project, during the tests" tools/package/test-package.sh
    return
  fi
  phase "rustfmt, during the tests" cargo fmt --all --check
  phase "clippy, during the tests" tools/test/lint.sh clippy
  phase "documentation tests, during the tests" cargo test "${packages[@]}" --doc --quiet --no-fail-fast
  phase "linters of scripts, during the tests" lint_scripts
  [ -v 'unmet[promtool]' ] || phase "alerting rules, during the tests" tools/test/check-monitoring.sh
}

prepare_quick_tier
packages=(--locked --workspace --exclude breccia-bench)
targets=(--tests)
programs=("${quick_programs[@]}" ledger metrics mock-bank tickets wallet-2)
filter='all()'
deferred=()
needs_other_programs=1
if [ -n "${CRATE:-}" ]; then
  scope=crate
  package=$(package_of_crate)
  packages=(--locked -p breccia-quick -p "$package")
  case $package in
    breccia | breccia-load | breccia-prove) ;;
    breccia-backup | breccia-functions) programs=() ;;
    breccia-*) programs=() needs_other_programs= ;;
    *) programs=() ;;
  esac
elif [ -n "${ONLY:-}" ]; then
  scope=named
elif [ -n "${RELEASE:-}" ]; then
  scope=release
  filter=$release_filter
elif [ -n "${ALL:-}" ]; then
  scope=full
  packages+=("${release_packages[@]/#/--exclude=}")
  deferred=("${release_tests[@]}")
else
  scope=quick
  packages+=("${slow_packages[@]/#/--exclude=}" "${release_packages[@]/#/--exclude=}")
  deferred=("${release_tests[@]}")
  targets=(--lib --test process)
  programs=("${quick_programs[@]}")
  filter=$quick_filter
  needs_other_programs=
fi

if ! has_nextest; then
  [ -z "${RELEASE:-}${TIMES:-}" ] || fail "the release tier and TIMES need \`cargo install --locked cargo-nextest\`"
  echo "The tests run faster after \`cargo install --locked cargo-nextest\`."
fi
if [ -n "$needs_other_programs" ]; then
  prepare_full_tier
  [ "$scope" = full ] || prepare_release_tier
  if [ -n "${STRICT:-${CI:-}}" ] && [ "${#unmet[@]}" -gt 0 ]; then
    report_unmet "cannot run" >&2
    exit 1
  fi
  report_unmet skipping
  spawn install
fi

phase "build what the tests use" build_programs
# RocksDB and jemalloc may have been compiled since this file was last read.
. tools/env.sh
has_failed || phase "build the tests" build_tests
has_failed || [ -z "$background" ] || await
if has_failed; then summarize; fi

[ "$scope" = crate ] ||
  phase "reuse the build of make run" tools/test/check-reuse.sh "${QUICK_DIR:?}/artifacts.ndjson" "$work/artifacts"
case $scope in full | release) spawn check ;; esac
phase "run the tests" run_tests
[ -z "$background" ] || { echo "waiting for the linters and the other checks" && await; }
[ ! -f "$work/times" ] || report_times
summarize
