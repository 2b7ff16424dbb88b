#!/usr/bin/env bash
# Tests every installation method in docs/start.md, each in an empty directory: installing from git,
# installing the Debian package on a fresh Debian system, and using the Rust client in a new
# project. It also creates services from the package, the archive and the quick build.
set -euo pipefail
cd "$(dirname "$0")/../.."

checkout=$PWD
[ "$(id -u)" = 0 ] || { echo "run this script as root: it creates a Debian chroot" >&2; exit 1; }
[ -z "$(git status --porcelain)" ] || { echo "commit your changes first: this script installs the last commit" >&2; exit 1; }
target=$(realpath "${CARGO_TARGET_DIR:-target}")
work=$(mktemp -d)
pids=()
stop() {
  kill "${pids[@]}" 2>/dev/null || true
  wait
  rm -rf --one-file-system "$work"
}
trap stop EXIT
say() { printf '\n== %s\n' "$*" >&2; }

# Starts a node by a command, and waits until it is ready. Sets http and resp.
serve() {
  : >"$work/out"
  "$@" --http 127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0 >"$work/out" &
  pids=("$!")
  until grep -qx ready "$work/out"; do
    kill -0 "${pids[0]}"
    sleep 0.1
  done
  http=$(sed -n 's/^http //p' "$work/out")
}
end() {
  kill "${pids[0]}"
  wait "${pids[0]}" || true
  pids=()
}

say "from git, with the sample"
mkdir "$work/empty"
cd "$work/empty"
. "$checkout/tools/env.sh"
# `cargo install` moves it away.
cp "$target/release/breccia" "$work/breccia"
# Use the checkout's instruction set, so that its build output can be reused.
RUSTFLAGS=$(sed -n 's/^rustflags = \[\(.*\)\]/\1/p' "$checkout/.cargo/config.toml" | tr -d '",') \
  CARGO_TARGET_DIR=$target cargo install --quiet --locked --git "file://$checkout" --root "$work/git" breccia
mv "$work/breccia" "$target/release/breccia"
serve "$work/git/bin/breccia" dev --sample flights
[ "$("$work/git/bin/breccia" reduce flights count --server "$http")" = 336776 ]

say "the Rust client in a new project"
cargo new --quiet --name client "$work/client"
cd "$work/client"
cat >>Cargo.toml <<END
breccia-client = { git = "file://$checkout" }
prost = "0.14"
tokio = { version = "1", features = ["full"] }
[build-dependencies]
breccia-build = { git = "file://$checkout" }
END
cp -r "$checkout/examples/stock/proto" .
cat >build.rs <<'END'
fn main() -> Result<(), breccia_build::Error> {
    breccia_build::compile_clients(&["proto/stock.proto"], "proto")
}
END
cat >src/main.rs <<'END'
breccia_client::include_proto!("shop.v1");

#[tokio::main]
async fn main() -> Result<(), breccia_client::Error> {
    let client = breccia_client::Client::connect([std::env::args().nth(1).unwrap()]).await?;
    let table = client.table("redis").await?;
    table.put("greeting", "hello").await?;
    let row = table.get("greeting").await?.unwrap();
    println!("{}", String::from_utf8_lossy(&row.value));
    let level = StockClient(client).get(Article { article: "shoe".into() }).await;
    assert!(level.is_err(), "the node has no such service");
    Ok(())
}
END
[ "$(CARGO_TARGET_DIR=$target/client cargo run --quiet -- "$http")" = hello ]
end

say "on an old processor"
cd "$checkout"
said=$(qemu-x86_64 -cpu Nehalem "$target/release/breccia" --version 2>&1) && exit 1
grep -q 'needs a processor with AVX2' <<<"$said"

say "as a package, on a fresh Debian system"
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
tools/package/package.sh 0.0.1
tools/package/package.sh "$version"
root=$work/debian
. /etc/os-release
debootstrap --variant=minbase --include=systemd "$VERSION_CODENAME" "$root" \
  "$(apt-get indextargets --format '$(SITE)' "Codename: $VERSION_CODENAME" | head -1)" >"$work/debootstrap.log"
