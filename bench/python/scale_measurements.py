"""The measurements of scale.py. Each verifies its results, and raises Failure if one is wrong."""

import functools
import itertools
import json
import random
import resource
import statistics
import time
import uuid
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from failures import require, retry
from resp import Connection
from scale_cluster import Cluster, Node, Shard, holds, keys_in, start_together

Figures = dict[str, float]

SMALL_NODE = ("--threads=1", "--memory=128MiB")
ONE_OF_THREE = ("--threads=1", "--memory=512MiB")
ZONES = "abc"
RECOVERY_SECONDS_MAX = 30
SAMPLE_ROWS = 20_000
SKEWED_REQUESTS_PER_SECOND = 3_000


@dataclass(frozen=True)
class Sizes:
    nodes: int = 50
    zone_nodes: int = 12
    shards: int = 32
    start_shards: int = 256
    start_many_shards: int = 1_024
    import_rows: int = 10_000_000
    distant_rows: int = 1_000_000
    idle_seconds: int = 30
    skew_seconds: int = 120
    absent_seconds: int = 600
    absent_mebibytes: int = 600


def join(cluster: Cluster, sizes: Sizes) -> Figures:
    """Starts all nodes at once, and then leaves them idle."""
    nodes = [cluster.add(*SMALL_NODE, f"--shards={sizes.shards}") for _ in range(sizes.nodes)]
    began = time.monotonic()
    start_together(nodes)
    figures = {f"{sizes.nodes} nodes ready, s": time.monotonic() - began}
    cluster.until_balanced()
    figures["balanced, s"] = time.monotonic() - began
    figures["processor time of all nodes, s"] = sum(node.processor_seconds() for node in nodes)
    return figures | measure_idle(cluster, sizes)


def idle(cluster: Cluster, sizes: Sizes) -> Figures:
    """Starts one node after another, which older versions need, and then leaves them idle."""
    for _ in range(sizes.nodes):
        start_together([cluster.add(*SMALL_NODE, f"--shards={sizes.shards}")])
    cluster.until_balanced()
    return measure_idle(cluster, sizes)


def measure_idle(cluster: Cluster, sizes: Sizes) -> Figures:
    time.sleep(sizes.idle_seconds / 2)  # The nodes delete the replicas that have moved.
    before = {node: node.processor_seconds() for node in cluster.nodes}
    time.sleep(sizes.idle_seconds)
    used = [node.processor_seconds() - seconds for node, seconds in before.items()]
    retry(cluster.check_balanced, RECOVERY_SECONDS_MAX)
    import_rows(cluster, SAMPLE_ROWS)
    return {
        "mean idle node, % of a core": 100 * statistics.mean(used) / sizes.idle_seconds,
        "busiest idle node, % of a core": 100 * max(used) / sizes.idle_seconds,
    }


def start(cluster: Cluster, shards: int) -> Figures:
    """Starts a new node with many shards, kills it, and starts it again."""
    node = cluster.add(*SMALL_NODE, f"--shards={shards}")
    began = time.monotonic()
    start_together([node])
    figures = {
        f"{shards} shards ready, s": time.monotonic() - began,
        "processor time, s": node.processor_seconds(),
    }
    led = sum(1 for shard in node.data_shards() if shard["leader"])
    require(led == shards, f"{led} of {shards} shards have a leader")
    import_rows(cluster, SAMPLE_ROWS)
    node.kill()
    start_together([node])
    figures["processor time of a restart, s"] = node.processor_seconds()
    check_rows(node, SAMPLE_ROWS)
    return figures


def lose_zones(cluster: Cluster, sizes: Sizes, order: Callable[[list[str]], list[str]]) -> Figures:
    """Starts the nodes one by one in some order of their zones, and kills each zone in turn."""
    members: dict[str, list[Node]] = {zone: [] for zone in ZONES}
    zones = order([ZONES[number % len(ZONES)] for number in range(sizes.zone_nodes)])
    print(f"  the zones start in the order {''.join(zones)}", flush=True)
    for zone in zones:
        node = cluster.add(*SMALL_NODE, f"--shards={sizes.shards}", f"--zone={zone}")
        members[zone].append(node)
        start_together([node])
    cluster.until_balanced()
    import_rows(cluster, SAMPLE_ROWS)
    figures = {}
    for zone, killed in members.items():
        retry(cluster.check_meta_voters_stay, RECOVERY_SECONDS_MAX)
        shards = cluster.nodes[0].data_shards()
        began = time.monotonic()
        for node in killed:
            node.running().kill()
        for node in killed:
            node.kill()
        until_working([node for node in cluster.nodes if node not in killed], shards)
        figures[f"all works without zone {zone}, s"] = time.monotonic() - began
        start_together(killed)
        cluster.until_balanced()
    return figures


