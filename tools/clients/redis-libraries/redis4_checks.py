"""Checks of the job queues that require an older redis-py. checks.py describes how they run."""

import asyncio
import os
import sys
from importlib import import_module

import arq
import tasktiger
from arq.connections import RedisSettings
from redis import Redis

URL = os.environ["REDIS_URL"]


async def square(_context: object, number: int) -> int:
    return number * number


async def run_arq_job() -> None:
    pool = await arq.create_pool(RedisSettings.from_dsn(URL))
    job = await pool.enqueue_job("square", 7)
    await arq.Worker([square], redis_pool=pool, burst=True).main()
    assert (result := await job.result()) == 49, result


def store_square(number: int) -> None:
    """Stores the result in Redis, because TaskTiger runs a task in a child process."""
    Redis.from_url(URL).rpush("tasktiger-results", number * number)


def run_tasktiger_job() -> None:
    connection = Redis.from_url(URL, decode_responses=True)
    tiger = tasktiger.TaskTiger(connection=connection, setup_structlog=True)
    # Workers import the function by name, which rules out `__main__`.
    tiger.delay(import_module("redis4_checks").store_square, args=(7,))
    assert (queues := tiger.get_queue_stats()) == {"default": {"queued": 1}}, queues
    tasktiger.Worker(tiger).run(once=True)
    assert (results := connection.lrange("tasktiger-results", 0, -1)) == ["49"], results
    assert (queues := tiger.get_queue_stats()) == {}, queues


if __name__ == "__main__":
    match sys.argv[1]:
        case "arq":
            asyncio.run(run_arq_job())
        case "tasktiger":
            run_tasktiger_job()
        case name:
            sys.exit(f"unknown check: {name}")
