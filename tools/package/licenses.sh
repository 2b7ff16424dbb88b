#!/usr/bin/env bash
# Prints the license of each dependency, then each distinct license text once, after the names of
# the crates that ship it. C libraries are included in their crates.
set -euo pipefail
cd "$(dirname "$0")/../.."

declare -A text=() names=()
cargo tree --locked -p breccia -p breccia-load --features breccia/shared-build --edges normal --prefix none --format '{p}: {l}' |
  sed -E 's/ \((\*|\/[^)]*)\)//g' | sort -u
echo
crates=$(cargo tree --locked -p breccia -p breccia-load --features breccia/shared-build --edges normal --prefix none --format '{p}' | sed 's/ (\*)$//' | sort -u)
while read -r name number _; do
  while read -r file; do
    sum=$(sha256sum <"$file")
    text[$sum]=$file
    names[$sum]+=" $name"
  done < <(find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${number#v}" -maxdepth 4 -type f \
    -iregex '.*/\(licen[cs]e\|copying\|notice\)[^/]*' 2>/dev/null)
done <<<"$crates"
for sum in "${!text[@]}"; do
  printf '=====%s\n\n' "${names[$sum]}"
  cat "${text[$sum]}"
  echo
done
# Lua is linked through a build dependency, and its license is at the end of its header.
printf '===== Lua\n\n'
lua_src=lua-src-$(cargo pkgid --locked lua-src | sed 's/.*@//')
sed -n '/^\* Copyright/,/^\*\*/p' "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$lua_src"/lua-5.1.5/lua.h
