"""Runs generated Lua programs on a node and on Redis, and compares the replies.

    lua_compare.py NODE_PORT REDIS_PORT

tools/compare/redis.sh starts both servers, and describes the environment variables.
"""

import os
import sys
import time
from pathlib import Path

from lua_grammar import PRELUDE, Program
from resp import Connection, Reply

SEED = int(os.environ.get("SEED") or time.time())
PROGRAMS = int(os.environ.get("PROGRAMS") or 100_000)
DIFFERENCES_MAX = int(os.environ.get("LIMIT") or 40)
RECORD = os.environ.get("RECORD")
BATCH = 50
HEADING = """\
Generated programs and the escaped replies of Redis 7.0. Each program starts with the next paragraph.
Recorded by `SEED={} PROGRAMS={} RECORD=FILE tools/compare/redis.sh lua`.
"""


def report(seed: int, actual: Reply, expected: Reply) -> None:
    """Prints both replies around their first difference."""
    start = max(0, len(os.path.commonprefix([actual.text, expected.text])) - 60)
    print(f"SEED={seed} PROGRAMS=1 prints this program")
    for name, reply in (("Breccia", actual), ("Redis", expected)):
        print(f"  {name:8}{reply.kind}{reply.text[start : start + 140]!r}", flush=True)


def escape(reply: Reply) -> str:
    """Formats a string or an error as Rust's `escape_ascii` formats its encoding."""
    head = b"$%d\r\n" % len(reply.text) if reply.kind == "$" else reply.kind.encode()
    text = (head + reply.text + b"\r\n").decode("latin-1").encode("unicode_escape").decode()
    return text.replace("'", "\\'").replace('"', '\\"')


def main() -> None:
    node, redis = (Connection(int(port)) for port in sys.argv[1:3])
    node.call("SELECT", 9)
    count = differences = errors = 0
    paragraphs = [HEADING.format(SEED, PROGRAMS), PRELUDE]
    while count < PROGRAMS and differences < DIFFERENCES_MAX:
        seeds = range(SEED + count, SEED + min(count + BATCH, PROGRAMS))
        programs = [Program(seed).generate() for seed in seeds]
        if PROGRAMS == 1:
            print(PRELUDE + programs[0])
        commands = [("EVAL", PRELUDE + program, 0) for program in programs]
        replies = node.pipeline(commands), redis.pipeline(commands)
        # Redis 7.0 never evicts a script.
        redis.call("SCRIPT", "FLUSH")
        for seed, program, actual, expected in zip(seeds, programs, *replies, strict=True):
            errors += expected.kind == "-"
            if actual != expected:
                differences += 1
                report(seed, actual, expected)
            if RECORD:
                paragraphs.append(f"{program}\n{escape(expected)}\n")
        count += len(seeds)
    if RECORD:
        Path(RECORD).write_text("\n".join(paragraphs))
    print(f"lua, seed {SEED}: {count} programs, {errors} of them invalid; {differences} differ")
    sys.exit(bool(differences))


if __name__ == "__main__":
    main()