cp "$target"/package/*.deb "$root/tmp"
in_debian() { chroot "$root" "$@"; }
installed() {
  serve chroot --userspec=breccia:breccia "$root" breccia serve --config /etc/breccia/breccia.toml
}
in_debian dpkg -i "/tmp/breccia_0.0.1_$(dpkg --print-architecture).deb"
in_debian systemd-analyze verify --man=no breccia.service
installed
in_debian breccia put redis greeting hello --server "$http"
end
echo '# mine' >>"$root/etc/breccia/breccia.toml"
in_debian dpkg -i "/tmp/breccia_${version}_$(dpkg --print-architecture).deb"
grep -q '# mine' "$root/etc/breccia/breccia.toml"
installed
[ "$(in_debian breccia get redis greeting --server "$http")" = hello ]
in_debian breccia bench --target "grpc://$http" --records 1000 --seconds 1
end
[ -s "$root/usr/share/man/man1/breccia-serve.1.gz" ]
[ -s "$root/usr/share/doc/breccia/changelog.gz" ]
# Where systemd runs, policy-rc.d is asked before the node is restarted or stopped.
mkdir -p "$root/run/systemd/system"
printf '#!/bin/sh\necho "$*" >>/tmp/policy.log\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod +x "$root/usr/sbin/policy-rc.d"
in_debian dpkg -i "/tmp/breccia_${version}_$(dpkg --print-architecture).deb"
in_debian dpkg --purge breccia
[ "$(cat "$root/tmp/policy.log")" = $'breccia.service try-restart\nbreccia.service stop' ]
[ ! -e "$root/usr/bin/breccia" ]
[ ! -e "$root/etc/breccia" ]
[ -d "$root/var/lib/breccia/db" ]
rm "$target"/package/*0.0.1*

# Starts the program of a new project, and calls its service.
first_call() {
  serve "$1" serve --data "$1.data"
  [ "$(curl -fsS --retry 10 "$http/shop.v1.Stock/Receive" -H 'content-type: application/json' \
    -d '{"article": "shoe", "pieces": 2}')" = '{"free":"2"}' ]
}
# Runs a command without the variables of the checkout's builds.
as_user() { env -u CARGO_TARGET_DIR -u JEMALLOC_OVERRIDE -u ROCKSDB_LIB_DIR -u ROCKSDB_INCLUDE_DIR -u LIBCLANG_PATH -u CFLAGS "$@"; }

say "a service in a new project, from the package"
dpkg-deb --extract "$target/package/breccia_${version}_$(dpkg --print-architecture).deb" "$work/deb"
as_user BRECCIA_CACHE="$work/empty" "$work/deb/usr/bin/breccia" new "$work/shop"
(cd "$work/shop" && as_user cargo build --quiet && as_user cargo test --quiet)
first_call "$work/shop/target/debug/shop"
end
rm -rf "$work/shop" # Each project takes gigabytes.

say "a service with SQL in a new project, from the archive"
mkdir "$work/archive"
tar -C "$work/archive" --strip-components=1 -xf "$target/package/breccia-$version-linux-$(uname -m).tar.gz"
as_user BRECCIA_CACHE="$work/empty" "$work/archive/bin/breccia" new --sql "$work/with-sql"
(cd "$work/with-sql" && as_user cargo build --quiet)
first_call "$work/with-sql/target/debug/with-sql"
"$target/release/breccia" sql 'select count(*) from redis' --server "$http"
end
rm -rf "$work/with-sql"

say "a service in a new project, from the quick build"
as_user make --no-print-directory start PROFILE=quick
as_user target/quick/breccia new "$work/quick"
(cd "$work/quick" && as_user cargo add --quiet tokio --features net,io-util && as_user cargo build --color never) 2>&1 |
  tee "$work/quick.log"
[ "$(awk '$1 == "Compiling" && $2 !~ /^breccia/ { print $2 }' "$work/quick.log")" = quick ]
first_call "$work/quick/target/debug/quick"
end

say "all installation tests passed"
