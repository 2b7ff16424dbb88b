"""Seeded tables of every kind, each with a model of what it must contain."""

import base64
import http.client
import json
import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from node import request, run
from resp import Command, Connection

# Most expiry times fall within this many seconds, while the copies are being made.
EXPIRY_SECONDS = 20
NEVER = math.inf
AWKWARD = [b"", b" ", b"007", b"1.0", b"null", b'"', b"a,b\r\n", b"\xff\x00", "é日本".encode()]

Line = dict[str, Any]


class Place(NamedTuple):
    """A row, or one of its members or versions."""

    key: bytes
    member: bytes = b""


class Fact(NamedTuple):
    value: bytes
    # In milliseconds since 1970.
    expires_at: float = NEVER


Facts = dict[Place, Fact]


def now() -> int:
    return int(time.time() * 1000)


def octets(data: bytes) -> Line:
    return {"base64": base64.b64encode(data).decode()}


def from_octets(value: Line | str) -> bytes:
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def field_of(line: Line, name: str) -> bytes:
    """Returns the key, value or state of a line of an export or feed."""
    if f"{name}_base64" in line:
        return base64.b64decode(line[f"{name}_base64"])
    value = line[name]
    return (value if isinstance(value, str) else json.dumps(value)).encode()


def load(table: str, lines: list[Line], query: str = "") -> None:
    connection = http.client.HTTPConnection(os.environ["BRECCIA_SERVER"])
    body = "\n".join(map(json.dumps, lines))
    headers = {"content-type": "application/x-ndjson"}
    connection.request("POST", f"/v1/tables/{table}/import{query}", body, headers)
    summary = json.load(connection.getresponse())
    assert summary.get("rows_written") == len(lines), summary


def scan(table: str, query: str = "") -> Iterator[Line]:
    path = f"/v1/tables/{table}/rows?limit=1000{query}"
    page = request("GET", path)
    yield from page["rows"]
    while cursor := page.get("cursor"):
        page = request("GET", f"{path}&cursor={cursor}")
        yield from page["rows"]


class Data(ABC):
    """The table `source`, and the model `facts`, which never depends on what a node returns."""

    source = "original"
    target = "copy"
    options: tuple[str, ...] = ()
    key_count = 2_500

    def __init__(self, dice: Random) -> None:
        self.dice = dice
        self.facts: Facts = {}
        self.keys = [b"%d/%b" % (it, dice.choice(AWKWARD)) for it in range(self.key_count)]

    def create(self, table: str) -> None:
        run("table", "create", table, *self.options)

    def drop(self, table: str) -> None:
        run("table", "drop", table)

    @abstractmethod
    def write(self, keys: list[bytes]) -> None:
        """Writes random data to these keys."""

    @abstractmethod
    def read(self, table: str) -> Facts:
        """Returns what a table contains."""

    def delete(self, keys: list[bytes]) -> None:
        load(self.source, [{"key": octets(key), "deleted": True} for key in keys])
        self.forget(keys)

    def forget(self, keys: list[bytes]) -> None:
        deleted = set(keys)
        self.facts = {at: fact for at, fact in self.facts.items() if at.key not in deleted}

    def rows(self) -> Facts:
        """Returns the part of the model that a feed delivers."""
        return {at: fact for at, fact in self.facts.items() if not at.member}

    def read_feed(self, rows: dict[bytes, Line]) -> Facts:
        """Returns what a consumer has, given the last put of each key."""
        return {
            Place(key): Fact(self.value_in_feed(line), expires_at)
            for key, line in rows.items()
            if (expires_at := line.get("expires_at", NEVER) / 1000) > now()
        }

    def value_in_feed(self, line: Line) -> bytes:
        return field_of(line, "value")

    def value(self) -> bytes:
        text = self.dice.randbytes(self.dice.choice([4, 40, 120])).hex()
        document = json.dumps({"n": self.dice.getrandbits(70), "text": text})
        return self.dice.choice([self.dice.choice(AWKWARD), text.encode(), document.encode()])

    def expiry(self, probability: float) -> float:
        if self.dice.random() >= probability:
            return NEVER
        seconds = 3_600 if self.dice.random() < 0.2 else EXPIRY_SECONDS
        return now() + self.dice.randrange(1, seconds * 1000)


