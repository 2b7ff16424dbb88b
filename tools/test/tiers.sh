# shellcheck shell=bash disable=SC2034
# Says which tests are in the quick tier and in the release tier. tools/test/test.sh sources this file.

# The release tier has the tests in release.txt, and those of these examples.
mapfile -t release_tests < <(grep '^[a-z]' tools/test/release.txt)
release_packages=(crawl-scheduler facets html-archive metrics price-history)
release_filter="$(printf 'test(=%s) | ' "${release_tests[@]}")$(printf 'package(=%s) | ' "${release_packages[@]}")none()"

# The tests of the quick tier need no Python, npm, browser or namespaces, and must compile and run within
# twelve minutes on two cores.

# The quick tier has the unit tests of all libraries but these, which take longest to compile.
slow_packages=(breccia-server breccia-sql breccia-toolkit)

# It also has the tests in crates/breccia/tests/process that match the first pattern and not the
# second, and builds the programs that they start.
quick_pattern='^(client|cluster|export|headlines|import|released|serve|services|standalone)::'
slow_pattern='exported_to_s3|from_the_exports_of_the_previous'
quick_programs=(register stock wallet)

# The same selection, for nextest.
quick_filter="(kind(lib) $(printf -- '- package(=%s) ' "${slow_packages[@]}"))
  | (binary_id(breccia::process) & test(/$quick_pattern/) - test(/$slow_pattern/))"

report_omitted() {
  echo
  [ "$1" != quick ] || cat <<'TEXT'
This was the quick tier. `make test ALL=1` adds the other tests of the libraries, injected faults, full disks,
power cuts, upgrades, the manual and the linters.
TEXT
  echo "\`make test-release\` runs the slow tests, rustdoc and the test of the Debian package."
}
