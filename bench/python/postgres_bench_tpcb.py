"""The measurements of postgres_bench.py that run pgbench's TPC-B transaction."""

import contextlib
import itertools
import random
import re
import threading
import time
from collections import Counter
from functools import partial
from statistics import median

import psycopg

from failures import NotYet, require, retry
from indexes_data import Row
from indexes_measurements import Figures, ratio
from node import timed
from postgres_bench_clusters import Servers
from postgres_bench_run import Run
from postgres_server import output_of
from scale_cluster import COMMAND_SECONDS_MAX, start_together

ACCOUNTS_PER_BRANCH = 100_000
TELLERS_PER_BRANCH = 10
CLIENTS = (1, 32)
TRIES_MAX = 10
STALL_SECONDS_MAX = 60
AMOUNTS = {
    "accounts": "abalance",
    "tellers": "tbalance",
    "branches": "bbalance",
    "history": "delta",
}
# Unlike pgbench, this names the transaction in the history's spare column.
STATEMENTS = [
    "update pgbench_accounts set abalance = abalance + %(delta)s where aid = %(aid)s",
    "select abalance from pgbench_accounts where aid = %(aid)s",
    "update pgbench_tellers set tbalance = tbalance + %(delta)s where tid = %(tid)s",
    "update pgbench_branches set bbalance = bbalance + %(delta)s where bid = %(bid)s",
    (
        "insert into pgbench_history (tid, bid, aid, delta, mtime, filler)"
        " values (%(tid)s, %(bid)s, %(aid)s, %(delta)s, current_timestamp, %(name)s)"
    ),
]
DISCONNECTED = "disconnected"
UNKNOWN = (DISCONNECTED, "40003")
# The classes of SQLSTATE that a conflict or a lost node can cause.
TRANSIENT = (DISCONNECTED, "08", "40", "53", "55P03", "57")


def initialize(run: Run, servers: Servers) -> float:
    """Creates pgbench's tables, and returns the seconds that this took."""
    command = [run.programs / "pgbench", "-i", "-s", run.sizes.scale, servers.url()]
    _, seconds = timed(lambda: output_of(*command, timeout=COMMAND_SECONDS_MAX))
    accounts = value_of(servers, "select count(*) from pgbench_accounts")
    require(accounts == run.sizes.scale * ACCOUNTS_PER_BRANCH, f"there are {accounts} accounts")
    return seconds


def value_of(servers: Servers, query: str) -> object:
    with servers.connect() as connection:
        return connection.execute(query).fetchall()[0][0]


def verify_sums(servers: Servers) -> None:
    sums = {
        table: value_of(servers, f"select sum({column}) from pgbench_{table}")
        for table, column in AMOUNTS.items()
    }
    require(len(set(sums.values())) == 1, f"the sums differ: {sums}")


def total(reports: list[str], label: str) -> int:
    return sum(int(re.findall(rf"transactions {label}: (\d+)", it)[0]) for it in reports)


def tpcb(run: Run) -> Figures:
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)
    postgres = run.empty_postgres()
    figures = {"pgbench -i on Breccia, s": initialize(run, breccia)}
    breccia.settle()
    figures["pgbench -i on PostgreSQL, s"] = initialize(run, postgres)
    postgres.write("checkpoint")
    time.sleep(run.sizes.flush_seconds)
    urls = {breccia: breccia.spread_url(), postgres: postgres.url()}
    reports: dict[Servers, list[str]] = {breccia: [], postgres: []}
    # All clients wait while pgbench prepares each statement on each connection.
    seconds = 3 * run.sizes.seconds
    # Without -n, pgbench would empty the history.
    flags = ["-n", "-Mprepared", f"-T{seconds}", f"--max-tries={TRIES_MAX}"]

    def rate(servers: Servers, clients: int) -> float:
        breccia.settle()
        postgres.until_idle()
        command = [run.programs / "pgbench", *flags, f"-c{clients}", urls[servers]]
        report = output_of(*command, timeout=seconds + STALL_SECONDS_MAX)
        require("failed transactions: 0 " in report, report)
        reports[servers].append(report)
        return float(re.findall(r"tps = ([\d.]+)", report)[0])

    for servers in urls:
        rate(servers, run.sizes.scale)
    for clients in CLIENTS:
        measured, baseline = run.alternate(*(partial(rate, it, clients) for it in urls))
        latest = reports[breccia][-run.sizes.rounds :]
        retried = total(latest, "retried") / total(latest, "actually processed")
        figures |= {
            f"{clients} clients: Breccia, transactions/s": median(measured),
            f"{clients} clients: PostgreSQL, transactions/s": median(baseline),
            f"{clients} clients: Breccia ÷ PostgreSQL": ratio(measured, baseline),
            f"{clients} clients: retried on Breccia, %": 100 * retried,
        }
    for servers in urls:
        verify_sums(servers)
        rows = value_of(servers, "select count(*) from pgbench_history")
        commits = total(reports[servers], "actually processed")
        require(rows == commits, f"the history has {rows} rows after {commits} commits")
    return figures


