#!/usr/bin/env bash
# Packs the Debian package from the binaries of the tests, and uses the unpacked program as a user
# would: starts a node, and creates a project that Cargo then checks. `make test ALL=1` runs this
# script; `make test-install` is the thorough version, with release builds.
set -euo pipefail
cd "$(dirname "$0")/../.."

checkout=$PWD
target=$(realpath "${CARGO_TARGET_DIR:?run this script through tools/build/shared-target.sh}")
. tools/env.sh
# The paths are the same in every run, so that Cargo checks only what has changed.
work=$breccia_cache/package-test
mkdir -p "$work"
exec 9>"$work/lock"
flock 9
rm -rf "$work"/{root,data,out,shop,from-checkout}
node=
trap '[ -z "$node" ] || kill "$node"; rm -rf "$target/test-package"' EXIT
trap 'echo "test-package: line $LINENO failed: $BASH_COMMAND" >&2' ERR

tools/package/package.sh --test-build >/dev/null
dpkg-deb --extract "$target"/test-package/*.deb "$work/root"
cd "$work"

# Building all of this project takes minutes. Its sources are those of the one that is checked below.
root/usr/bin/breccia new --source "$checkout" from-checkout >/dev/null
(
  cd from-checkout
  unset CARGO_TARGET_DIR
  cargo tree --quiet --offline >/dev/null
  # `breccia new` does not find the build if CARGO_TARGET_DIR has moved it.
  [ "${QUICK_DIR:?}" -ef "$checkout/target/quick" ] || exit 0
  cargo build --offline --color never --package={datafusion,object_store,parquet,rust-rocksdb,tonic,wasmtime} 2>&1 |
    sed -n '/Compiling\|^error/ { s/^/a new project does not reuse the build: /p; q1 }'
)

unset "${!BRECCIA_@}" ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR JEMALLOC_OVERRIDE CFLAGS
export BRECCIA_CACHE=$work/no-cache CARGO_TARGET_DIR=$work/target PATH=$work/root/usr/bin:$PATH

breccia serve --config root/etc/breccia/breccia.toml --data data --log error \
  --http 127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0 >out &
node=$!
deadline=$((SECONDS + 600))
until grep -qsx ready out; do
  kill -0 $node
  [ $SECONDS -lt $deadline ]
  sleep 0.2
done
server=$(sed -n 's/^http //p' out)
breccia put redis greeting hello --server "$server" --timeout 5m >/dev/null
[ "$(breccia get redis greeting --server "$server" --timeout 5m)" = hello ]
[[ $(curl -fsSL "$server/console") = *'<script'* ]]
[[ $(breccia bench --help) = *--target* ]]
kill $node
wait $node
node=

breccia new shop >/dev/null
grep -qF "$(realpath root)/usr/lib/breccia/crates/breccia" shop/Cargo.toml
# The package keeps modification times, which do not show that this is another checkout.
if ! cmp -s "$target/checkout" checkout; then
  rm -rf target/debug/build/breccia{,-*}
  cp "$target/checkout" checkout
fi
(cd shop && cargo check --quiet --offline --all-targets)
rm -rf root data from-checkout
