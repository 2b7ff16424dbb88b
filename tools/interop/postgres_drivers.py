"""Checks sign-in, permissions, writes, cancellation and failover with drivers on three nodes."""

import asyncio
import contextlib
import json
import socket
import struct
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from ipaddress import IPv4Address
from select import select
from typing import Any

import asyncpg
import psycopg

from postgres_cluster import NODES, PASSWORD, USER, Cluster, secured_cluster, wait_until

Connection = psycopg.Connection[tuple[Any, ...]]
TABLES = "select tablename from pg_tables where schemaname = 'public' order by 1"
PROTOCOL_VERSION = 3 << 16
CANCEL_REQUEST = 80877102


def main() -> None:
    with secured_cluster() as cluster:
        for check in (
            check_values,
            check_sign_in,
            check_permissions,
            check_writes,
            check_schema_changes,
            check_cancellation,
            check_activity,
            check_records,
            check_modes,
            check_failover,
        ):
            check(cluster)
            print(f"{check.__name__}: passed", flush=True)


def connect(url: str) -> Connection:
    return psycopg.connect(url, autocommit=True, prepare_threshold=0)


def column(connection: Connection, query: str, *parameters: Any) -> list[Any]:
    return [row[0] for row in connection.execute(query, parameters)]


@contextlib.contextmanager
def failing(expected: str) -> Iterator[None]:
    """Expects an error with this SQLSTATE or text. libpq has no SQLSTATE for a failed sign-in."""
    try:
        yield
    except psycopg.Error as error:
        assert expected in f"{error.sqlstate} {error}", (error.sqlstate, error)
    else:
        raise AssertionError(f"expected the error {expected}")


def check_values(cluster: Cluster) -> None:
    lookup = (
        "select customer, amount, price, weight, paid, due, details from orders where _key = %s"
    )
    row = ("zoë", 3, Decimal("19.90"), 0.1, True, date(2026, 2, 28), {"n": [1]})
    for node in NODES:
        with connect(cluster.url(node)) as connection:
            for binary in (False, True):
                assert connection.execute(lookup, ["a"], binary=binary).fetchall() == [row]

    async def aggregate() -> list[Any]:
        async with asyncpg.create_pool(cluster.url(1), min_size=1) as pool:
            query = "select sum(amount), max(price * 2) from orders where amount <> all($1)"
            return list(await pool.fetchrow(query, [7, 8]))

    assert asyncio.run(aggregate()) == [2**63 + 2, Decimal("39.80")]


def check_sign_in(cluster: Cluster) -> None:
    token = cluster.run("token", USER)
    for options in ({"password": token}, {"sslnegotiation": "direct"}, {"sslmode": "disable"}):
        with connect(cluster.url(0, **options)) as connection:
            assert column(connection, "select current_user") == [USER]
    for user, password in ((USER, "another-password"), ("admin", token), ("nobody", PASSWORD)):
        with failing("wrong or no longer valid"):
            connect(cluster.url(0, user=user, password=password))
    with connect(cluster.url(0, password=token)) as connection:
        cluster.run("token", USER, "--revoke", token.removeprefix("brc_")[:16])
        with failing("28000"):
            connection.execute(TABLES)
        assert connection.closed


def check_permissions(cluster: Cluster) -> None:
    cluster.run("table", "create", "salaries", "--column=n:integer")
    cluster.run("put", "salaries", "own/1", '{"n": 1}')
    lookup = "select n from salaries where _key = %s"
    with connect(cluster.url(1)) as connection:
        assert column(connection, TABLES) == ["Customers", "orders"]
        cluster.run("grant", USER, "read", "salaries", "--prefix=own/")
        assert column(connection, TABLES) == ["Customers", "orders", "salaries"]
        assert column(connection, lookup, "own/1") == [1]
        assert column(connection, "select sum(n) from salaries where _key like %s", "own/%") == [1]
        with failing("42501"):
            column(connection, lookup, "other/1")
        with failing("42501"):
            column(connection, "select sum(n) from salaries")
        with (
            failing("42501"),
            psycopg.connect(cluster.url(1)) as other,
            other.cursor("open") as cursor,
        ):
            # The result has several batches, and the connection holds only the first.
            cursor.execute(
                "select repeat(_key, 40000) || i from salaries, generate_series(1, 20) i"
                " where _key = 'own/1'"
            )
            assert cursor.fetchone()
            cluster.run("revoke", USER, "read", "salaries", "--prefix=own/")
            cursor.fetchall()
        with failing("42P01"):
            column(connection, lookup, "own/1")


