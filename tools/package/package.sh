#!/usr/bin/env bash
# Builds a Debian package and an archive of the release binaries and the source, in target/package.
#
#   tools/package/package.sh [VERSION | --test-build]
#
# With --test-build, it builds only an uncompressed package of the tests' binaries, in target/test-package.
# DEBFULLNAME and DEBEMAIL name the maintainer of the package. DEBEMAIL may also be "Name <address>".
# SOURCE_DATE_EPOCH dates the changelog; the default is the time of the last commit.
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."
. tools/env.sh

target=$(realpath "${CARGO_TARGET_DIR:-target}")
build=$(realpath -m "$programs_dir") out=$target/package compression=xz
if [ "${1:-}" = --test-build ]; then
  build=$target/debug out=$target/test-package compression=none
  shift
fi
version=${1:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)}
architecture=$(dpkg --print-architecture)
packager='The Breccia developers'
address=${DEBEMAIL:-maintainers@breccia.invalid}
if [[ $address =~ ^(.*[^\ ])\ *\<(.+)\>$ ]]; then
  packager=${BASH_REMATCH[1]}
  address=${BASH_REMATCH[2]}
fi
maintainer="${DEBFULLNAME:-$packager} <$address>"
seconds=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
root=$(mktemp -d)
chmod 755 "$root"
trap 'rm -rf "$root"' EXIT
share=$root/usr/share

install -Dst "$root/usr/bin" "$build/breccia" "$build/breccia-load"
tools/package/copy-source.sh "$root/usr/lib/breccia" "$build"
install -Dm644 packaging/breccia.service "$root/usr/lib/systemd/system/breccia.service"
install -Dm644 packaging/breccia.toml "$root/etc/breccia/breccia.toml"
install -Dm644 -t "$share/breccia" packaging/monitoring/{alerts.yaml,dashboard.json}
install -Dm644 -t "$share/doc/breccia" README.md LICENSE
install -Dm644 -t "$share/doc/breccia" ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md
cp -r docs examples "$share/doc/breccia"
rm -r "$share/doc/breccia/examples/"{stock/tests,wallet/second-release}
# Replace links to files that are not installed with plain text.
find "$share/doc/breccia" -name '*.md' -exec sed -Ei \
  's,\[([^]]*)\]\((\.\./)*(bench|crates|packaging|data|tools)/[^)]*\),\1,g' {} +
tools/package/licenses.sh | gzip -9n >"$share/doc/breccia/licences.gz"
install -m644 packaging/copyright "$share/doc/breccia"
"$root/usr/bin/breccia" man "$share/man/man1"
gzip -9n "$share"/man/man1/*
# `breccia bench` starts this program.
ln -s breccia-bench.1.gz "$share/man/man1/breccia-load.1.gz"
for shell in bash:bash-completion/completions/breccia zsh:zsh/vendor-completions/_breccia \
  fish:fish/vendor_completions.d/breccia.fish; do
  mkdir -p "$(dirname "$share/${shell#*:}")"
  "$root/usr/bin/breccia" completions "${shell%%:*}" >"$share/${shell#*:}"
done

mkdir -p "$out"
name=breccia-$version-linux-$(uname -m)
[ $compression = none ] ||
  tar -C "$root" --owner=0 --group=0 --transform "s,^usr,$name,S;s,^etc,$name/etc,S" -czf "$out/$name.tar.gz" usr etc

# Debian has its own copy of the license. A version with a Debian revision changes the name of the changelog.
rm "$share/doc/breccia/LICENSE"
changelog=changelog.gz
[[ $version != *-* ]] || changelog=changelog.Debian.gz
gzip -9n >"$share/doc/breccia/$changelog" <<END
breccia ($version) unstable; urgency=medium

  * Package Breccia $version.

 -- $maintainer  $(date -uR -d "@$seconds")
END

mkdir -p "$root/DEBIAN" "$root/debian"
echo 'Source: breccia' >"$root/debian/control"
libraries=$(cd "$root" && dpkg-shlibdeps -O usr/bin/* 2>/dev/null | sed 's/^shlibs:Depends=//')
rm -r "$root/debian"
install -m755 -t "$root/DEBIAN" packaging/{postinst,prerm,postrm}
echo /etc/breccia/breccia.toml >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
cat >"$root/DEBIAN/control" <<END
Package: breccia
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f1)
Depends: $libraries, passwd
Suggests: g++, libclang-dev
Section: database
Priority: optional
Description: distributed key-value database on RocksDB
 One binary that speaks the Redis protocol, gRPC, REST and SQL, and runs
 functions on the nodes that hold the data.
END
dpkg-deb --root-owner-group -Z$compression --build "$root" "$out/breccia_${version}_$architecture.deb" >/dev/null
[ $compression = none ] || ls -sh "$out/$name.tar.gz" "$out/breccia_${version}_$architecture.deb"
