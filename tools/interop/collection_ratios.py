"""Summarizes the rounds of bench-collections.sh: lines of test, server, rate and p99 latency in ms.

Each ratio is the median of the ratios of the individual rounds.
"""

import csv
import sys
from statistics import median

READS = {"GET", "HGET", "ZRANGE", "BYSCORE"}
SERVERS = ("breccia", "valkey", "kvrocks")

rates: dict[str, dict[str, list[float]]] = {}
for test, server, rate, _ in csv.reader(sys.stdin):
    rates.setdefault(test, {}).setdefault(server, []).append(float(rate))


def ratio(ours: list[float], theirs: list[float]) -> float:
    return median(our / their for our, their in zip(ours, theirs, strict=True))


print(f"{'/s':8}", *(f"{server:>8}" for server in SERVERS), " to Valkey  to Kvrocks  to its own")
for test, servers in rates.items():
    ours, valkey, kvrocks = (servers[server] for server in SERVERS)
    own = "GET" if test in READS else "SET"
    print(
        f"{test:8}",
        *(f"{median(servers[server]):8.0f}" for server in SERVERS),
        f"{ratio(ours, valkey):10.2f} {ratio(ours, kvrocks):11.2f}",
        f"{ratio(ours, rates[own]['breccia']):7.2f} {own}",
    )