def check_writes(cluster: Cluster) -> None:
    cluster.run("grant", USER, "read,write,manage", "stock")
    take = "update stock set n = n - %s where id = %s returning n"
    with connect(cluster.url(0, target_session_attrs="read-write")) as connection:
        connection.execute("create table stock (id int primary key, n int check (n >= 0))")
        with connection.cursor().copy("copy stock from stdin") as copy:
            copy.write("1\t3\n2\t5\n")
        for node in NODES:
            with connect(cluster.url(node)) as other:
                assert column(other, take, 1, 1) == [2 - node]
        with failing("23514"):
            connection.execute("update stock set n = n - 1")
        with failing("42501"):
            connection.execute("delete from orders")
        with failing("23514"), connection.transaction():
            assert column(connection, take, 1, 2) == [4]
            column(connection, take, 5, 2)
        connection.execute("set default_transaction_read_only = on")
        with failing("25006"):
            column(connection, take, 1, 2)
        assert column(connection, "select n from stock order by id") == [0, 5]


def check_schema_changes(cluster: Cluster) -> None:
    cluster.run("grant", USER, "read", "events")
    warnings: list[str | None] = []
    with connect(cluster.url(2)) as connection:
        connection.add_notice_handler(lambda notice: warnings.append(notice.severity))
        cluster.run("table", "create", "events", "--column=n:integer")
        cluster.run("put", "events", "a", '{"n": 1, "m": "text"}')
        assert connection.execute("select * from events").fetchall() == [("a", 1)]
        cluster.run("table", "alter", "events", "--column=m:integer")
        with failing("0A000"):
            connection.execute("select * from events")
        with failing("22000"):
            connection.execute("select m from events")
        with failing("22000"):
            connection.execute("select m from events where _key = %s", ["a"])
        assert warnings == []
        connection.execute("set breccia.skip_unfit_rows = on")
        assert column(connection, "select m from events") == []
        assert column(connection, "select m from events where _key = %s", "a") == []
        assert warnings == ["WARNING", "WARNING"], warnings


def check_cancellation(cluster: Cluster) -> None:
    """Cancels through another node, as behind a load balancer. No driver reveals its cancel key."""

    def open_socket(node: int) -> socket.socket:
        host, port = cluster.addresses[node]["postgres"].split(":")
        return socket.create_connection((host, int(port)), timeout=60)

    def send(to: socket.socket, kind: bytes, body: bytes) -> None:
        to.sendall(kind + struct.pack("!i", len(body) + 4) + body)

    with open_socket(1) as client, client.makefile("rb") as input:

        def receive(wanted: bytes) -> bytes:
            while True:
                kind, length = struct.unpack("!ci", input.read(5))
                body = input.read(length - 4)
                if kind == wanted:
                    return body
                assert kind != b"E", body

        def cancel() -> bool:
            with open_socket(2) as other:
                send(other, b"", struct.pack("!i", CANCEL_REQUEST) + key)
                other.recv(1)
            return bool(select([client], [], [], 0)[0])

        names = f"user\0{USER}\0database\0breccia\0\0".encode()
        send(client, b"", struct.pack("!i", PROTOCOL_VERSION) + names)
        receive(b"R")
        send(client, b"p", f"{PASSWORD}\0".encode())
        key = receive(b"K")
        receive(b"Z")
        send(client, b"Q", b"select pg_sleep(600)\0")
        wait_until("the statement has ended", cancel)
        assert b"C57014\0" in receive(b"E")


