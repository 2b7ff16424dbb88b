#!/usr/bin/env bash
# Installs stripped release binaries. Their debug information goes into a directory next to them,
# where backtraces and debuggers find it. The source, which `breccia new` needs, goes into
# PREFIX/lib/breccia.
#
#   tools/package/install.sh PREFIX
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

built=$(realpath "$programs_dir")
prefix=$(realpath -m "$1")
stripped=$(mktemp -d)
trap 'rm -rf "$stripped"' EXIT
tools/package/copy-source.sh "$stripped/source"
cd "$stripped"
as_owner=()
mkdir -p "$prefix" 2>/dev/null && [ -w "$prefix" ] || as_owner=(sudo)

for program in breccia breccia-load; do
  objcopy --only-keep-debug "$built/$program" "$program.debug"
  objcopy --strip-all --add-gnu-debuglink="$program.debug" "$built/$program" "$program"
  "${as_owner[@]}" install -Dm644 "$program.debug" "$prefix/bin/.debug/$program.debug"
  # A running node keeps the file that it was started from.
  "${as_owner[@]}" install -m755 "$program" "$prefix/bin/$program.new"
  "${as_owner[@]}" mv "$prefix/bin/$program.new" "$prefix/bin/$program"
done

"${as_owner[@]}" mkdir -p "$prefix/lib"
"${as_owner[@]}" rm -rf "$prefix/lib/breccia"
"${as_owner[@]}" cp -r --preserve=mode,timestamps source "$prefix/lib/breccia"
