"""Checks change feeds and table replacement with DuckDB, stock gRPC and the manual's Python code."""

import contextlib
import functools
import importlib
import json
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc

from node import open_duckdb, query, request, run, running, wait_until
from rounds import round_of, writing_rounds

ROOT = Path(__file__).parents[2]
NODE = os.environ["BRECCIA_SERVER"]
SUMMARY = "select min(day), max(day), count(*), sum(price) from {}"
duck = open_duckdb()


def write_day(day: int) -> str:
    """Writes a directory as a Spark job does. Each day lacks some rows of the day before."""
    Path(f"day-{day}").mkdir()
    for part in range(2):
        rows = f"""
            select id, {day} as day, (id % 97 + {day})::decimal(9, 2) as price
            from range({day} * 100, 3000 + {day} * 150) as ids(id) where id % 2 = {part}
        """
        duck.execute(f"copy ({rows}) to 'day-{day}/part-0000{part}.parquet'")
    Path(f"day-{day}/_SUCCESS").touch()
    return f"day-{day}"


def exported_rows() -> dict[str, Any]:
    shutil.rmtree("exported", ignore_errors=True)
    run("export", "offers", "--format", "parquet", "--values", "--to", "exported")
    return dict(duck.sql("select _key, _value::text from 'exported/*.parquet'").fetchall())


def rows_in(database: str) -> dict[str, Any]:
    with contextlib.closing(sqlite3.connect(database, timeout=30)) as copy:
        exists = copy.execute("select 1 from sqlite_schema where name = 'rows'").fetchone()
        return dict(copy.execute("select key, value from rows")) if exists else {}


def wait_for_copies() -> None:
    rows = exported_rows()
    wait_until("the copy through REST has the table's rows", lambda: rows_in("rest.db") == rows)
    wait_until("the copy through gRPC has the table's rows", lambda: rows_in("grpc.db") == rows)


def prepare_consumers() -> None:
    shutil.copy(ROOT / "examples/clients/sqlite_copy.py", ".")
    protos = ROOT / "crates/api/proto"
    files = [protos / f"breccia/v1/{name}.proto" for name in ["changes", "key_value"]]
    options = [f"-I{protos}", "--python_out=.", "--grpc_python_out=."]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *files], check=True)


@contextlib.contextmanager
def consumers() -> Iterator[None]:
    """Runs the program of the manual, and two gRPC consumers that share the table."""
    grpc_copy = Path(__file__).with_name("grpc_copy.py")
    with (
        running("sqlite_copy.py", f"http://{NODE}/v1/tables/offers/changes", "rest.db"),
        running(grpc_copy, "offers", "1/2", "grpc.db"),
        running(grpc_copy, "offers", "2/2", "grpc.db"),
    ):
        yield


def check_daily_loads() -> None:
    """The SQLite copies follow publishes, a rollback and writes, across kills."""
    run("table", "create", "offers", "--changes", "1h")
    with consumers():
        for day in [1, 2]:
            run("import", "offers", write_day(day), "--key", "{id}", "--replace")
            expected = duck.sql(SUMMARY.format(f"'day-{day}/*.parquet'")).fetchall()
            assert query(SUMMARY.format("offers")) == expected
            wait_for_copies()
        request("POST", "/v1/tables/offers/rollback", {})
    expected = duck.sql(SUMMARY.format("'day-1/*.parquet'")).fetchall()
    assert query(SUMMARY.format("offers")) == expected
    for number in range(1, 4):
        with consumers():
            # Later changes then arrive as changes, and not within an initial copy.
            if number == 1:
                wait_for_copies()
            for step in range(100):
                request("PUT", f"/v1/tables/offers/rows/{step * 37}", {"day": number})
            request("DELETE", f"/v1/tables/offers/rows?from={number}5&to={number}9")
            request("DELETE", f"/v1/tables/offers/rows/{number}00")
    with consumers():
        wait_for_copies()


def check_refill() -> None:
    """The SQLite copy skips a dead node, and its readers see only whole loads, across a kill."""
    keys = range(24)
    run("table", "create", "wide", "--changes", "1h")

    def load(table: str, letter: str) -> None:
        for key in keys:  # The rows are large, so that a copy takes several pages.
            request("PUT", f"/v1/tables/{table}/rows/{letter}{key}", letter * 200_000)

    def shows(*loads: str) -> bool:
        """Asserts that readers see one of the loads, and returns whether it is the last."""
        allowed = [{f"{letter}{key}" for key in keys if letter} for letter in loads]
        seen = set(rows_in("wide.db"))
        assert seen in allowed, seen
        return seen == allowed[-1]

    def is_refilling() -> bool:
        with contextlib.closing(sqlite3.connect("wide.db", timeout=30)) as copy:
            return bool(copy.execute("select 1 from held limit 1").fetchall())

    load("wide", "a")
    request("POST", "/v1/tables/wide/stage", {}, status=201)
    load("wide:next", "b")
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))  # It does not listen, so it refuses connections.
        nodes = [f"127.0.0.1:{dead.getsockname()[1]}", NODE]
        urls = [f"http://{node}/v1/tables/wide/changes" for node in nodes]
        with running("sqlite_copy.py", *urls, "wide.db"):
            wait_until("the first load is copied", lambda: shows("", "a"))
            request("POST", "/v1/tables/wide/publish", {})
            wait_until("the refill has begun", lambda: shows("a", "b") or is_refilling())
    with running("sqlite_copy.py", urls[1], "wide.db"):
        wait_until("the second load is copied", lambda: shows("a", "b"))