class Plain(Data):
    def write(self, keys: list[bytes]) -> None:
        lines = []
        for key in keys:
            fact = Fact(self.value(), self.expiry(0.3))
            self.facts[Place(key)] = fact
            line: Line = {"key": octets(key), "value": octets(fact.value)}
            if fact.expires_at != NEVER:
                line["expires_at_micros"] = fact.expires_at * 1000
            lines.append(line)
        load(self.source, lines)

    def read(self, table: str) -> Facts:
        return {
            Place(from_octets(row["key"])): Fact(
                from_octets(row["value"]), row.get("expires_at_micros", NEVER) / 1000
            )
            for row in scan(table)
        }


class Versioned(Plain):
    """Each call of `write` or `delete` is one version. The model has the table as of each."""

    options = ("--kind", "versioned")
    version = 0

    def write(self, keys: list[bytes]) -> None:
        values = {key: self.value() for key in keys}
        self.facts |= {Place(key): Fact(value) for key, value in values.items()}
        self.commit([{"key": octets(key), "value": octets(it)} for key, it in values.items()])

    def delete(self, keys: list[bytes]) -> None:
        for key in keys:
            self.facts.pop(Place(key), None)
        self.commit([{"key": octets(key), "deleted": True} for key in keys])

    def commit(self, lines: list[Line]) -> None:
        self.version += 1
        load(self.source, [line | {"version_micros": self.version} for line in lines])
        self.facts |= {Place(at.key, b"%d" % self.version): it for at, it in self.rows().items()}

    def read(self, table: str) -> Facts:
        return super().read(table) | {
            Place(from_octets(row["key"]), b"%d" % version): Fact(from_octets(row["value"]))
            for version in range(1, self.version + 1)
            for row in scan(table, f"&as_of_micros={version}")
        }


class Sums(Data):
    """A monoid in which an operand that is lost or repeated changes the result."""

    options = ("--monoid", "sum:i64")

    def write(self, keys: list[bytes]) -> None:
        lines: list[Line] = []
        for key in keys:
            operand = self.dice.randrange(-(10**12), 10**12)
            before = int(self.facts.get(Place(key), Fact(b"0")).value)
            self.facts[Place(key)] = Fact(b"%d" % (before + operand))
            lines.append({"key": octets(key), "value": str(operand)})
        load(self.source, lines, "?mode=merge")

    def read(self, table: str) -> Facts:
        return {Place(from_octets(it["key"])): Fact(b"%d" % it["presented"]) for it in scan(table)}

    def read_feed(self, rows: dict[bytes, Line]) -> Facts:
        # Only a node can decode a state.
        states = {key: octets(field_of(line, "state")) for key, line in rows.items()}
        load(self.target, [{"key": octets(key), "encoded_state": it} for key, it in states.items()])
        return self.read(self.target)