class Client(threading.Thread):
    """Runs transactions, and reconnects after an error, which pgbench cannot do."""

    def __init__(self, url: str, scale: int, number: int) -> None:
        super().__init__(daemon=True)
        self.url = url
        self.scale = scale
        self.random = random.Random(number)
        self.names = (f"{number}-{count}" for count in itertools.count())
        self.stopping = threading.Event()
        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        self.errors: list[psycopg.Error] = []
        self.longest_pause = 0.0

    def run(self) -> None:
        committed_at = time.monotonic()
        while not self.stopping.is_set():
            try:
                with contextlib.closing(psycopg.connect(self.url, connect_timeout=5)) as connection:
                    while not self.stopping.is_set():
                        self.transact(connection)
                        now = time.monotonic()
                        self.longest_pause = max(self.longest_pause, now - committed_at)
                        committed_at = now
            except psycopg.Error as error:
                self.errors.append(error)
                self.stopping.wait(0.05)

    def transact(self, connection: psycopg.Connection[Row]) -> None:
        name = next(self.names)
        values = {
            "name": name,
            "aid": self.random.randint(1, self.scale * ACCOUNTS_PER_BRANCH),
            "tid": self.random.randint(1, self.scale * TELLERS_PER_BRANCH),
            "bid": self.random.randint(1, self.scale),
            "delta": self.random.randint(-5000, 5000),
        }
        for statement in STATEMENTS:
            connection.execute(statement, values)
        try:
            connection.commit()
        except psycopg.Error as error:
            if code_of(error) in UNKNOWN:
                self.unknown.append(name)
            raise
        self.acknowledged.append(name)

    def check_errors(self) -> None:
        for error in self.errors:
            require(code_of(error).startswith(TRANSIENT), f"{code_of(error)}: {error}")


def code_of(error: psycopg.Error) -> str:
    return error.sqlstate or DISCONNECTED


def until_all_commit(clients: list[Client]) -> None:
    before = {client: len(client.acknowledged) for client in clients}

    def check() -> None:
        for client, count in before.items():
            client.check_errors()
            # The first acknowledgment may already have been on its way.
            has_committed = len(client.acknowledged) > count + 1
            require(has_committed, f"a client cannot commit: {client.errors[-1:]}", NotYet)

    retry(check, STALL_SECONDS_MAX)


def tpcb_kills(run: Run) -> Figures:
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)
    initialize(run, breccia)
    url = breccia.spread_url()
    clients = [Client(url, run.sizes.scale, it) for it in range(run.sizes.kill_clients)]
    with contextlib.ExitStack() as running:
        for client in clients:
            client.start()
            running.callback(client.stopping.set)
        until_all_commit(clients)
        for node in itertools.islice(itertools.cycle(breccia.nodes), run.sizes.kills):
            # A restarted node needs time to lead shards again.
            time.sleep(run.sizes.seconds)
            node.running()
            node.kill()
            until_all_commit(clients)
            start_together([node])
    for client in clients:
        client.join(STALL_SECONDS_MAX)
        require(not client.is_alive(), "a client's last transaction has not ended")
        client.check_errors()
    breccia.settle()
    verify_sums(breccia)
    errors = Counter(code_of(error) for client in clients for error in client.errors)
    return {
        "kills": run.sizes.kills,
        **verify_history(breccia, clients),
        **{f"errors, {code}": count for code, count in sorted(errors.items())},
        "longest time between a client's commits, s": max(it.longest_pause for it in clients),
    }


def verify_history(servers: Servers, clients: list[Client]) -> Figures:
    acknowledged = {name for client in clients for name in client.acknowledged}
    unknown = {name for client in clients for name in client.unknown}
    with servers.connect() as connection:
        rows = connection.execute("select filler from pgbench_history").fetchall()
    history = Counter(str(row[0]).rstrip() for row in rows)
    problems = {
        "were acknowledged but lost": acknowledged - history.keys(),
        "failed but were applied": history.keys() - acknowledged - unknown,
        "were applied twice": {name for name, count in history.items() if count > 1},
    }
    for problem, names in problems.items():
        require(not names, f"{len(names)} transactions {problem}, such as {sorted(names)[:5]}")
    return {
        "acknowledged commits": len(acknowledged),
        "commits with an unknown outcome": len(unknown),
        "rows of the history": len(rows),
    }


TPCB = {"tpcb": tpcb, "tpcb-kills": tpcb_kills}
