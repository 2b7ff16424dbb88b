"""Checks advisory locks on three nodes, also while one of them is paused or killed."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import psycopg

from postgres_cluster import NODES, USER, Cluster, secured_cluster, wait_until
from postgres_drivers import Connection, column, connect, failing

POOL = ThreadPoolExecutor(8)


def main() -> None:
    with secured_cluster() as cluster:
        cluster.run("grant", USER, "read,write,manage", "counter")
        with connect(cluster.url(0)) as connection:
            connection.execute("create table counter (id int primary key, n int)")
            connection.execute("insert into counter values (1, 0)")
        for check in (
            check_scopes,
            check_waits,
            check_deadlock,
            check_operators,
            check_exclusion,
            check_failures,
        ):
            with connections(cluster) as (a, b, c):
                check(cluster, a, b, c)
            print(f"{check.__name__}: passed", flush=True)


@contextmanager
def connections(cluster: Cluster) -> Iterator[list[Connection]]:
    with ExitStack() as stack:
        yield [stack.enter_context(connect(cluster.url(node))) for node in NODES]


def value(connection: Connection, call: str) -> Any:
    return column(connection, f"select {call}")[0]


def is_free(connection: Connection, key: str) -> bool:
    return bool(value(connection, f"pg_try_advisory_xact_lock({key})"))


def waiting(connection: Connection, call: str, watcher: Connection) -> Future[Any]:
    """Starts a call, and returns once it waits for a lock."""
    result = POOL.submit(value, connection, call)
    event = "select wait_event from pg_stat_activity where pid = %s"
    pid = connection.info.backend_pid
    wait_until(f"{call} waits", lambda: column(watcher, event, pid) == ["advisory"])
    return result


def check_scopes(_: Cluster, a: Connection, b: Connection, c: Connection) -> None:
    a.execute("select pg_advisory_lock(1), pg_advisory_lock(1), pg_advisory_lock_shared(0, 1)")
    assert (
        value(c, "pg_try_advisory_lock_shared(0, 1)") and value(c, "pg_advisory_unlock_all()") == ""
    )
    for is_held in (True, True, False):
        assert is_free(b, "1") != is_held
        assert value(a, "pg_advisory_unlock(1)") == is_held
    assert not is_free(b, "0, 1")
    a.execute("discard all", prepare=False)
    assert is_free(b, "0, 1")

    for step in ("begin", "select pg_advisory_xact_lock(2)", "savepoint s"):
        a.execute(step)
    a.execute("select pg_advisory_xact_lock(2), pg_advisory_xact_lock(3), pg_advisory_lock(4)")
    assert not value(a, "pg_advisory_unlock(2)")
    with failing("22012"):
        value(a, "1 / 0")
    assert [is_free(b, key) for key in "234"] == [False, True, False]
    a.execute("rollback")
    assert [is_free(b, key) for key in "234"] == [True, True, False]
    assert column(b, "select pg_try_advisory_xact_lock(id + 3) from counter") == [False]
    a.close()
    wait_until("the lock ends with its connection", lambda: is_free(b, "4"))


def check_waits(_: Cluster, a: Connection, b: Connection, c: Connection) -> None:
    value(a, "pg_advisory_lock_shared(-1)")
    for setting, state in (("lock_timeout", "55P03"), ("statement_timeout", "57014")):
        with failing(state), b.transaction():
            b.execute(f"set local {setting} = '300ms'")
            value(b, "pg_advisory_lock(-1)")
    writer = waiting(b, "pg_advisory_lock(-1)", c)
    assert not value(c, "pg_try_advisory_lock_shared(-1)"), "it would overtake the writer"
    locks = "select classid, objid, objsubid, mode, granted from pg_locks order by granted"
    name = (2**32 - 1, 2**32 - 1, 1)
    assert c.execute(locks).fetchall() == [
        (*name, "ExclusiveLock", False),
        (*name, "ShareLock", True),
    ]
    assert value(c, f"pg_blocking_pids({b.info.backend_pid})") == [a.info.backend_pid]
    # A holder goes ahead of those who wait for it.
    value(a, "pg_advisory_lock(-1)")
    reader = waiting(c, "pg_advisory_lock_shared(-1)", a)
    value(a, "pg_advisory_unlock_all()")
    writer.result(60)
    assert not reader.done() and value(b, "pg_advisory_unlock(-1)")
    reader.result(60)


def check_deadlock(_: Cluster, a: Connection, b: Connection, c: Connection) -> None:
    for key, connection in enumerate((a, b), 10):
        connection.execute("begin")
        value(connection, f"pg_advisory_xact_lock({key})")
    first = waiting(a, "pg_advisory_xact_lock(11)", c)
    with failing("40P01"):
        value(b, "pg_advisory_xact_lock(10)")
    first.result(60)


def check_operators(cluster: Cluster, a: Connection, b: Connection, c: Connection) -> None:
    """Finds an idle transaction that blocks others, and ends it from the command line."""
    a.execute("begin")
    value(a, "pg_advisory_xact_lock(15)")
    holder, waiter = a.info.backend_pid, b.info.backend_pid
    result = waiting(b, "pg_advisory_lock(15)", c)
    listed = json.loads(cluster.run("connections", "--json"))["connections"]
    states = [(it["process_id"], it["state"], it["blocked_by"]) for it in listed[:2]]
    assert states == [(holder, "idle in transaction", []), (waiter, "active", [holder])], listed
    assert "select pg_advisory_lock(15)" in cluster.run("connections")

    def findings() -> str:
        doctor = [os.environ["BRECCIA"], "doctor", f"--server={cluster.directory}/0/admin.sock"]
        return subprocess.run(doctor, capture_output=True, text=True, check=False).stdout

    wait_until("doctor names the holder", lambda: f"connection {holder}" in findings())
    cluster.run("connections", f"--cancel={waiter}")
    with failing("57014"):
        result.result(60)
    slow = json.loads(cluster.run("slow", "--json", "--limit=1000"))["requests"]
    statement = "select pg_advisory_lock(?)"
    assert next(it for it in slow if it["statement"] == statement)["stages"][0]["stage"] == "lock"
    result = waiting(b, "pg_advisory_lock(15)", c)
    cluster.run("connections", f"--terminate={holder}")
    result.result(60)
    with failing("57P01"):
        a.execute("commit")


def check_exclusion(cluster: Cluster, *connections: Connection) -> None:
    """Increments a counter in two statements, while its lock's shard is split and changes leaders."""

    def increment(connection: Connection) -> None:
        for _ in range(15):
            with connection.transaction():
                value(connection, "pg_advisory_xact_lock(20)")
                count = value(connection, "n from counter")
                connection.execute("update counter set n = %s where id = 1", [count + 1])

    running = [POOL.submit(increment, it) for it in connections]
    for shard in range(3):
        cluster.run("split", f"s{shard}")
    for result in running:
        result.result(120)
    assert value(connections[0], "n from counter") == 45


def check_failures(cluster: Cluster, a: Connection, b: Connection, c: Connection) -> None:
    value(c, "pg_advisory_lock(30)")
    c.execute("begin")
    c.execute("update counter set n = -1 where id = 1")
    cluster.processes[2].send_signal(signal.SIGSTOP)
    began = time.monotonic()
    value(b, "pg_advisory_lock(30)")
    assert time.monotonic() - began >= 5, "a short silence must not cost a node its locks"
    cluster.processes[2].send_signal(signal.SIGCONT)
    try:
        c.execute("commit")
    except psycopg.OperationalError as error:
        assert "advisory locks" in str(error), error
    assert value(a, "n from counter") == 45

    wait_until("the node has returned", lambda: cluster.accepts_clients(2))
    cluster.processes[1].kill()
    a.execute("set lock_timeout = '200ms'")

    def locks() -> bool:
        with suppress(psycopg.errors.LockNotAvailable):
            return bool(value(a, "pg_advisory_lock(30)") == "")
        return False

    wait_until("short waits free the lock of a dead node", locks)


if __name__ == "__main__":
    main()