def check_activity(cluster: Cluster) -> None:
    """Sees and interrupts the connections to other nodes, within the user's permissions."""
    admin = {"user": "admin", "password": cluster.run("token", "admin")}
    listing = "select usename, state, query from pg_stat_activity where application_name = 'seen'"
    with (
        connect(cluster.url(0)) as watcher,
        connect(cluster.url(1, application_name="seen")) as own,
        connect(cluster.url(2, application_name="seen", **admin)) as other,
        ThreadPoolExecutor(1) as pool,
    ):

        def seen() -> list[tuple[Any, ...]]:
            return watcher.execute(f"{listing} order by usename = current_user").fetchall()

        other.execute("begin")
        sleep = "select pg_sleep(600)"
        sleeping = pool.submit(own.execute, sleep)
        wait_until("the statement runs", lambda: seen() == [(USER, "active", sleep)])
        assert other.execute(f"{listing} and usename = %s", [USER]).fetchall() == seen()
        address = "select client_addr from pg_stat_activity where pid = pg_backend_pid()"
        assert watcher.execute(address, binary=True).fetchall() == [(IPv4Address("127.0.0.1"),)]
        cluster.run("grant", USER, "observe")
        assert seen()[0] == ("admin", "idle in transaction", "<insufficient privilege>")

        cancel, terminate = "select pg_cancel_backend(%s)", "select pg_terminate_backend(%s, 60000)"

        def is_canceled() -> bool:
            assert column(watcher, cancel, own.info.backend_pid) == [True]
            return sleeping.done()

        wait_until("the statement is canceled", is_canceled)
        with failing("57014"):
            sleeping.result()
        pid = other.info.backend_pid
        for signal in (cancel, terminate):
            with failing("42501"):
                column(watcher, signal, pid)
        cluster.run("grant", USER, "operate")
        assert column(watcher, terminate, pid) == [True]
        assert seen() == [(USER, "idle", sleep)]
        assert column(watcher, terminate, pid) == [False]
        with failing("57P01"):
            other.execute("commit")
    cluster.run("revoke", USER, "observe,operate")
    changes = (cluster.directory / "0/audit/changes.ndjson").read_text()
    assert f"terminate connection {pid} of admin" in changes, changes


def check_records(cluster: Cluster) -> None:
    for node, action in ((0, "sign in"), (1, "read salaries")):
        lines = (cluster.directory / f"{node}/audit/refusals.ndjson").read_text().splitlines()
        refusals = [(it["user"], it["from"], it["action"]) for it in map(json.loads, lines)]
        assert (USER, "127.0.0.1", action) in refusals, refusals
    slow = json.loads(cluster.run("slow", "--json", "--limit=1000"))["requests"]
    assert (USER, "select pg_sleep(?)") in [(it["user"], it["statement"]) for it in slow], slow
    request = urllib.request.Request(f"http://{cluster.addresses[0]['http']}/metrics")
    request.add_header("authorization", f"Bearer {cluster.run('token', 'admin')}")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        samples = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines())
    for name in ("statement_seconds_count", "errors_total", "sent_bytes_total"):
        assert int(samples[f"breccia_postgres_{name}"]) > 0, name


def check_modes(cluster: Cluster) -> None:
    cluster.run("secure", "mixed")
    with connect(cluster.url(0)) as connection:
        assert "salaries" not in column(connection, TABLES)
    with connect(cluster.url(0, user="guest", password="")) as connection:
        assert "salaries" in column(connection, TABLES)
        cluster.run("secure", "required")
        with failing("28000"):
            connection.execute(TABLES)


def check_failover(cluster: Cluster) -> None:
    url = cluster.url(*NODES)
    count = "select count(*) from orders"
    with connect(url) as connection, connect(cluster.url(1)) as survivor:
        assert column(connection, count) == [4]
        cluster.processes[0].kill()
        cluster.processes[0].wait()
        with contextlib.suppress(psycopg.OperationalError):
            connection.execute(count)
        assert connection.broken
        # A node rejects new connections while it has no leader. This query waits for the elections.
        assert column(survivor, count) == [4]
        silent = "select count(*) from pg_stat_activity where backend_type = 'unreachable node'"
        assert column(survivor, silent) == [1]
    wait_until("another node has a leader", lambda: cluster.accepts_clients(1))
    with connect(url) as connection:
        assert column(connection, count) == [4]
        for process in cluster.processes[1:]:
            process.terminate()
        assert select([connection], [], [], 60)[0]
        with failing("57P01"):
            connection.execute(count)


if __name__ == "__main__":
    main()
