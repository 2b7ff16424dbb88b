"""A TCP proxy that delays data, to imitate distant nodes without privileges or kernel modules.

The proxy acknowledges data at once, so it imitates neither TCP's windows nor its handshake, nor
lost packets.
"""

import asyncio
import contextlib
import functools
import multiprocessing
import socket
import time
from collections.abc import Iterator

NODE_HOST = "127.0.0.1"
PROXY_HOST = "127.0.0.2"
CHUNK_BYTES = 256 << 10
CHUNKS_IN_FLIGHT_MAX = 1024


@contextlib.contextmanager
def delaying(round_trips: dict[int, float]) -> Iterator[None]:
    """Forwards each port of PROXY_HOST to NODE_HOST, and adds that many seconds to a round trip."""
    listeners = {port: socket.create_server((PROXY_HOST, port)) for port in round_trips}
    process = multiprocessing.get_context("fork").Process(
        target=lambda: asyncio.run(serve(listeners, round_trips)), daemon=True
    )
    process.start()
    for listener in listeners.values():
        listener.close()
    try:
        yield
    finally:
        process.kill()
        process.join()


async def serve(listeners: dict[int, socket.socket], round_trips: dict[int, float]) -> None:
    servers = []
    for port, listener in listeners.items():
        handler = functools.partial(relay, port, round_trips[port] / 2)
        servers.append(await asyncio.start_server(handler, sock=listener, limit=CHUNK_BYTES))
    await asyncio.gather(*(server.serve_forever() for server in servers))


async def relay(
    port: int, delay: float, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter
) -> None:
    with contextlib.closing(to_client), contextlib.suppress(OSError):
        from_node, to_node = await asyncio.open_connection(NODE_HOST, port, limit=CHUNK_BYTES)
        await asyncio.gather(copy(from_client, to_node, delay), copy(from_node, to_client, delay))


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter, delay: float) -> None:
    """Writes each chunk `delay` seconds after it was read, and closes the target at the end."""
    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_IN_FLIGHT_MAX)

    async def read() -> None:
        with contextlib.suppress(OSError):
            while chunk := await source.read(CHUNK_BYTES):
                await chunks.put((time.monotonic() + delay, chunk))
        await chunks.put((time.monotonic() + delay, b""))

    reading = asyncio.create_task(read())
    try:
        target.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            due, chunk = await chunks.get()
            await asyncio.sleep(due - time.monotonic())
            if not chunk:
                return
            target.write(chunk)
            await target.drain()
    finally:
        reading.cancel()
        target.close()
