"""A client of the Redis protocol that preserves the exact type of each reply."""

import socket
from collections.abc import Iterator, Sequence
from typing import NamedTuple

Command = Sequence[bytes | str | int]
TIMEOUT_SECONDS = 120


class Reply(NamedTuple):
    """A reply, whose `kind` is its first byte. The items of a map alternate keys and values."""

    kind: str
    text: bytes = b""
    items: tuple["Reply", ...] = ()

    def leaves(self) -> Iterator[bytes]:
        """Yields the strings and numbers of the reply, however deeply they are nested."""
        if self.kind in ("$", ":", ",", "+"):
            yield self.text
        for item in self.items:
            yield from item.leaves()

    def __str__(self) -> str:
        if self.kind in ("*", "~", "%"):
            return f"{self.kind}[{', '.join(map(str, self.items))}]"
        return self.kind + (show(self.text) if self.kind == "$" else repr(self.text)[2:-1])


def show(word: bytes) -> str:
    """Quotes a word, and abbreviates it if it is long."""
    if len(word) > 60:
        return f"{show(word[:12])}..{show(word[-6:])}({len(word)} bytes)"
    return repr(word)[1:]


class Connection:
    """A connection to a port of the loopback interface."""

    def __init__(self, port: int, timeout: float = TIMEOUT_SECONDS) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def call(self, *command: bytes | str | int) -> Reply:
        """Runs a command that must succeed."""
        (reply,) = self.pipeline([command])
        if reply.kind == "-":
            raise SystemExit(f"{command[0]!r} failed: {reply}")
        return reply

    def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        parts = []
        for command in commands:
            parts.append(b"*%d\r\n" % len(command))
            for word in command:
                data = word if isinstance(word, bytes) else str(word).encode()
                parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
        self.socket.sendall(b"".join(parts))
        return [self.read() for _ in commands]

    def read(self) -> Reply:
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, text = chr(line[0]), line[1:-2]
        if kind in "$*" and text == b"-1":
            return Reply(f"{kind}nil")
        if kind in "$=":
            return Reply(kind, self.input.read(int(text) + 2)[:-2])
        if kind in "*~%":
            count = int(text) * (2 if kind == "%" else 1)
            return Reply(kind, items=tuple(self.read() for _ in range(count)))
        return Reply(kind, text)
