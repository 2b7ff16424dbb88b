"""Access to a running node, and to DuckDB, for the scripts of this directory.

The environment variable BRECCIA names the binary, and BRECCIA_SERVER the node.
"""

import contextlib
import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import duckdb
import pyarrow

Row = tuple[Any, ...]
Result = TypeVar("Result")


def run(*arguments: str | Path, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Runs a command of the binary, which must end with this exit code."""
    command = [os.environ["BRECCIA"], *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == code, ended
    return ended


def query(sql: str) -> list[Row]:
    """Returns the rows of a query, with the exact values of its Arrow result."""
    connection = http.client.HTTPConnection(os.environ["BRECCIA_SERVER"])
    headers = {"content-type": "application/json", "accept": "application/vnd.apache.arrow.stream"}
    connection.request("POST", "/v1/sql", json.dumps({"sql": sql}).encode(), headers)
    response = connection.getresponse()
    body = response.read()
    connection.close()
    assert response.status == 200, (sql, body)
    return rows_of(pyarrow.ipc.open_stream(body).read_all())


def request(method: str, path: str, body: Any = None, status: int = 200) -> Any:
    """Sends a REST request with a JSON body, and returns the JSON of its response."""
    connection = http.client.HTTPConnection(os.environ["BRECCIA_SERVER"])
    encoded = None if body is None else json.dumps(body).encode()
    connection.request(method, path, encoded, {"content-type": "application/json"})
    response = connection.getresponse()
    content = response.read()
    assert response.status == status, (method, path, response.status, content)
    return json.loads(content)


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not is_so():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def running(*arguments: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a Python program, and kills it at the end of the block."""
    with subprocess.Popen([sys.executable, *arguments]) as process:
        try:
            yield process
            assert process.poll() is None, f"{arguments[0]} has exited"
        finally:
            process.kill()


def rows_of(table: Any) -> list[Row]:
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


def types_of(table: str) -> dict[str, str]:
    columns = json.loads(run("table", "describe", table, "--json").stdout)["columns"]
    return {column["name"]: column["type"] for column in columns}


def values_of(table: str) -> list[Any]:
    """Returns the JSON values of a table in key order, with fractions as the text that is stored."""
    lines = run("export", table, "--rows-only", "--latest").stdout.splitlines()
    return [json.loads(line, parse_float=str)["value"] for line in lines]


def open_duckdb() -> duckdb.DuckDBPyConnection:
    """Opens an in-memory database that downloads nothing."""
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute("set enable_progress_bar = false")
    return database


def timed(work: Callable[[], Result]) -> tuple[Result, float]:
    """Returns the result of `work`, and the seconds that it took."""
    began = time.perf_counter()
    return work(), time.perf_counter() - began
