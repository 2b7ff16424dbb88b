"""Failed checks, and retries until a deadline."""

import time
from collections.abc import Callable
from typing import TypeVar

Result = TypeVar("Result")


class Failure(Exception):
    """A result is wrong, or a deadline has passed."""


class NotYet(Failure):
    """A failure that `retry` retries."""


def require(condition: object, problem: str, kind: type[Failure] = Failure) -> None:
    if not condition:
        raise kind(problem)


def retry(attempt: Callable[[], Result], seconds: float, pause: float = 0.1) -> Result:
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except NotYet as failure:
            require(time.monotonic() < deadline, f"after {seconds} s: {failure}")
        time.sleep(pause)
