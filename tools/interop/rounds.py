"""Transactions that write the number of their round to rows in several shards."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from node import request

KEYS = [str(number) for number in range(8)]


@contextlib.contextmanager
def writing_rounds(table: str) -> Iterator[list[int]]:
    """Commits rounds until the end of the block. The list has the acknowledged ones."""
    written: list[int] = []
    ended = threading.Event()

    def write() -> None:
        while not ended.is_set():
            number = len(written) + 1
            puts = [{"table": table, "op": "put", "key": key, "value": str(number)} for key in KEYS]
            request("POST", "/v1/transactions", {"commands": puts})
            written.append(number)

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        try:
            yield written
        finally:
            ended.set()
        writing.result()


def round_of(rows: dict[str, Any]) -> int:
    """Asserts that a copy has one whole round, and returns it, or 0 if the copy is empty."""
    if not rows:
        return 0
    assert rows == dict.fromkeys(KEYS, rows.get(KEYS[0])), rows
    return int(rows[KEYS[0]])
