#!/usr/bin/env bash
# Checks the prerequisites of a build, and any further Debian packages that are named.
#
#   tools/build/setup.sh [PACKAGE[:COMMAND]...]
#
# A prerequisite counts as present if it works, however it was installed. Missing packages are
# installed where apt and root or sudo are available; otherwise the script prints the remedy and
# fails. The only prompt is for a password, and only on a terminal.
set -euo pipefail
cd "$(dirname "$0")/../.."

say() { printf 'setup: %s\n' "$@" >&2; }
fail() { say "$@" && exit 1; }
has_command() { command -v "$1" >/dev/null; }
has_file() {
  for pattern; do compgen -G "$pattern" >/dev/null && return; done
  return 1
}

check_platform() {
  [ "$(uname -s)" = Linux ] || fail "Breccia needs Linux; on $(uname -s), use a virtual machine"
  [ "$(uname -m)" != x86_64 ] || grep -qw avx2 /proc/cpuinfo ||
    fail "this build needs a processor with AVX2; use \`cargo install\` as docs/start.md describes"
  local wanted found
  wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  found=$(has_command cargo && rustc --version | cut -d' ' -f2) ||
    fail "Rust $wanted is missing: install it from https://rustup.rs, and open a new terminal"
  printf '%s\n' "$wanted" "$found" | sort --version-sort --check=quiet ||
    fail "Rust $found is older than $wanted: install a newer one from https://rustup.rs"
}

is_present() {
  case $1 in
    *:*) has_command "${1#*:}" ;;
    # bindgen needs the library and clang's own headers.
    libclang-dev)
      has_file "${LIBCLANG_PATH:-/nonexistent}"/libclang{,-[0-9]\*}.so\* || {
        has_file /usr/{,local/}lib{,64}{,/\*-linux-gnu,/llvm\*/lib\*}/libclang{,-[0-9]\*}.so\* &&
          has_file /usr/{,local/}lib{,64}{,/llvm\*/lib}/clang/\*/include/stddef.h
      } ;;
    libclang-rt-dev) has_file "$(clang++ -print-resource-dir 2>&1)/lib/*/libclang_rt.tsan*" ;;
    python3-venv) python3 -c 'import ensurepip, venv' 2>/dev/null ;;
    python3-redis) /usr/bin/python3 -c 'import redis' 2>/dev/null ;;
    *) dpkg -s "$1" >/dev/null 2>&1 ;;
  esac
}

as_root() {
  if [ "$(id -u)" = 0 ]; then
    "$@"
  elif [ -t 0 ]; then
    has_command sudo && sudo "$@"
  else
    sudo -n true 2>/dev/null && sudo -n "$@"
  fi
}

check_platform
missing=()
for package in g++:c++ clang:clang++ libclang-dev "$@"; do
  is_present "$package" || missing+=("${package%%:*}")
done
[ "${#missing[@]}" -gt 0 ] || exit 0

if ! has_command apt-get; then
  is_present libclang-dev || say "if libclang is in an unusual place, set LIBCLANG_PATH to its directory"
  fail "install your distribution's equivalents of these Debian packages: ${missing[*]}"
fi
say "missing packages: ${missing[*]}"
if ! as_root apt-get update -qq || ! as_root env DEBIAN_FRONTEND=noninteractive \
  apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2; then
  fail "cannot install them; run this as root, and then try again:" \
    "  apt-get update && apt-get install --no-install-recommends ${missing[*]}"
fi
