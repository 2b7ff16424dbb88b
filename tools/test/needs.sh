# shellcheck shell=bash
# Checks what the tests need, and installs what it can. tools/test/test.sh sources this file.
#
# If the machine lacks something optional, `unmet` maps that need to its remedy, and `skipped` lists
# the tests that tools/test/needs.txt names for it.

declare -A unmet=()
skipped=()

has_namespaces() { unshare --user --map-root-user --net --mount ip link set lo up; }
has_chromium() { command -v "${CHROMIUM:-chromium}" chromium-browser google-chrome; }
has_java() { command -v java && command -v javac; }
has_dpkg() { command -v dpkg-shlibdeps && dpkg -s libc6; }
has_postgres() { [ -n "${POSTGRES_BIN:-}" ] || command -v micromamba || [[ $(postgres --version) == *') 18'* ]]; }
has_promtool() { tools/test/check-monitoring.sh install; }
has_releases() { [ -n "${BRECCIA_RELEASED:-}" ]; }
has_wasm() {
  for compiler in rustc /usr/bin/rustc; do
    [ ! -d "$("$compiler" --print target-libdir --target wasm32-unknown-unknown)" ] || return 0
  done
  timeout 60 rustup target add wasm32-unknown-unknown
}

# need NAME REMEDY [PACKAGE...]
need() {
  if "has_$1" &>/dev/null; then return; fi
  if [ $# -gt 2 ] && tools/build/setup.sh "${@:3}" && "has_$1" &>/dev/null; then return; fi
  unmet[$1]=$2
  mapfile -t -O "${#skipped[@]}" skipped < <(sed -n "s/^$1 \+//p" tools/test/needs.txt)
}

report_unmet() {
  for name in "${!unmet[@]}"; do echo "$1: the tests that need ${unmet[$name]}"; done
}

# Debian leaves the sbin directories out of an ordinary user's PATH.
PATH=$PATH:/usr/sbin:/sbin:${breccia_cache:?}/bin

prepare_quick_tier() {
  tools/build/setup.sh curl:curl jq:jq postgresql-client:psql redis-tools:redis-cli
  # Debian's package redis-server starts a service, and its program is only a link to this one.
  if ! command -v redis-server >/dev/null; then
    mkdir -p "$breccia_cache/bin"
    server=$(command -v redis-check-rdb) || { echo "test: install redis-server" >&2 && exit 1; }
    ln -sf "$server" "$breccia_cache/bin/redis-server"
  fi
}

prepare_full_tier() {
  tools/build/check-node.sh
  tools/build/setup.sh iproute2:ip lld:wasm-ld openssl:openssl python3-redis python3-venv shellcheck:shellcheck
  for component in fmt clippy; do
    cargo "$component" --version &>/dev/null ||
      { echo "test: run \`rustup component add rustfmt clippy\`" >&2 && exit 1; }
  done

  if [ ! -v BRECCIA_RELEASED ] && [ -d "$breccia_cache/released" ]; then
    BRECCIA_RELEASED=$(find -L "$breccia_cache/released" -type f -executable | sort | paste -sd:)
    export BRECCIA_RELEASED
  fi

  need namespaces "user namespaces. On Ubuntu, run \`sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0\`;\
 in Docker, use --privileged"
  need wasm "Rust's WebAssembly target. Run \`rustup target add wasm32-unknown-unknown\`" \
    rustc:/usr/bin/rustc libstd-rust-dev-wasm32
  need promtool "promtool. Install it from Prometheus, or run \`sudo apt-get update\`"
  need releases "the binaries of the last two releases. Put them in $breccia_cache/released"
}

prepare_release_tier() {
  need chromium "Chromium. Install it, or set CHROMIUM to its path" chromium:chromium
  need java "a Java development kit, version 17 or later" default-jdk-headless:javac
  need postgres "PostgreSQL 18. Install micromamba, or set POSTGRES_BIN to the directory of its programs"
  need dpkg "Debian's packaging tools. Install dpkg-dev on Debian or Ubuntu" dpkg-dev:dpkg-shlibdeps
}
