"""Clusters of processes on the loopback interface."""

import binascii
import contextlib
import http.client
import itertools
import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from failures import Failure, NotYet, require, retry
from scale_proxy import NODE_HOST, PROXY_HOST, delaying

Shard = dict[str, Any]

SLOTS = 16_384
REPLICAS = 3
FORM_SECONDS_MAX = 300
COMMAND_SECONDS_MAX = 900
# The caller's settings would change the nodes, or direct commands to another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("BRECCIA_")}


def holds(shard: Shard, key: str) -> bool:
    slot = binascii.crc_hqx(key.encode(), 0) % SLOTS
    return bool(shard["slot_first"] <= slot <= shard["slot_last"])


def keys_in(shard: Shard) -> Iterator[str]:
    keys = (f"key-{number}" for number in itertools.count())
    return (key for key in keys if holds(shard, key))


class Node:
    """A node with three consecutive ports, which is not running until it is started."""

    def __init__(self, binary: Path, folder: Path, port: int, flags: Sequence[str]) -> None:
        self.binary = binary
        self.folder = folder
        self.http = port
        self.resp = port + 1
        self.peer = port + 2
        self.flags = list(flags)
        self.process: subprocess.Popen[bytes] | None = None
        folder.mkdir(exist_ok=True)

    def start(self) -> None:
        ports = {"http": self.http, "resp": self.resp, "peer": self.peer}
        addresses = [f"--{name}={NODE_HOST}:{port}" for name, port in ports.items()]
        command = [str(self.binary), "serve", "--data=data", *addresses, *self.flags]
        with open(self.folder / "out", "wb") as out, open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(
                command, cwd=self.folder, env=ENVIRONMENT, stdout=out, stderr=log
            )

    def running(self) -> subprocess.Popen[bytes]:
        if self.process is None or self.process.poll() is not None:
            last = (self.folder / "log").read_text().splitlines()[-1:]
            raise Failure(f"{self.folder.name} has exited: {''.join(last)}")
        return self.process

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def check_ready(self) -> None:
        self.running()
        # Until the node prints this, its port could belong to another program.
        is_serving = "ready" in (self.folder / "out").read_text().split()
        require(is_serving, f"{self.folder.name} is still starting", NotYet)
        self.request("GET", "/health/ready")

    def request(self, method: str, path: str, body: object = None) -> bytes:
        encoded = None if body is None else json.dumps(body).encode()
        connection = http.client.HTTPConnection(NODE_HOST, self.http, timeout=120)
        try:
            connection.request(method, path, encoded, {"content-type": "application/json"})
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise NotYet(f"{method} {path}: {error}") from error
        finally:
            connection.close()
        require(response.status < 300, f"{method} {path}: {content[:300]!r}", NotYet)
        return content

    def get(self, path: str) -> Any:
        return json.loads(self.request("GET", path))

    def id(self) -> str:
        return str(self.get("/v1/status")["id"])

    def data_shards(self) -> list[Shard]:
        return [shard for shard in self.get("/v1/shards")["shards"] if shard["name"] != "meta"]

    def query_row(self, sql: str) -> Any:
        return json.loads(self.request("POST", "/v1/sql", {"sql": sql}))["rows"][0]

    def metric(self, name: str) -> float:
        for line in self.request("GET", "/metrics").decode().splitlines():
            if line.startswith(f"{name} "):
                return float(line.split()[1])
        raise Failure(f"there is no metric {name}")

    def run(self, *arguments: str | Path) -> str:
        """Runs a command of the binary against this node, and returns its output."""
        ended = subprocess.run(
            [self.binary, *arguments],
            cwd=self.folder,
            env=ENVIRONMENT | {"BRECCIA_SERVER": f"{NODE_HOST}:{self.http}"},
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
        output = (ended.stdout + ended.stderr).strip()[-400:]
        require(ended.returncode == 0, f"{arguments[0]} exited with {ended.returncode}: {output}")
        return ended.stdout

    def processor_seconds(self) -> float:
        fields = Path(f"/proc/{self.running().pid}/stat").read_text().rpartition(")")[2].split()
        user, system = fields[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


class Cluster(contextlib.ExitStack):
    """Nodes that join the first one, and that are killed at the end of a `with` block."""

    def __init__(self, binary: Path, folder: Path, port: int) -> None:
        super().__init__()
        self.binary = binary
        self.folder = folder
        self.port = port
        self.nodes: list[Node] = []

    def add(self, *flags: str) -> Node:
        number = len(self.nodes)
        node = Node(self.binary, self.folder / f"node-{number}", self.port + 3 * number, flags)
        if self.nodes:
            node.flags.append(f"--join={NODE_HOST}:{self.nodes[0].peer}")
        self.nodes.append(node)
        self.callback(node.kill)
        return node

    def separate(self, round_trip: float) -> None:
        """Puts a round trip between all nodes, before they start. Clients are beside the first."""
        round_trips = {port: round_trip for node in self.nodes for port in (node.http, node.peer)}
        self.enter_context(delaying(round_trips | {self.nodes[0].http: 0.0}))
        for node in self.nodes:
            # Gossip needs UDP, which the proxy does not forward.
            node.flags += [f"--advertise={PROXY_HOST}", "--membership=static"]

    def form(self) -> None:
        """Starts all nodes at once, and waits until the cluster is balanced."""
        start_together(self.nodes)
        self.until_balanced()

    def until_balanced(self) -> None:
        retry(self.check_balanced, FORM_SECONDS_MAX, pause=1)

    def check_balanced(self) -> None:
        for node in self.nodes:
            node.check_ready()
        first = self.nodes[0]
        plan = json.loads(first.request("POST", "/v1/plan", {}))
        left = len(plan["moves"]) + len(plan["stuck"])
        require(left == 0, f"the plan has {left} moves or stuck shards", NotYet)
        shards = first.get("/v1/shards")["shards"]
        for shard in shards:
            wanted = len(self.nodes) if shard["name"] == "meta" else min(len(self.nodes), REPLICAS)
            lags = [replica["lag"] for replica in shard["replicas"]]
            is_whole = shard["leader"] and lags == [0] * wanted
            require(is_whole, f"the replicas of {shard['name']} lag by {lags}", NotYet)
        data = [shard for shard in shards if shard["name"] != "meta"]
        led = Counter(shard["leader"] for shard in data)
        for shard in data:
            fewest = min(led[replica["node"]] for replica in shard["replicas"])
            is_spread = led[shard["leader"]] <= fewest + 1
            require(is_spread, f"the leader of {shard['name']} leads too many shards", NotYet)

    def check_meta_voters_stay(self) -> None:
        """Watches the meta shard for a few rounds of the driver, as the plan omits its moves."""

        def voters() -> set[str]:
            meta = self.nodes[0].get("/v1/shards")["shards"][-1]
            return {replica["node"] for replica in meta["replicas"] if replica["votes"]}

        before = voters()
        time.sleep(3)
        require(voters() == before, "the voters of the meta shard keep changing", NotYet)


def start_together(nodes: Sequence[Node]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        retry(node.check_ready, FORM_SECONDS_MAX)
