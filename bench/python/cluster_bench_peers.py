"""Three servers of MongoDB, etcd or Redis, for cluster_bench.py."""

import abc
import contextlib
import os
import socket
import struct
import subprocess

from failures import NotYet, require, retry
from postgres_bench_clusters import SERVERS, Setup
from postgres_server import START_SECONDS_MAX, output_of
from scale_proxy import NODE_HOST

OP_MSG = 2013
# The caller's settings could make etcd join another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}


def addresses(*ports: int) -> str:
    return ",".join(f"{NODE_HOST}:{port}" for port in ports)


class Peer(contextlib.ExitStack, abc.ABC):
    """Empty servers, which are killed at the end of a `with` block."""

    program: str

    def __init__(self, setup: Setup) -> None:
        super().__init__()
        self.setup = setup
        self.ports = range(setup.port, setup.port + SERVERS)
        self.processes: list[subprocess.Popen[bytes]] = []

    def open(self) -> str:
        """Starts the servers, and returns their target for `breccia bench`."""
        print(" ", output_of(self.program, "--version").splitlines()[0])
        for port in self.ports:
            folder = self.setup.folder / str(port)
            folder.mkdir()
            command = [self.program, *self.flags(port)]
            with open(folder / "log", "wb") as log:
                server = subprocess.Popen(
                    command, cwd=folder, env=ENVIRONMENT, stdout=log, stderr=log
                )
            self.processes.append(self.enter_context(server))
            self.callback(server.kill)
        return self.form()

    @abc.abstractmethod
    def flags(self, port: int) -> list[str]: ...

    @abc.abstractmethod
    def form(self) -> str:
        """Waits until the servers replicate, and returns their target."""

    def log(self, port: int) -> str:
        return (self.setup.folder / str(port) / "log").read_text(errors="replace")

    def check_running(self) -> None:
        for port, process in zip(self.ports, self.processes, strict=False):
            require(process.poll() is None, f"{self.program} has exited: {self.log(port)[-400:]}")

    def until_logged(self, text: str, *ports: int) -> None:
        """Reads the logs, because a port could belong to another program."""

        def check() -> None:
            self.check_running()
            is_logged = all(text in self.log(port) for port in ports)
            require(is_logged, f"{self.program} has not logged '{text}'", NotYet)

        retry(check, START_SECONDS_MAX)


class Redis(Peer):
    program = "redis-server"

    def flags(self, port: int) -> list[str]:
        flags = (
            f"--bind {NODE_HOST} --port {port} --appendonly yes --appendfsync always"
            " --auto-aof-rewrite-percentage 0 --repl-diskless-sync-delay 0"
        )
        if port != self.ports[0]:
            flags += f" --replicaof {NODE_HOST} {self.ports[0]}"
            self.until_logged("Ready to accept connections", self.ports[0])
        return [*flags.split(), "--save", ""]

    def form(self) -> str:
        # A replica logs writes only once it has rewritten its log after the first copy.
        self.until_logged("AOF rewrite finished successfully", *self.ports[1:])
        return f"resp+wait://{addresses(self.ports[0])}"


class Etcd(Peer):
    program = "etcd"

    def flags(self, port: int) -> list[str]:
        peers = {it: f"http://{addresses(it + SERVERS)}" for it in self.ports}
        return [
            f"--name={port}",
            f"--listen-client-urls=http://{addresses(port)}",
            f"--advertise-client-urls=http://{addresses(port)}",
            f"--listen-peer-urls={peers[port]}",
            f"--initial-advertise-peer-urls={peers[port]}",
            f"--initial-cluster={','.join(f'{name}={url}' for name, url in peers.items())}",
            f"--quota-backend-bytes={8 << 30}",
        ]

    def form(self) -> str:
        self.until_logged("ready to serve client requests", *self.ports)
        return f"etcd://{addresses(*self.ports)}"


class Mongo(Peer):
    program = "mongod"

    def flags(self, port: int) -> list[str]:
        return [
            f"--bind_ip={NODE_HOST}",
            f"--port={port}",
            "--nounixsocket",
            "--dbpath=.",
            "--replSet=bench",
            f"--wiredTigerCacheSizeGB={self.setup.memory_mebibytes / 1024}",
            "--slowms=10000",
        ]

    def form(self) -> str:
        self.until_logged("mongod startup complete", *self.ports)
        primary = self.ports[0]
        members = [
            {"_id": number, "host": addresses(port), "priority": int(port == primary)}
            for number, port in enumerate(self.ports)
        ]
        command = bson({"replSetInitiate": {"_id": "bench", "members": members}, "$db": "admin"})
        header = struct.Struct("<5ix")
        with socket.create_connection((NODE_HOST, primary), START_SECONDS_MAX) as server:
            server.sendall(header.pack(header.size + len(command), 0, 0, OP_MSG, 0) + command)
            reply = server.recv(4096)
        require(reply and b"errmsg" not in reply, f"the replica set was rejected: {reply!r}")
        self.until_logged("database writes are now permitted", primary)
        self.until_logged('"newState":"SECONDARY"', *self.ports[1:])
        return f"mongodb://{addresses(primary)}"


def bson(document: dict[str, object]) -> bytes:
    """Encodes a command, because the server's package has no client."""
    content = b""
    for name, value in document.items():
        key = f"{name}\0".encode()
        if isinstance(value, str):
            text = f"{value}\0".encode()
            content += b"\x02" + key + struct.pack("<i", len(text)) + text
        elif isinstance(value, dict):
            content += b"\x03" + key + bson(value)
        elif isinstance(value, list):
            content += b"\x04" + key + bson({str(at): it for at, it in enumerate(value)})
        else:
            content += b"\x10" + key + struct.pack("<i", value)
    return struct.pack("<i", len(content) + 5) + content + b"\0"
