#!/usr/bin/env bash
# Builds the container image breccia:VERSION with buildah, which needs no daemon and no base image,
# and saves it as target/image/breccia.tar for `docker load` or `podman load`.
#
#   [BINARY=FILE] tools/package/image.sh
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."
. tools/env.sh

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
binary=${BINARY:-$programs_dir/breccia}
version=$("$binary" --version | cut -d' ' -f2)
id=10001
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
# The build has a store of its own, which needs no privileges and leaves nothing behind.
buildah() { command buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }

install -Dst "$root/usr/bin" "$binary" "$(dirname "$binary")/breccia-load"
install -Dm644 -t "$root/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
install -Dm644 -t "$root/usr/share/doc/breccia" LICENSE
tools/package/licenses.sh | gzip -9n >"$root/usr/share/doc/breccia/licences.gz"
libraries=$(ldd "$root"/usr/bin/* | awk '/\(0x/ { for (i = 1; i <= NF; i++) if ($i ~ /^\//) print $i }' | sort -u)
# Before version 2.34, glibc resolves names with libraries that it loads at run time.
for library in $libraries $(ldconfig -p | awk '/libnss_(dns|files)\.so\.2|libresolv\.so\.2/ { print $NF }'); do
  install -D "$library" "$root$library"
done
for package in libc6 gcc-*-base ca-certificates; do
  for notice in /usr/share/doc/$package/copyright; do
    [ ! -e "$notice" ] || install -Dm644 "$notice" "$root$notice"
  done
done
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
echo "breccia:x:$id:$id::/var/lib/breccia:/usr/sbin/nologin" >"$root/etc/passwd"
echo "breccia:x:$id:" >"$root/etc/group"
mkdir -m 1777 "$root/tmp"
mkdir -p "$work/volume/breccia"

container=$(buildah from scratch)
buildah copy --quiet "$container" "$root" /
buildah copy --quiet --chown "$id:$id" "$container" "$work/volume" /var/lib
# The data is below the volume's root, which may belong to another user or hold lost+found.
buildah config --user "$id:$id" --workingdir /var/lib/breccia --volume /var/lib/breccia \
  --env PATH=/usr/bin --env BRECCIA_DATA=/var/lib/breccia/data \
  --env BRECCIA_SERVER=/var/lib/breccia/data/admin.sock \
  --env BRECCIA_HTTP=0.0.0.0:7400 --env BRECCIA_RESP=0.0.0.0:7379 \
  --port 7379 --port 7400 --port 7401 --port 7401/udp \
  --entrypoint '["/usr/bin/breccia"]' --cmd serve \
  --label org.opencontainers.image.title=Breccia --label "org.opencontainers.image.version=$version" \
  "$container"
mkdir -p "$target/image"
rm -f "$target/image/breccia.tar"
buildah commit --quiet "$container" "docker-archive:$target/image/breccia.tar:breccia:$version" >/dev/null
echo "breccia:$version is in $target/image/breccia.tar ($(du -h "$target/image/breccia.tar" | cut -f1))"
