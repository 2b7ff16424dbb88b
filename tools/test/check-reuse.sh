#!/usr/bin/env bash
# Fails if a build has compiled a library again that `make run` had compiled.
#
#   tools/test/check-reuse.sh MESSAGES_OF_MAKE_RUN MESSAGES_OF_THE_BUILD
#
# Both files hold the output of Cargo's --message-format=json.
set -euo pipefail

# `make run` needs the protobuf generators only in build scripts, and the tests also link them.
generators='["prettyplease", "prost_build", "protox", "syn", "tonic_build", "tonic_prost_build"]'

repeated=$(jq --raw-output --null-input --slurpfile run "$1" --slurpfile build "$2" \
  --argjson generators "$generators" '
  def libraries:
    map(select(.reason == "compiler-artifact" and .executable == null and .target.kind != ["custom-build"]))
    | if length == 0 then error("a build lists no library") else . end;
  # Cargo names the files of a selected package differently, except for its metadata.
  def file: (.filenames[] | select(endswith(".rmeta"))) // .filenames[0];
  ($run | libraries) as $compiled
  | INDEX($compiled[]; .package_id) as $packages
  | INDEX($compiled[]; file) as $files
  | $build | libraries[]
  | select($packages[.package_id] and (.target.name | IN($generators[]) | not))
  | select((.fresh and $files[file]) | not)
  | (.features - $packages[.package_id].features) as $added
  | "  " + .target.name + if $added == [] then "" else ", with the features " + ($added | join(", ")) end')

if [ -n "$repeated" ]; then
  printf '%s\n' "The tests do not reuse these libraries of \`make run\`:" "$repeated" \
    "If they add features, list those under \`shared-build\` in crates/breccia/Cargo.toml." >&2
  exit 1
fi
