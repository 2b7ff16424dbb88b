"""Compares loads in short alternating rounds, so that a machine's changing speed cancels out.

The order of the loads reverses in every round, and the first round is discarded. A result is the
median of the ratios of the rounds. If its bounds include 1, the run has found no difference.

The bounds cover the noise between rounds, but not a lasting difference between two clusters of the
same binary; to see that, compare a binary with itself. Processor time includes the servers'
background work during a round, but not between rounds.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

Figures = dict[str, float]

ERROR_PROBABILITY = 0.05


@dataclass(frozen=True)
class Round:
    rate: float
    # The processor time of all servers, per request.
    cpu_microseconds: float


def alternate(count: int, *loads: Callable[[], Round]) -> list[list[Round]]:
    """Returns the rounds of each load, after one that warms up. The order reverses every round."""
    rounds: dict[Callable[[], Round], list[Round]] = {load: [] for load in loads}
    for number in range(count + 1):
        for load in reversed(loads) if number % 2 else loads:
            rounds[load].append(load())
    return [rounds[load][1:] for load in loads]


def summarize(name: str, rounds: Sequence[Round]) -> Figures:
    return {
        f"{name}/s": median(it.rate for it in rounds),
        f"{name}, server CPU µs each": median(it.cpu_microseconds for it in rounds),
    }


def compare(name: str, rounds: Sequence[Round], baseline: Sequence[Round]) -> Figures:
    pairs = list(zip(rounds, baseline, strict=True))
    rates = [it.rate / base.rate for it, base in pairs]
    costs = [it.cpu_microseconds / base.cpu_microseconds for it, base in pairs]
    return estimate(f"{name}, rate", rates) | estimate(f"{name}, server CPU", costs)


def estimate(name: str, ratios: Sequence[float]) -> Figures:
    """Returns the median and, given six ratios or more, its confidence interval by a sign test."""
    ordered = sorted(ratios)
    figures = {name: median(ordered)}
    tail = 0.0
    for rank in range(len(ordered)):
        tail += math.comb(len(ordered), rank) / 2 ** len(ordered)
        if 2 * tail > ERROR_PROBABILITY:
            break
        figures[f"{name}, lower bound"] = ordered[rank]
        figures[f"{name}, upper bound"] = ordered[-1 - rank]
    return figures
