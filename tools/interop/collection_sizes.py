"""Compares the latency of commands on collections of a thousand members and of many more.

Takes the port of a node, the larger number of members, and optionally the types to measure. The
commands on the two collections alternate, so that background work affects both alike.
"""

import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from statistics import median

from resp import Command, Connection, Reply

SMALL = 1000
LARGE = int(sys.argv[2])
SAMPLES = int(os.environ.get("SAMPLES") or 500)
MEMBERS_PER_COMMAND = 5000
# These load the filters and indexes of the new files. They read 0.2 % of ten million members.
WARM_UP_READS = 20_000
# A rank counts as fast when it takes at most this long, or five times as long as in the small set.
FAST_RANK_MILLIS = 1.0
RANK_WAIT_SECONDS_MAX = 120

Words = list[str | int]


@dataclass(frozen=True)
class Kind:
    """The commands of a type, and their arguments for the member with a given number."""

    add: str
    entry: Callable[[int], Words]
    read: str
    selector: Callable[[int], Words]
    pop: str


def member(number: int) -> Words:
    return [f"member:{number:010}"]


KINDS = {
    "hash": Kind("HSET", lambda n: [*member(n), n], "HGET", member, "HDEL"),
    "list": Kind("RPUSH", member, "LINDEX", lambda n: [n], "LPOP"),
    "set": Kind("SADD", member, "SISMEMBER", member, "SPOP"),
    "zset": Kind("ZADD", lambda n: [n, *member(n)], "ZSCORE", member, "ZPOPMIN"),
}

node = Connection(int(sys.argv[1]))
random = Random(1)
sizes = {"small": SMALL, "large": LARGE}


def measure(name: str, kind: Kind) -> None:
    for key, size in sizes.items():
        load(name, kind, key, size)

    def any_member(key: str, _: int) -> Words:
        return kind.selector(random.randrange(sizes[key]))

    compare(name, kind.read, any_member, f"{kind.read}, cold")
    for key in sizes:
        for _ in range(WARM_UP_READS // 100):
            node.pipeline([[kind.read, key, *any_member(key, n)] for n in range(100)])
    compare(name, kind.read, any_member)
    if name == "zset":
        measure_ranks()
    # The pops remove as many members as the writes have added.
    compare(name, kind.add, lambda key, sample: kind.entry(sizes[key] + sample))
    compare(name, kind.pop, lambda _, sample: member(sample) if kind.pop == "HDEL" else [])
    show(name, "DEL, once", *(millis(["DEL", key]) for key in sizes))


def load(name: str, kind: Kind, key: str, size: int) -> None:
    began = reported = time.monotonic()
    for first in range(0, size, MEMBERS_PER_COMMAND):
        numbers = range(first, min(size, first + MEMBERS_PER_COMMAND))
        node.call(kind.add, key, *(word for number in numbers for word in kind.entry(number)))
        if time.monotonic() - reported > 15:
            reported = time.monotonic()
            print(f"  {name}: {numbers.stop:,} loaded in {reported - began:.0f} s", file=sys.stderr)


def measure_ranks() -> None:
    def middle(key: str) -> int:
        return random.randrange(sizes[key] * 45 // 100, sizes[key] * 55 // 100 + 1)

    def rank(key: str) -> float:
        return millis(["ZRANK", key, *member(middle(key))])

    def ten(key: str, _: int) -> Words:
        return [first := middle(key), first + 9]

    fast = max(FAST_RANK_MILLIS, 5 * median(rank("small") for _ in range(9)))
    began = time.monotonic()
    show("zset", "ZRANK, first", rank("small"), rank("large"))
    show("zset", "ZRANGE, first", *(millis(["ZRANGE", key, *ten(key, 0)]) for key in sizes))
    while any(rank("large") > fast for _ in range(3)):
        if time.monotonic() - began > RANK_WAIT_SECONDS_MAX:
            print(f"zset  ranks did not become fast within {RANK_WAIT_SECONDS_MAX} s")
            return
        time.sleep(0.2)
    print(f"zset  ranks were fast after {time.monotonic() - began:.1f} s")
    compare("zset", "ZRANK", lambda key, _: member(middle(key)))
    compare("zset", "ZRANGE", ten)


def compare(
    name: str, command: str, arguments: Callable[[str, int], Words], test: str = ""
) -> None:
    rounds = [[millis([command, key, *arguments(key, n)]) for key in sizes] for n in range(SAMPLES)]
    show(name, test or command, *(median(column) for column in zip(*rounds, strict=True)))


def millis(command: Command) -> float:
    began = time.perf_counter()
    reply = node.call(*command)
    elapsed = time.perf_counter() - began
    if not any(reply.leaves()) or reply == Reply(":", b"0"):
        sys.exit(f"{command} had no effect or found nothing: {reply}")
    return 1000 * elapsed


def show(name: str, test: str, small: float, large: float) -> None:
    print(f"{name:5} {test:15} {small:10.3f} {large:12.3f} {large / small:8.2f}", flush=True)


names = sys.argv[3:] or list(KINDS)
if not set(names) <= set(KINDS):
    sys.exit(f"the types are {', '.join(KINDS)}")
print(f"{'median ms':21} {SMALL:10,} {LARGE:12,} {'ratio':>8}", flush=True)
for name in names:
    measure(name, KINDS[name])