def check_transactions() -> None:
    """The readers of the SQLite copy see only whole transactions, across kills."""
    run("table", "create", "pairs", "--changes", "1h")
    program = ["sqlite_copy.py", f"http://{NODE}/v1/tables/pairs/changes", "pairs.db"]
    seen = {0}

    def shows_rounds(count: int) -> bool:
        seen.add(round_of(rows_in("pairs.db")))
        return len(seen) > count

    with writing_rounds("pairs") as written:
        for count in [5, 10, 15]:
            with running(*program):
                wait_until("the copy advances", functools.partial(shows_rounds, count))
    with running(*program):
        wait_until("the copy is current", lambda: round_of(rows_in("pairs.db")) == written[-1])


def check_grpc() -> None:
    sys.path.insert(0, ".")
    messages = importlib.import_module("breccia.v1.changes_pb2")
    stubs = importlib.import_module("breccia.v1.changes_pb2_grpc")
    with grpc.insecure_channel(NODE) as channel:
        follow, copy = stubs.ChangesStub(channel).Follow, {}
        for part in ["1/2", "2/2"]:
            for page in follow(messages.FollowRequest(table="offers", part=part, initial=True)):
                for row in (change.put.row for change in page.changes):
                    assert row.key.decode() not in copy
                    copy[row.key.decode()] = row.value.decode()
                if page.caught_up:
                    break
        assert copy == exported_rows()
        try:
            next(follow(messages.FollowRequest(table="offers", since_micros=1)))
            raise AssertionError("the changes of 1970 were returned")
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.OUT_OF_RANGE, error


def check_stream() -> None:
    url = f"http://{NODE}/v1/tables/offers/changes"
    streaming = urllib.request.Request(url, headers={"accept": "application/x-ndjson"})
    with urllib.request.urlopen(streaming, timeout=60) as lines:
        cursor = json.loads(next(lines))["cursor"]
        request("PUT", "/v1/tables/offers/rows/new", 1)
        changes = next(page["changes"] for page in map(json.loads, lines) if page["changes"])
        assert [(it["type"], it["key"], it["value"]) for it in changes] == [("put", "new", "1")]
        assert request("GET", f"/v1/tables/offers/changes?cursor={cursor}")["changes"] == changes
        assert "changes_ms" not in request("DELETE", "/v1/tables/offers/feed")
        last = next(line for line in map(json.loads, lines) if "error" in line)
        assert last["error"]["code"] == "feed-changed", last
    assert request("PUT", "/v1/tables/offers/feed", {"retention_ms": 9000})["changes_ms"] == 9000
    request("POST", "/v1/tables/offers/changes", {"cursor": cursor}, status=409)
    request("GET", "/v1/tables/offers/changes?since_micros=1", status=410)


def check_queries_during_publishes() -> None:
    """A self-join never fails or mixes loads, although a column changes its type."""
    join = "select count(*), count(distinct a.load), count(distinct b.v) from j a join j b on true"
    results: list[Any] = []

    def publish(number: int) -> None:
        kind, value = ("integer", number) if number % 2 else ("text", f"v{number}")
        columns = [{"name": "load", "type": "integer"}, {"name": "v", "type": kind}]
        request("POST", "/v1/tables/j/stage", {"options": {"columns": columns}}, status=201)
        for key in range(8):
            request("PUT", f"/v1/tables/j:next/rows/{key}", {"load": number, "v": value})
        request("POST", "/v1/tables/j/publish", {})

    def publish_all() -> None:
        for number in range(1, 25 if "BRECCIA_THOROUGH" in os.environ else 11):
            publish(number)
        results.append("published")

    publish(0)
    publisher = threading.Thread(target=publish_all)
    publisher.start()
    while publisher.is_alive():
        assert query(join) == [(64, 1, 1)]
    assert results == ["published"]


if __name__ == "__main__":
    prepare_consumers()
    check_daily_loads()
    check_refill()
    check_transactions()
    check_grpc()
    check_stream()
    check_queries_during_publishes()