def until_working(nodes: list[Node], shards: list[Shard]) -> None:
    """Waits for a query, a new table and a write to each shard, and then for readiness."""
    attempts: list[Callable[[], object]] = [
        lambda: check_rows(nodes[-1], SAMPLE_ROWS),
        lambda: nodes[0].request("POST", "/v1/tables", {"name": f"t{uuid.uuid4().hex}"}),
    ]
    for shard, node in zip(shards, itertools.cycle(nodes)):
        path = f"/v1/tables/redis/rows/{next(keys_in(shard))}"
        attempts.append(functools.partial(node.request, "PUT", path, "written"))
    with ThreadPoolExecutor(len(attempts)) as pool:
        list(pool.map(lambda attempt: retry(attempt, RECOVERY_SECONDS_MAX), attempts))
    for node in nodes:
        retry(node.check_ready, RECOVERY_SECONDS_MAX)


def local_import(cluster: Cluster, sizes: Sizes) -> Figures:
    cluster.add("--memory=1GiB", "--shards=8")
    cluster.form()
    return import_rows(cluster, sizes.import_rows)


def distant_import(cluster: Cluster, sizes: Sizes) -> Figures:
    return form_distant(cluster, 0.070) | import_rows(cluster, sizes.distant_rows)


def distant_backup(cluster: Cluster, _: Sizes) -> Figures:
    """Makes a backup beside a writer, and reads its rows back."""
    store = [f"--backup-url={cluster.folder / 'backups'}", "--backup-key=none"]
    figures = form_distant(cluster, 0.150, *store)
    import_rows(cluster, SAMPLE_ROWS)
    node = cluster.nodes[0]
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(node.run, "backup", "now", "--json")
        slowest = 0.0
        while not running.done():
            slowest = max(slowest, time_write(node, uuid.uuid4().hex))
    backup = json.loads(running.result())
    lines = node.run("backup", "export", "items", "--rows-only", *store).splitlines()
    ids = sorted(json.loads(line)["value"]["id"] for line in lines)
    require(ids == list(range(SAMPLE_ROWS)), f"the backup's {len(ids)} rows are not the table's")
    return figures | {
        "backup, s": backup["duration_millis"] / 1000,
        "writes held, ms": backup["writes_held_millis"],
        "slowest write, ms": 1000 * slowest,
    }


def form_distant(cluster: Cluster, round_trip: float, *flags: str) -> Figures:
    """Forms three nodes, and confirms that no write is faster than their round trip."""
    nodes = [cluster.add(*ONE_OF_THREE, "--shards=8", *flags) for _ in range(3)]
    cluster.separate(round_trip)
    cluster.form()
    fastest = min(time_write(nodes[0], next(keys_in(shard))) for shard in nodes[0].data_shards())
    require(fastest >= round_trip, f"a write took {fastest:.3f} s, so it has bypassed the proxy")
    return {"fastest write, ms": 1000 * fastest}


def time_write(node: Node, key: str) -> float:
    began = time.monotonic()
    node.request("PUT", f"/v1/tables/redis/rows/{key}", "written")
    return time.monotonic() - began


def skew(cluster: Cluster, sizes: Sizes) -> Figures:
    """Increments each of many keys once a second. At first, one node leads all their shards."""
    node, *_ = [cluster.add(*ONE_OF_THREE, "--shards=8") for _ in range(3)]
    cluster.form()
    shards = node.data_shards()
    busiest = statistics.mode(shard["leader"] for shard in shards)
    hot = [shard for shard in shards if shard["leader"] == busiest]
    each = SKEWED_REQUESTS_PER_SECOND // len(hot)
    keys = [key for shard in hot for key in itertools.islice(keys_in(shard), each)]
    connection = Connection(node.resp)
    rounds = 0
    unbalanced_until = 0.0
    began = time.monotonic()
    while time.monotonic() - began < sizes.skew_seconds:
        rounds += 1
        for reply in connection.pipeline([("INCR", key) for key in keys]):
            require(reply.text == b"%d" % rounds, f"increment {rounds} returned {reply}")
        sleep_until(began + rounds)
        if largest_share(node.data_shards(), keys) > 0.5:
            unbalanced_until = time.monotonic() - began
    shards = node.data_shards()
    share = largest_share(shards, keys)
    if sizes.skew_seconds >= Sizes.skew_seconds:
        require(share <= 0.5, f"one node still has {share:.0%} of the requests")
    return {
        "requests/s": rounds * len(keys) / (time.monotonic() - began),
        f"busiest node after {sizes.skew_seconds} s, %": 100 * share,
        "last time that a node had over half, s": unbalanced_until,
        "shards at the end": len(shards),
    }


