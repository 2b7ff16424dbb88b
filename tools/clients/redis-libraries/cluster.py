"""Three nodes on the loopback interface, whose leaders can be killed."""

import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import redis

NODES = range(3)
SLOTS_PER_DATABASE = 1024
WAIT_SECONDS_MAX = 60
# These lie below the ephemeral ports, so that no client takes the port of a node that is down.
PORT_FIRST, PORT_LAST = map(int, (os.environ.get("PORTS") or "20000-31999").split("-"))
ENDPOINTS = ("http", "resp", "peer", "resp-standalone")


class Failure(Exception):
    """The reason why a run failed."""


class Cluster:
    """The processes of the nodes. `kills` and `pauses` count the faults so far."""

    def __init__(self, binary: str, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        ports = free_ports(len(ENDPOINTS) * len(NODES))
        self.ports = {kind: [ports.pop() for _ in NODES] for kind in ENDPOINTS}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.kills = 0
        self.pauses = 0

    def start(self) -> None:
        for node in NODES:
            self.start_node(node)
        self.wait("the shards did not get three replicas", self.is_replicated)

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def start_node(self, node: int) -> None:
        log = self.directory / f"node-{node}.log"
        data = self.directory / f"node-{node}"
        command = [self.binary, "serve", "--data", str(data), "--sentinel-names", "shop"]
        for kind, ports in self.ports.items():
            command += [f"--{kind}", f"127.0.0.1:{ports[node]}"]
        if node > 0:
            command += ["--join", f"127.0.0.1:{self.ports['peer'][0]}"]
        with log.open("ab") as output:
            offset = output.tell()
            self.processes[node] = subprocess.Popen(command, stdout=output, stderr=output)
        self.wait(f"node {node} did not start", lambda: b"\nready\n" in log.read_bytes()[offset:])

    def restart_node(self, node: int) -> None:
        self.kill_node(node)
        self.start_node(node)

    def kill_node(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def url(self, node: int) -> str:
        return f"redis://127.0.0.1:{self.ports['resp'][node]}"

    def standalone_url(self, node: int) -> str:
        return f"redis://127.0.0.1:{self.ports['resp-standalone'][node]}"

    def follower(self, database: int) -> int:
        """Returns a node that does not lead the shard of the database."""
        return (self.await_leader(database, 0) + 1) % len(NODES)

    def kill_leader(self, database: int, spared: int) -> None:
        """Kills the leader of the database's shard, and restarts it once it has been replaced.

        The node `spared` has the clients, and a blocking pop can lose its element if the client's
        own node dies. If that node leads, it is paused until another one does.
        """
        self.check_alive()
        leader = self.await_leader(database, spared)
        if leader == spared:
            self.pauses += 1
            self.processes[spared].send_signal(signal.SIGSTOP)
            try:
                leader = self.await_leader(database, (spared + 1) % len(NODES), other_than=spared)
            finally:
                self.processes[spared].send_signal(signal.SIGCONT)
        self.kill_node(leader)
        self.kills += 1
        self.await_leader(database, spared, other_than=leader)
        self.start_node(leader)

    def await_leader(self, database: int, asked: int, other_than: int | None = None) -> int:
        leader = None

        def is_known() -> bool:
            nonlocal leader
            leader = self.leader(database, asked)
            return leader not in (None, other_than)

        self.wait(f"database {database} got no new leader", is_known)
        assert leader is not None
        return leader

    def leader(self, database: int, asked: int) -> int | None:
        """Returns the leader of the database's shard, as far as the node `asked` knows."""
        try:
            with redis.Redis.from_url(self.url(asked), socket_timeout=2, protocol=2) as client:
                ranges = client.execute_command("CLUSTER", "SLOTS")
        except redis.RedisError:
            return None
        for first, last, (_, port, *_), *_ in ranges:
            if first <= database * SLOTS_PER_DATABASE <= last:
                return self.ports["resp"].index(port)
        return None

    def is_replicated(self) -> bool:
        server = f"127.0.0.1:{self.ports['http'][0]}"
        command = [self.binary, "shards", "--json", "--server", server]
        ended = subprocess.run(command, capture_output=True, check=False)
        return ended.returncode == 0 and all(
            sum(replica["votes"] for replica in shard["replicas"]) == len(NODES)
            for shard in json.loads(ended.stdout)
        )

    def wait(self, failure: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            self.check_alive()
            if time.monotonic() > deadline:
                raise Failure(f"{failure} within {WAIT_SECONDS_MAX} s")
            time.sleep(0.05)

    def check_alive(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"node {node} exited with code {process.returncode}")


def free_ports(count: int) -> list[int]:
    candidates = range(PORT_FIRST, PORT_LAST + 1)
    ports = []
    for port in random.sample(candidates, len(candidates)):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise Failure("no ports are free")