class Redis(Data):
    """Strings, and collections of one or many parts. The row of a collection has its type."""

    source = "redis:1"
    target = "redis:2"
    key_count = 180
    TYPES = (b"hash", b"hash", b"list", b"set", b"zset", b"stream", b"string")

    def __init__(self, dice: Random, port: int) -> None:
        super().__init__(dice)
        self.redis = Connection(port)

    def send(self, table: str, commands: list[Command]) -> list[list[bytes]]:
        self.redis.call("select", table.removeprefix("redis:"))
        replies = self.redis.pipeline(commands)
        assert all(it.kind != "-" for it in replies), [it for it in replies if it.kind == "-"]
        return [list(it.leaves()) for it in replies]

    def create(self, table: str) -> None:
        self.send(table, [["set", "k", ""], ["flushdb"]])

    def drop(self, table: str) -> None:
        self.send(table, [["flushdb"]])

    def delete(self, keys: list[bytes]) -> None:
        self.send(self.source, [["del", key] for key in keys])
        self.forget(keys)

    def write(self, keys: list[bytes]) -> None:
        self.delete(keys)
        for key in keys:
            number = self.keys.index(key)
            kind = self.TYPES[number % len(self.TYPES)]
            is_large = number < len(self.TYPES)
            size = self.dice.randint(2_100, 5_000) if is_large else self.dice.choice([1, 3, 20])
            self.send(self.source, list(self.commands(key, kind, size)))

    def commands(self, key: bytes, kind: bytes, size: int) -> Iterator[Command]:
        """Yields the commands that create a key, and adds it to the model."""
        expires_at = self.expiry(0.15)
        self.facts[Place(key)] = Fact(self.value() if kind == b"string" else kind, expires_at)
        # With long values, a large collection spans several requests of an import.
        repeats = self.dice.choice([1, 1, 10])
        members = {b"%d" % it: self.value() * repeats for it in range(1, size + 1)}
        if kind == b"string":
            members = {}
            yield ["set", key, self.facts[Place(key)].value]
        elif kind == b"hash":
            yield ["hset", key, *(word for pair in members.items() for word in pair)]
        elif kind == b"list":
            yield ["rpush", key, *members.values()]
        elif kind == b"set":
            members = {name + value: b"" for name, value in members.items()}
            yield ["sadd", key, *members]
        elif kind == b"zset":
            members = {name: b"%d.5" % self.dice.randint(-99, 99) for name in members}
            yield ["zadd", key, *(word for pair in members.items() for word in reversed(pair))]
        else:
            members = {name + b"-0": value for name, value in members.items()}
            for name, value in members.items():
                yield ["xadd", key, name, "f", value]
        for name, value in members.items():
            # The first field keeps the key alive.
            own = self.expiry(0.05) if kind == b"hash" and name != b"1" else NEVER
            self.facts[Place(key, name)] = Fact(value, min(own, expires_at))
            if own != NEVER:
                yield ["hpexpireat", key, int(own), "fields", 1, name]
        if expires_at != NEVER:
            yield ["pexpireat", key, int(expires_at)]

    def read(self, table: str) -> Facts:
        facts = {}
        for key in (from_octets(row["key"]) for row in scan(table)):
            (kind,), (expiry,) = self.send(table, [["type", key], ["pexpiretime", key]])
            values = self.send(table, [["get", key]])[0] if kind == b"string" else [kind]
            if expiry == b"-2" or not values:
                continue
            expires_at = NEVER if expiry == b"-1" else int(expiry)
            facts[Place(key)] = Fact(values[0], expires_at)
            for name, fact in self.members(table, key, kind).items():
                facts[Place(key, name)] = Fact(fact.value, min(fact.expires_at, expires_at))
        return facts

    def members(self, table: str, key: bytes, kind: bytes) -> dict[bytes, Fact]:
        def words(command: str, *arguments: bytes | str | int) -> list[bytes]:
            return self.send(table, [[command, key, *arguments]])[0]

        def named(items: list[bytes], step: int) -> dict[bytes, Fact]:
            return dict(zip(items[::step], map(Fact, items[step - 1 :: step]), strict=True))

        if kind == b"list":
            return {b"%d" % at: Fact(it) for at, it in enumerate(words("lrange", 0, -1), 1)}
        if kind == b"set":
            return {name: Fact(b"") for name in words("smembers")}
        if kind == b"zset":
            return named(words("zrange", 0, -1, "withscores"), 2)
        if kind == b"stream":
            return named(words("xrange", "-", "+"), 3)
        if kind != b"hash" or not (fields := named(words("hgetall"), 2)):
            return {}
        expiries = words("hpexpiretime", "fields", len(fields), *fields)
        return {
            name: Fact(fact.value, NEVER if expiry == b"-1" else int(expiry))
            for (name, fact), expiry in zip(fields.items(), expiries, strict=True)
            if expiry != b"-2"
        }

    def value_in_feed(self, line: Line) -> bytes:
        return field_of(line["value"], "type") if "version" in line else field_of(line, "value")
