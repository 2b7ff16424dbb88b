#!/usr/bin/env bash
# Checks the alerting rules and the dashboard's queries with promtool. If promtool is not on the PATH,
# it is unpacked from Debian's package into the cache. Installing that package would start a server.
# With the argument `install`, the script ends after that step.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/setup.sh jq:jq

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
PATH=$PATH:$breccia_cache/promtool
if ! command -v promtool >/dev/null; then
  (cd "$work" && apt-get download -qq prometheus) ||
    { echo "check-monitoring: install promtool, or run \`apt-get update\` and retry" >&2; exit 1; }
  dpkg-deb --extract "$work"/prometheus_*.deb "$work/package"
  install -D -t "$breccia_cache/promtool" "$work/package/usr/bin/promtool"
fi
[ "${1:-}" != install ] || exit 0

# promtool checks only rules, so each query becomes one.
jq '[.panels[].targets[]?.expr | gsub("\\$__rate_interval"; "1m")] | to_entries
  | {groups: [{name: "dashboard", rules: map({record: "query_\(.key)", expr: .value})}]}' \
  packaging/monitoring/dashboard.json >"$work/dashboard.json"
promtool check rules --lint-fatal packaging/monitoring/alerts.yaml "$work/dashboard.json"
promtool test rules packaging/monitoring/alerts.test.yaml
