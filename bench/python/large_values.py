"""Writes large values over the Redis protocol, and measures what the server writes to its disk.

Usage: large_values.py NAME PORT PID DIRECTORY

Each value is written twice, in random order. The bytes written include the compactions that follow
the load: they are counted once the server has been idle for a while. Breccia writes each value
twice for the Raft log, once when it flushes the shard, and then in compactions.
"""

import os
import random
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

VALUES = 60_000
VALUE_BYTES = 50_000
CONNECTIONS = 50
# Breccia looks for obsolete data every 20 seconds, and needs two checks to find a shard idle.
IDLE_SECONDS = int(os.environ.get("IDLE_SECONDS", "45"))
NOISE = memoryview(random.Random(1).randbytes(64 << 20))


def value_of(number: int, turn: int) -> memoryview:
    start = (number * 2 + turn) * 1_000_003 % (len(NOISE) - VALUE_BYTES)
    return NOISE[start : start + VALUE_BYTES]


def write(port: int, numbers: list[int], turn: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as server, server.makefile("rb") as replies:
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for number in numbers:
            head = b"*3\r\n$3\r\nSET\r\n$10\r\npage:%05d\r\n$%d\r\n" % (number, VALUE_BYTES)
            server.sendall(b"".join([head, value_of(number, turn), b"\r\n"]))
            reply = replies.readline()
            assert reply == b"+OK\r\n", reply


def verify(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as server, server.makefile("rb") as replies:
        for number in range(0, VALUES, 61):
            server.sendall(b"GET page:%05d\r\n" % number)
            assert replies.readline() == b"$%d\r\n" % VALUE_BYTES, number
            assert replies.read(VALUE_BYTES + 2)[:-2] == value_of(number, 1), number


def bytes_written(pid: str) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def wait_until_idle(pid: str) -> None:
    written, since = bytes_written(pid), time.monotonic()
    while time.monotonic() - since < IDLE_SECONDS:
        time.sleep(1)
        if bytes_written(pid) > written + (1 << 20):
            written, since = bytes_written(pid), time.monotonic()


def main(name: str, port: int, pid: str, directory: Path) -> None:
    began = time.perf_counter()
    for turn in range(2):
        numbers = random.Random(turn).sample(range(VALUES), VALUES)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            parts = [numbers[first::CONNECTIONS] for first in range(CONNECTIONS)]
            for writing in [pool.submit(write, port, part, turn) for part in parts]:
                writing.result()
    seconds, during = time.perf_counter() - began, bytes_written(pid)
    verify(port)
    wait_until_idle(pid)
    live = VALUES * VALUE_BYTES
    stored = sum(file.stat().st_size for file in directory.rglob("*"))
    print(
        f"{name:10} {2 * live / seconds / 1e6:5.0f} MB/s;"
        f" bytes written per byte: {during / live / 2:.2f} during the load,"
        f" {bytes_written(pid) / live / 2:.2f} in total; disk use per live byte: {stored / live:.2f}"
    )


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3], Path(sys.argv[4]))