def largest_share(shards: list[Shard], keys: list[str]) -> float:
    led = Counter(shard["leader"] for shard in shards for key in keys if holds(shard, key))
    require(led.total() == len(keys), "the shards do not cover each key exactly once")
    return max(led.values()) / len(keys)


def catch_up(cluster: Cluster, sizes: Sizes) -> Figures:
    """Writes to one shard while a node is down, moves the leader, and starts the node again."""
    first, second, absent = [cluster.add(*ONE_OF_THREE, "--shards=1") for _ in range(3)]
    cluster.form()
    if "\n  maintenance " in first.run("--help"):
        first.run("maintenance", "start", absent.id(), "--for", "1h")

    def snapshots() -> float:
        return sum(node.metric("breccia_snapshots_sent_total") for node in (first, second))

    before = snapshots()
    absent.kill()
    retry(lambda: time_write(first, "0-0"), RECOVERY_SECONDS_MAX)
    connection = Connection(first.resp)
    began = time.monotonic()
    for mebibyte in range(sizes.absent_mebibytes):
        writes = [("SET", f"{mebibyte}-{part}", random.randbytes(64 << 10)) for part in range(16)]
        for reply in connection.pipeline(writes):
            require(reply.text == b"OK", f"a write failed: {reply}")
        sleep_until(began + sizes.absent_seconds * (mebibyte + 1) / sizes.absent_mebibytes)
    # The entries must now come from the log of a former follower.
    leader = first.data_shards()[0]["leader"]
    first.run("step-down", leader)
    began = time.monotonic()
    start_together([absent])
    cluster.until_balanced()
    took = time.monotonic() - began
    copies = snapshots() - before
    first.run("check")
    rows = absent.query_row("select count(*) as total from redis")["total"]
    require(rows == 16 * sizes.absent_mebibytes, f"the table has {rows} rows")
    require(copies == 0, f"the node caught up in {took:.1f} s, but from {copies:.0f} snapshots")
    missed = f"{sizes.absent_mebibytes} MiB in {sizes.absent_seconds} s"
    return {f"caught up with {missed}, s": took}


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


def import_rows(cluster: Cluster, rows: int) -> Figures:
    """Times a whole import command through the first node, and checks the rows through the last."""
    file = csv_file(cluster.folder.parent, rows)
    nodes_before = sum(node.processor_seconds() for node in cluster.nodes)
    command_before = processor_seconds_of_commands()
    began = time.monotonic()
    output = cluster.nodes[0].run("import", "items", file, "--key={id}", "--json")
    took = time.monotonic() - began
    nodes_after = sum(node.processor_seconds() for node in cluster.nodes)
    require(json.loads(output)["rows"] == rows, f"the import of {rows} rows reports {output}")
    check_rows(cluster.nodes[-1], rows)
    return {
        f"{rows:,} rows, rows/s": rows / took,
        "processor time of the command, s": processor_seconds_of_commands() - command_before,
        "processor time of the nodes, s": nodes_after - nodes_before,
    }


def processor_seconds_of_commands() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@functools.cache
def csv_file(folder: Path, rows: int) -> Path:
    path = folder / f"{rows}.csv"
    with path.open("w") as file:
        file.write("id,name,amount\n")
        file.writelines(f"{row},item-{row % 9973},{3 * row}\n" for row in range(rows))
    return path


def check_rows(node: Node, rows: int) -> None:
    found = node.query_row("select count(*) as total, sum(amount) as amount from items")
    expected = {"total": rows, "amount": 3 * rows * (rows - 1) // 2}
    is_equal = all(str(found[name]) == str(value) for name, value in expected.items())
    require(is_equal, f"the table has {found}, not {expected}")
