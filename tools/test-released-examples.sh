#!/usr/bin/env bash
# Checks that the examples of released commits, with their unit tests, compile against this checkout.
#
#   tools/shared-target.sh tools/test-released-examples.sh COMMIT...
#
# The examples join a copy of the workspace, so that Cargo selects the features of the tests and
# reuses their dependencies. Only their manifests are changed.
set -euo pipefail
cd "$(dirname "$0")/.."
ROCKSDB_FOLLOWS=1
. tools/env.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp Cargo.toml Cargo.lock "$work"
for entry in *; do [ -e "$work/$entry" ] || ln -s "$PWD/$entry" "$work"; done

for commit in "$@"; do
  name=released-$commit
  mkdir "$work/$name"
  git archive "$commit" docs examples 'crates/*/examples/*' | tar -x -C "$work/$name"
  find "$work/$name" -name Cargo.toml -exec sed -Ei \
    -e "/^\[\[example\]\]/,/^$/!s/^(name|default-run) = \"/&$name-/" -e '/^\[profile/,$d' \
    -e "s|\.\./\.\./\.\./crates|$work/crates|" {} +
  # The examples of a crate become the programs of a package with the crate's dependencies.
  for folder in "$work/$name"/crates/*; do
    crate=crates/$(basename "$folder")/Cargo.toml
    package=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q}' "$crate")
    {
      printf '[package]\nname = "%s"\nedition = "2024"\nautoexamples = false\n' "$name-$package"
      printf '[dependencies]\n%s.workspace = true\n' "$package"
      awk -F '[ .]' '/^\[/ { wanted = /^\[(dev-)?dependencies/ }
        wanted && /workspace = true/ && !seen[$1]++ { print $1 ".workspace = true" }' "$crate"
      for file in "$folder"/examples/*.rs; do
        printf '[[bin]]\nname = "%s"\npath = "%s"\n' "$name-$package-$(basename "$file" .rs)" "$file"
      done
    } >"$folder/Cargo.toml"
  done
  members=$(find "$work/$name" -name Cargo.toml -printf '"%h", ')
  sed -i "s|^members = \[|&$members|" "$work/Cargo.toml"
done

check=(cargo check --manifest-path "$work/Cargo.toml" --keep-going)
"${check[@]}" --workspace --profile test --bin 'released-*'
# The WebAssembly functions are libraries.
"${check[@]}" --package 'released-*-visits' --all-targets
echo "the examples of $* compile"
