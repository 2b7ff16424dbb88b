"""The jobs that the Python libraries run, and the files in which they are recorded."""

import os
import time
import traceback
from collections.abc import Callable
from pathlib import Path

URL = os.environ["REDIS_URL"]


class PlannedFailure(Exception):
    """The failure of a job's first attempt, which makes the library retry the job."""


def fails_once(number: int) -> bool:
    return number % 50 == 7


def is_delayed(number: int) -> bool:
    return number % 50 == 11


def is_urgent(number: int) -> bool:
    return number % 10 == 3


def produce(enqueue: Callable[[int], object]) -> None:
    """Enqueues the jobs at an even pace. The result of each job is the square of its number."""
    jobs, seconds = int(os.environ["JOBS"]), float(os.environ["SPREAD_SECONDS"])
    began = time.monotonic()
    for number in range(jobs):
        time.sleep(max(0, began + seconds * number / jobs - time.monotonic()))
        try:
            enqueue(number)
        except Exception:  # noqa: BLE001 (each library has errors of its own)
            # The job is not acknowledged, so it may or may not run.
            traceback.print_exc()
        else:
            record("acknowledged", str(number), number * number)


def record(file: str, name: str, result: int) -> int:
    with open(file, "a") as output:
        output.write(f"{name} {result}\n")
    return result


def check(stored_result: Callable[[str], object]) -> None:
    """Compares each stored result with the expected one, and waits while it is None."""
    for line in Path("acknowledged").read_text().splitlines():
        name, expected = line.split()
        if (result := stored_result(name)) is None:
            print(f"waiting for the result of job {name}", flush=True)
            while (result := stored_result(name)) is None:
                time.sleep(0.1)
        if result != int(expected):
            raise SystemExit(f"job {name} has the stored result {result!r}, not {expected}")
