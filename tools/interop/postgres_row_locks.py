"""Checks row locks on three nodes: exclusion, queues, deadlocks, and the ways to end a wait."""

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import TypeVar

import psycopg

from postgres_cluster import NODES, USER, secured_cluster, wait_until
from postgres_drivers import Connection, column, connect, failing

CLIENTS = 8
WAITERS = 200
DEADLOCK_SECONDS_MAX = 3
RELEASE_SECONDS_MAX = 10
PATIENCE_SECONDS = 60
INCREMENT = "update t set n = n + 1 where id = 1"
POOL = ThreadPoolExecutor(WAITERS)
Result = TypeVar("Result")


def main() -> None:
    with secured_cluster() as cluster:
        for table in ("t", "booking"):
            cluster.run("grant", USER, "read,write,manage", table)
        run_checks([cluster.url(node) for node in NODES])


def run_checks(urls: Sequence[str]) -> None:
    """Gives each check the rows 1 to 100 of `t` with `n` at 0, and no bookings."""
    with connect(urls[0]) as connection:
        connection.execute("create table t (id int primary key, n int)")
        connection.execute("create table booking (id int primary key, room int)")
        for check in (
            check_room_is_booked_once,
            check_key_share_leaves_no_orphan,
            check_subquery_loses_no_increment,
            check_increments_never_fail,
            check_jobs_are_claimed_once,
            check_deadlock_across_shards,
            check_deadlock_with_advisory_lock,
            check_lock_timeout,
            check_vanished_client,
            check_wait_is_listed_and_canceled,
            check_many_waiters,
        ):
            connection.execute("delete from booking")
            connection.execute("delete from t")
            connection.execute("insert into t select id, 0 from generate_series(1, 100) id")
            with connections(urls, 3) as (a, b, c):
                check(urls, a, b, c)
            print(f"{check.__name__}: passed", flush=True)


@contextmanager
def connections(urls: Sequence[str], count: int) -> Iterator[list[Connection]]:
    """Closes the connections without a commit, which would wait for a running statement."""
    with ExitStack() as stack:
        opened = [connect(urls[at % len(urls)]) for at in range(count)]
        for connection in opened:
            stack.callback(connection.close)
            connection.execute(f"set statement_timeout = '{PATIENCE_SECONDS}s'")
        yield opened


def begin(connection: Connection, *statements: str) -> None:
    for statement in ("begin", *statements):
        connection.execute(statement)


def blockers(connection: Connection, watcher: Connection) -> list[int]:
    return list(column(watcher, "select pg_blocking_pids(%s)", connection.info.backend_pid)[0])


def waiting(connection: Connection, statement: str, watcher: Connection) -> Future[int]:
    """Starts a statement, and returns the future of its row count once it waits for a lock."""
    count = POOL.submit(lambda: connection.execute(statement).rowcount)
    wait_until(f"{statement} waits", lambda: count.done() or bool(blockers(connection, watcher)))
    assert not count.done(), f"{statement} did not wait: {count.result()}"
    return count


def in_parallel(urls: Sequence[str], work: Callable[[Connection], Result]) -> list[Result]:
    with connections(urls, CLIENTS) as clients:
        return list(POOL.map(work, clients))


def counter(connection: Connection) -> int:
    return int(column(connection, "select n from t where id = 1")[0])


def check_room_is_booked_once(_: object, a: Connection, b: Connection, c: Connection) -> None:
    book = "insert into booking select %s, 1 where not exists (select from booking where room = 1)"
    for lock in ("select id from t where id = 1 for update", INCREMENT):
        begin(a, lock)
        begin(b)
        locked = waiting(b, lock, c)
        assert a.execute(book, [1]).rowcount == 1
        a.execute("commit")
        assert locked.result() == 1 and b.execute(book, [2]).rowcount == 0
        b.execute("commit")
        assert column(c, "delete from booking returning id") == [1]


def check_key_share_leaves_no_orphan(
    _: object, a: Connection, b: Connection, c: Connection
) -> None:
    begin(a, "select id from t where id = 1 for key share")
    assert c.execute(INCREMENT).rowcount == 1, "an update of another column does not wait"
    begin(b)
    deleted = waiting(b, "delete from t where id = 1", c)
    a.execute("insert into booking values (1, 1)")
    a.execute("commit")
    assert deleted.result() == 1
    b.execute("delete from booking where room = 1")
    b.execute("commit")
    assert column(c, "select id from booking") == []


def check_subquery_loses_no_increment(
    _: object, a: Connection, b: Connection, c: Connection
) -> None:
    begin(a, "update t set n = (select n from t where id = 1) + 1 where id = 1")
    incremented = waiting(b, INCREMENT, c)
    a.execute("commit")
    assert incremented.result() == 1 and counter(c) == 2


def check_increments_never_fail(urls: Sequence[str], a: Connection, *_: Connection) -> None:
    def increment(client: Connection) -> None:
        for turn in range(25):
            with client.transaction():
                if turn % 2:
                    client.execute(f"{INCREMENT} returning n")
                else:
                    [count] = column(client, "select n from t where id = 1 for update")
                    client.execute("update t set n = %s where id = 1", [count + 1])

    in_parallel(urls, increment)
    assert counter(a) == CLIENTS * 25


