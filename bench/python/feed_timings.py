"""The clients of bench/pipelines.sh."""

import asyncio
import json
import os
import resource
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from statistics import median, quantiles

from node import open_duckdb, request, run

HOST, PORT = os.environ["BRECCIA_SERVER"].split(":")
RATE = 1000
WRITERS = 50


async def write_steadily(port: int, seconds: int, value: str) -> dict[str, float]:
    """Writes RATE distinct Redis keys a second, and returns when each was acknowledged."""
    acknowledged: dict[str, float] = {}
    began = time.monotonic()

    async def writer(first: int) -> None:
        responses, requests = await asyncio.open_connection(HOST, port)
        for number in range(first, RATE * seconds, WRITERS):
            await asyncio.sleep(began + number / RATE - time.monotonic())
            key = f"{number % 100:02}/{number}"
            requests.write(f"SET {key} {value}\r\n".encode())
            response = await responses.readline()
            assert response == b"+OK\r\n", response
            acknowledged[key] = time.monotonic()

    await asyncio.gather(*map(writer, range(WRITERS)))
    print(f"  {len(acknowledged) / (time.monotonic() - began):.0f} writes/s for {seconds} s")
    return acknowledged


async def open_feed(query: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    response, request = await asyncio.open_connection(HOST, PORT, limit=4 << 20)
    # A response to HTTP/1.0 is not divided into chunks.
    head = f"GET /v1/tables/redis/changes?{query} HTTP/1.0\r\nhost: {HOST}\r\n"
    request.write(f"{head}accept: application/x-ndjson\r\n\r\n".encode())
    status = await response.readuntil(b"\r\n\r\n")
    assert b" 200 " in status, status
    return response, request


async def keys_of(response: asyncio.StreamReader) -> AsyncIterator[str]:
    while True:
        for change in json.loads(await response.readline())["changes"]:
            yield change["key"]


async def latency(port: int) -> None:
    print("the delay from the acknowledgment of a write to its arrival at a consumer:")
    run("table", "alter", "redis", "--changes", "1h")
    (response, _request), seconds = await open_feed(""), 20
    writing = asyncio.create_task(write_steadily(port, seconds, "x" * 100))
    arrived: dict[str, float] = {}
    async for key in keys_of(response):
        arrived[key] = time.monotonic()
        if len(arrived) == RATE * seconds:
            break
    delays = [1000 * (arrived[key] - at) for key, at in (await writing).items()]
    print(f"  median {median(delays):.1f} ms, p99 {quantiles(delays, n=100)[-1]:.1f} ms")


async def consumers(port: int) -> None:
    print("1,000 consumers: 700 read 1 % of the keys each, and 300 ask for all but never read:")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    run("table", "alter", "redis", "--changes", "1h")
    stalled, seconds = [await open_feed("") for _ in range(300)], 30
    for _, connection in stalled:
        assert isinstance(connection.transport, asyncio.ReadTransport)
        connection.transport.pause_reading()
    feeds = [await open_feed(f"prefix={number % 100:02}/") for number in range(700)]

    async def consume(response: asyncio.StreamReader) -> None:
        keys: set[str] = set()
        async for key in keys_of(response):
            assert key not in keys
            keys.add(key)
            if len(keys) == RATE * seconds // 100:
                return

    consuming = asyncio.gather(*(consume(response) for response, _ in feeds))
    await write_steadily(port, seconds, "x" * 1000)
    written_at = time.monotonic()
    await consuming
    print(f"  the 700 had all their changes {time.monotonic() - written_at:.1f} s later")


async def publish(*ports: int) -> None:
    print("the slowest read through any of three nodes with 64 shards, in 5 switches each:")
    latencies: list[float] = []

    async def reader(port: int) -> None:
        responses, requests = await asyncio.open_connection(HOST, port)
        for number in range(sys.maxsize):
            began = time.monotonic()
            path = f"/v1/tables/t/rows/{number % 1000}"
            requests.write(f"GET {path} HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
            head = await responses.readuntil(b"\r\n\r\n")
            assert b" 200 " in head, head
            await responses.readexactly(int(head.split(b"content-length: ")[1].split()[0]))
            latencies.append(time.monotonic() - began)
            await asyncio.sleep(0.002)

    async def slowest_during(action: str) -> float:
        latencies.clear()
        await asyncio.to_thread(request, "POST", f"/v1/tables/t/{action}", {})
        await asyncio.sleep(0.5)
        return 1000 * max(latencies)

    def stage(rows: int) -> None:
        with tempfile.NamedTemporaryFile(suffix=".parquet") as file:
            query = f"select id, md5(id::text) as text from range({rows}) as ids(id)"
            open_duckdb().execute(f"copy ({query}) to '{file.name}' (use_tmp_file false)")
            run("table", "stage", "t")
            run("import", "t:next", file.name, "--key", "{id}")

    stage(1000)
    run("table", "publish", "t")
    readers = [asyncio.create_task(reader(port)) for port in ports]
    for rows in [1000, 1_000_000]:
        slowest: dict[str, list[float]] = {"publish": [], "rollback": []}
        for _ in range(5):
            await asyncio.to_thread(stage, rows)
            slowest["publish"].append(await slowest_during("publish"))
        for _ in range(5):
            await asyncio.to_thread(stage, 1000)
            await slowest_during("publish")
            slowest["rollback"].append(await slowest_during("rollback"))
        for action, times in slowest.items():
            print(
                f"  {action}, {rows} rows: median {median(times):.0f} ms, max {max(times):.0f} ms"
            )
    assert not any(task.done() for task in readers), readers


if __name__ == "__main__":
    numbers = list(map(int, sys.argv[2:]))
    match sys.argv[1]:
        case "latency":
            asyncio.run(latency(*numbers))
        case "consumers":
            asyncio.run(consumers(*numbers))
        case _:
            asyncio.run(publish(*numbers))
