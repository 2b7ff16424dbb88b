"""RQ's workload: retries, scheduled jobs, two queues of different priority, and stored results."""

import sys
from datetime import timedelta

from redis import Redis
from rq import Queue, Retry, SimpleWorker, get_current_job
from rq.job import Job

import workload

RETRIES = 3
RESULT_SECONDS = 86_400

connection = Redis.from_url(workload.URL)
urgent, default = (Queue(name, connection=connection) for name in ("urgent", "default"))


def square(number: int) -> int:
    job = get_current_job()
    if workload.fails_once(number) and job and job.retries_left == RETRIES:
        raise workload.PlannedFailure
    return workload.record("done", str(number), number * number)


def enqueue(number: int) -> Job:
    queue = urgent if workload.is_urgent(number) else default
    # Workers import the function by name, which rules out `__main__`.
    call = ("rq_jobs.square", number)
    name, retry = f"job-{number}", Retry(max=RETRIES, interval=1)
    if workload.is_delayed(number):
        delay = timedelta(seconds=1)
        return queue.enqueue_in(delay, *call, job_id=name, retry=retry, result_ttl=RESULT_SECONDS)
    return queue.enqueue(*call, job_id=name, retry=retry, result_ttl=RESULT_SECONDS)


if __name__ == "__main__":
    match sys.argv[1]:
        case "produce":
            workload.produce(enqueue)
        case "work":
            # The default worker sends the same commands, but spends most of its time on forking.
            worker = SimpleWorker([urgent, default], connection=connection)
            worker.work(with_scheduler=True, logging_level="WARNING")
        case "check":
            workload.check(lambda name: Job.fetch(f"job-{name}", connection).return_value())
