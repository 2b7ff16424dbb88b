"""Compares the restores of a Redis database with what Valkey held at the same moments.

Both servers get the same random commands, and then FLUSHALL. redis-py reads all keys of both.
tools/compare/moments.sh starts the servers, and describes the settings.
"""

import os
import sys
import time
from random import Random
from typing import Any

import redis

from node import run
from redis_grammar import FAMILIES, Grammar, Words
from resp import Connection

SEED = int(os.environ.get("SEED") or time.time())
MOMENTS = int(os.environ.get("MOMENTS") or 40)
STEPS_BETWEEN_MOMENTS = 500
DATABASE = 9
# The effect of SPOP is random.
OMITTED = (b"SPOP",)

Contents = dict[bytes, Any]


def stream_of(client: Any, key: bytes) -> Any:
    """Returns the entries and the groups of a stream.

    Consumers without deliveries are omitted: unlike Redis 7.0, Valkey creates one at an empty read.
    """
    groups = []
    for group in client.xinfo_groups(key):
        pending = client.xpending_range(key, group["name"], "-", "+", 100_000)
        deliveries = [(it["message_id"], it["consumer"], it["times_delivered"]) for it in pending]
        groups.append((group["name"], group["last-delivered-id"], deliveries))
    return client.xrange(key), client.xinfo_stream(key)["last-generated-id"], groups


def contents_of(client: Any) -> Contents:
    readers = {
        b"string": client.get,
        b"hash": client.hgetall,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": client.smembers,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": lambda key: stream_of(client, key),
    }
    kinds = {key: client.type(key) for key in client.scan_iter()}
    return {key: (kind, client.expiretime(key), readers[kind](key)) for key, kind in kinds.items()}


def differing_keys(ours: Contents, theirs: Contents) -> list[bytes]:
    return sorted(key for key in ours.keys() | theirs.keys() if ours.get(key) != theirs.get(key))


class Comparison:
    def __init__(self, ports: list[int]) -> None:
        self.random = Random(SEED)
        families = [name for name in FAMILIES if name != "dump"]
        self.grammars = [Grammar(self.random, size, families) for size in ("small", "large")]
        self.servers = [Connection(port) for port in ports]
        self.breccia, self.valkey = (redis.Redis(port=port, db=DATABASE) for port in ports)
        self.send([[b"SELECT", b"%d" % DATABASE]])
        self.resets = 0

    def send(self, commands: list[Words]) -> None:
        for server in self.servers:
            server.pipeline(commands)

    def write(self) -> None:
        grammar = self.random.choice(self.grammars)
        for _ in range(STEPS_BETWEEN_MOMENTS):
            commands = [grammar.command() for _ in range(self.random.randint(1, 3))]
            commands = [words for words in commands if words[0] not in OMITTED]
            match self.random.randrange(20):
                case 0:
                    self.send(grammar.refill(self.random.choice(grammar.keys)))
                case 1 | 2:
                    self.send([[b"MULTI"], *commands, [b"EXEC"]])
                case _:
                    self.send(commands)

    def mark(self) -> tuple[int, Contents]:
        """Returns the present moment in microseconds, and the contents of Valkey."""
        # Some results are unspecified, such as the order of ties in SORT, or differ from Redis 7.0.
        for key in differing_keys(contents_of(self.breccia), contents_of(self.valkey)):
            self.send([[b"DEL", key]])
            self.resets += 1
        return time.time_ns() // 1_000, contents_of(self.valkey)


def main() -> None:
    comparison, table = Comparison([int(port) for port in sys.argv[1:3]]), f"redis:{DATABASE}"
    comparison.send(comparison.grammars[0].sort_keys())
    run("table", "alter", table, "--changes", "1h")
    run("backup", "now")
    moments = []
    for number in range(MOMENTS):
        comparison.write()
        moments.append(comparison.mark())
        if number % 10 == 3:
            run("split", "--to", str(3 + number // 10))
        if number % 10 == 7:
            run("backup", "now")
    comparison.send([[b"FLUSHALL"]])
    moments.append(comparison.mark())
    comparison.random.shuffle(moments)
    for moment, expected in moments:
        run("backup", "restore", table, "--replace", "--discard-writes", "--at", str(moment))
        if keys := differing_keys(contents_of(comparison.breccia), expected):
            sys.exit(f"SEED={SEED}: the restore to {moment} differs from Valkey in {keys}")
    keys_compared = sum(len(expected) for _, expected in moments)
    print(f"SEED={SEED}: {len(moments)} restores equal Valkey in all of {keys_compared} keys")
    print(f"{comparison.resets} keys were deleted because the servers differed before a moment")


if __name__ == "__main__":
    main()
