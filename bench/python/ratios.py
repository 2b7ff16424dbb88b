"""Summarizes benchmark rounds, given as lines of test, server, rate and p99 latency in ms.

The last two columns compare the first server of a test with the server of their row: the median
and the range of the ratios of the individual rounds.
"""

import csv
import sys
from statistics import median

tests: dict[str, dict[str, list[tuple[float, float]]]] = {}
for test, server, rate_text, p99_text in csv.reader(sys.stdin):
    tests.setdefault(test, {}).setdefault(server, []).append((float(rate_text), float(p99_text)))

print(f"{'test':24} {'server':8} {'/s':>8} {'p99 ms':>7} {'ratio':>6}  range")
for test, servers in tests.items():
    first = next(iter(servers.values()))
    for server, rounds in servers.items():
        rate, p99 = (median(column) for column in zip(*rounds, strict=True))
        line = f"{test:24} {server:8} {rate:8.0f} {p99:7.2f}"
        if rounds is not first:
            ratios = [ours[0] / theirs[0] for ours, theirs in zip(first, rounds, strict=True)]
            line += f" {median(ratios):6.2f}  {min(ratios):.2f} to {max(ratios):.2f}"
        print(line)
