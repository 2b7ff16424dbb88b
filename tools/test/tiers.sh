# shellcheck shell=bash disable=SC2034
# Says which tests are in the quick tier. tools/test/test.sh sources this file.
#
# These tests need no Python, npm, browser or namespaces, and must compile and run within twelve
# minutes on two cores.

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
  cat <<'TEXT'

This was the quick tier. `make test ALL=1` also runs what it left out:
  - the unit tests of server, sql and toolkit, the integration tests of the libraries, and the examples
  - injected faults, full disks, power cuts, splits, TLS and rolling upgrades
  - other programs: Python, Node.js and Java clients, DuckDB, S3 and Chromium
  - the manual, the Debian package, the documentation tests and the linters
TEXT
}