def check_jobs_are_claimed_once(urls: Sequence[str], a: Connection, *_: Connection) -> None:
    next_job = "select id from t where n = 0 order by id limit 1 for update skip locked"

    def work(worker: Connection) -> list[int]:
        done: list[int] = []
        while True:
            if len(done) % 2:
                jobs = column(
                    worker, f"update t set n = n + 1 where id = ({next_job}) returning id"
                )
            else:
                with worker.transaction():
                    if jobs := column(worker, next_job):
                        worker.execute("update t set n = n + 1 where id = %s", jobs)
            if not jobs:
                return done
            done += jobs

    assert sorted(job for done in in_parallel(urls, work) for job in done) == list(range(1, 101))
    assert column(a, "select distinct n from t") == [1]


def deadlock(a: Connection, b: Connection, watcher: Connection, locks: tuple[str, str]) -> None:
    """Takes two locks in opposite orders. One transaction must fail, and the other commit."""
    begin(a, locks[0])
    begin(b, locks[1])
    first = waiting(a, locks[1], watcher)
    began = time.monotonic()
    second = POOL.submit(b.execute, locks[0])
    errors = [it for it in (first.exception(), second.exception()) if it]
    seconds = time.monotonic() - began
    assert [type(it) for it in errors] == [psycopg.errors.DeadlockDetected], errors
    assert seconds < DEADLOCK_SECONDS_MAX, seconds
    assert {it.execute("commit").statusmessage for it in (a, b)} == {"COMMIT", "ROLLBACK"}


def check_deadlock_across_shards(urls: Sequence[str], a: Connection, *_: Connection) -> None:
    """Runs several deadlocks at once, because two given rows can be in the same shard."""

    def between(key: int) -> None:
        update = "update t set n = n + 1 where id = {}".format
        with connections(urls, 3) as (first, second, watcher):
            deadlock(first, second, watcher, (update(key), update(key + 50)))

    list(POOL.map(between, range(1, 7)))
    assert column(a, "select n from t where n > 0") == [1] * 12


def check_deadlock_with_advisory_lock(
    _: object, a: Connection, b: Connection, c: Connection
) -> None:
    deadlock(a, b, c, (INCREMENT, "select pg_advisory_xact_lock(1)"))
    assert counter(c) == 1


def check_lock_timeout(_: object, a: Connection, b: Connection, c: Connection) -> None:
    begin(a, INCREMENT)
    b.execute("set lock_timeout = '200ms'")
    for statement in (INCREMENT, "select n from t where id = 1 for share", "delete from t"):
        with failing("55P03"):
            b.execute(statement)
        with failing("55P03"), b.transaction():
            b.execute(statement)
    with failing("55P03"), b.transaction():
        b.execute("lock table t in share mode")
    a.execute("commit")
    assert c.execute("select count(*), sum(n) from t").fetchall() == [(100, 1)]


def check_vanished_client(_: object, a: Connection, b: Connection, c: Connection) -> None:
    begin(a, "update t set n = 50")
    incremented = waiting(b, INCREMENT, c)
    with socket.fromfd(a.fileno(), socket.AF_INET, socket.SOCK_STREAM) as transport:
        transport.shutdown(socket.SHUT_RDWR)
    assert incremented.result(RELEASE_SECONDS_MAX) == 1
    assert sum(column(c, "select n from t for update")) == 1


def check_wait_is_listed_and_canceled(
    _: object, a: Connection, b: Connection, c: Connection
) -> None:
    holder, waiter = a.info.backend_pid, b.info.backend_pid
    begin(a, INCREMENT)
    incremented = waiting(b, INCREMENT, c)
    assert blockers(b, c) == [holder]
    locks = "select pid, mode, granted from pg_locks where locktype = 'transactionid'"
    listed = c.execute(locks).fetchall()
    assert {(holder, "ExclusiveLock", True), (waiter, "ShareLock", False)} <= set(listed), listed
    event = "select wait_event_type, wait_event from pg_stat_activity where pid = %s"
    assert c.execute(event, [waiter]).fetchall() == [("Lock", "transactionid")]
    assert column(c, "select pg_cancel_backend(%s)", waiter) == [True]
    with failing("57014"):
        incremented.result(RELEASE_SECONDS_MAX)
    a.execute("commit")
    assert column(c, "select n from t where id = 1 for update") == [1]
    wait_until("no lock is listed", lambda: not column(c, locks))


def check_many_waiters(urls: Sequence[str], a: Connection, b: Connection, _: Connection) -> None:
    def increment(client: Connection) -> int:
        with client.transaction():
            return int(column(client, f"{INCREMENT} returning n")[0])

    begin(a, INCREMENT)
    with connections(urls, WAITERS) as clients:
        counts = POOL.map(increment, clients)
        blocked = "select count(*) from pg_stat_activity where wait_event_type = 'Lock'"
        wait_until("all clients wait", lambda: column(b, blocked) == [WAITERS])
        assert counter(b) == 0, "reads continue meanwhile"
        a.execute("commit")
        assert sorted(counts) == list(range(2, WAITERS + 2))


if __name__ == "__main__":
    main()
