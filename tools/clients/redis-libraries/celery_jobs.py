"""Celery's workload: retries, countdowns, priorities, chords and the Redis result backend."""

import sys
from typing import Any

from celery import Celery, chord

import workload

CHORD_EVERY = 500
CHORD_PARTS = 20

app = Celery("jobs", broker=workload.URL, backend=workload.URL)
app.conf.task_acks_late = True


def square(task: Any, number: int) -> int:
    if workload.fails_once(number) and task.request.retries == 0:
        raise task.retry(exc=workload.PlannedFailure(), countdown=1)
    return workload.record("done", str(number), number * number)


def double(number: int) -> int:
    return 2 * number


def total(parts: list[int], name: str) -> int:
    return workload.record("done", name, sum(parts))


square_task = app.task(square, name="square", bind=True)
double_task = app.task(double, name="double")
total_task = app.task(total, name="total")


def enqueue(number: int) -> None:
    if number % CHORD_EVERY == CHORD_EVERY // 10:
        name, parts = f"chord-{number}", range(number, number + CHORD_PARTS)
        chord(double_task.s(part) for part in parts)(total_task.s(name).set(task_id=name))
        workload.record("acknowledged", name, 2 * sum(parts))
    square_task.apply_async(
        (number,),
        task_id=str(number),
        countdown=1 if workload.is_delayed(number) else None,
        priority=0 if workload.is_urgent(number) else 6,
    )


def stored_result(name: str) -> object:
    meta = app.backend.get_task_meta(name)
    return meta["result"] if meta["status"] in ("SUCCESS", "FAILURE") else None


match sys.argv[1]:
    case "produce":
        workload.produce(enqueue)
    case "work":
        app.worker_main(["--quiet", "worker", "--concurrency", "2", "--loglevel", "warning"])
    case "check":
        workload.check(stored_result)
