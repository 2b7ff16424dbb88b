"""Summarizes the rounds of bench-overhead.sh, given as lines of test, build and rate.

A ratio is the geometric mean of the new build's rate divided by the old build's rate in the same
round. Its 95 % confidence interval comes from resampling the rounds.
"""

import csv
import random
import sys
from statistics import geometric_mean, median, quantiles

RESAMPLINGS = 10_000


def summary(ratios: list[float]) -> str:
    """Format the mean of the ratios with its confidence interval."""
    choose = random.Random(1).choices
    means = (geometric_mean(choose(ratios, k=len(ratios))) for _ in range(RESAMPLINGS))
    low, *_, high = quantiles(means, n=40)
    return f"{geometric_mean(ratios):6.3f}  {low:.3f} to {high:.3f}"


tests: dict[str, dict[str, list[float]]] = {}
for test, build, rate in csv.reader(sys.stdin):
    tests.setdefault(test, {}).setdefault(build, []).append(float(rate))

print(f"{'test':16} {'new /s':>8} {'old /s':>8} {'ratio':>6}  95 % interval")
columns = []
for test, rates in tests.items():
    columns.append([new / old for new, old in zip(rates["new"], rates["old"], strict=True)])
    print(
        f"{test:16} {median(rates['new']):8.0f} {median(rates['old']):8.0f}", summary(columns[-1])
    )
print(f"{'all':34}", summary([geometric_mean(ratios) for ratios in zip(*columns, strict=True)]))
