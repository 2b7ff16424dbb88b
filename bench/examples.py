"""Runs the workloads of the systems in `examples` on DuckDB and SQLite, with the same data.

    examples.py SYSTEM PROGRAM SERVER FOLDER

`bench/examples.sh` runs this script alongside the nodes of a system, with the system's program and an empty folder.
Each database is one process without replicas, and syncs the data that it loads. Its results must match the system's.
"""

import base64
import csv
import json
import math
import os
import random
import sqlite3
import statistics
import subprocess
import sys
import time
import urllib.request
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any

import duckdb
import zstandard

SECONDS = 10.0  # how long each query is measured, as in `systems`
# As in the systems and their samples.
VISITS = ["2026-10-01", "2026-11-01", "2026-12-01"]
ZSTD_LEVEL = 3
EVENTS, HOURS = 1_000_000, 48
HOSTS, PAGES_PER_HOST = 100_000, 100
LEASE, PAUSE = 300.0, 1.0

Row = tuple[Any, ...]


class System:
    """A system of `examples` that runs with its sample."""

    def __init__(self, program: str, server: str, folder: str) -> None:
        self.program, self.server, self.folder = program, server, Path(folder)

    def ask(self, method: str, **request: object) -> Any:
        body, headers = json.dumps(request).encode(), {"content-type": "application/json"}
        call = urllib.request.Request(f"http://{self.server}/{method}", body, headers)
        with urllib.request.urlopen(call) as reply:
            return json.load(reply)

    def export(self, table: str) -> str:
        """Writes a table into a CSV file."""
        file = self.folder / "export.csv"
        command = [self.program, "export", table, "--format", "csv", "--columns-only", "--server", self.server]
        with file.open("wb") as out:
            subprocess.run(command, stdout=out, stderr=subprocess.DEVNULL, check=True)
        return str(file)

    def sqlite(self) -> sqlite3.Connection:
        lite = sqlite3.connect(self.folder / "sqlite", isolation_level=None)
        lite.executescript("pragma journal_mode = wal; pragma synchronous = full; pragma cache_size = -1000000")
        return lite


def read(file: str) -> Iterator[dict[str, str]]:
    with open(file, newline="") as lines:
        yield from csv.DictReader(lines)


def load(name: str, fill: Callable[[], object]) -> None:
    begun = time.perf_counter()
    fill()
    print(f"{name}: loaded in {time.perf_counter() - begun:.1f} s")


def measure(name: str, ask: Callable[[], object]) -> None:
    """Runs a query repeatedly, and prints the columns that `systems` prints."""
    took: list[float] = []
    begun = time.perf_counter()
    while not took or time.perf_counter() - begun < SECONDS:
        at = time.perf_counter()
        ask()
        took.append((time.perf_counter() - at) * 1000)
    rate, high = 1000 / statistics.mean(took), sorted(took)[len(took) * 99 // 100]
    print(f"{name:<44} {rate:>9.0f} {statistics.median(took):>10.2f} {high:>10.2f}")


def agree(found: Sequence[object], expected: Sequence[object]) -> None:
    """Exits unless the results match. Floats are estimates, which must be within 5%."""

    def are_same(one: Any, other: Any) -> bool:
        return math.isclose(one, other, rel_tol=0.05) if isinstance(other, float) else one == other

    if len(found) != len(expected) or not all(map(are_same, found, expected)):
        sys.exit(f"the result is {found}, but should be {expected}")


def prices(system: System) -> None:
    file, lite, duck = system.export("prices"), system.sqlite(), duckdb.connect(system.folder / "duckdb")
    columns = "product text, store text, since text, cents bigint, primary key (product, store, since)"
    toys = "from prices where product >= 'toys-' and product < 'toys.'"

    def fill_lite() -> None:
        lite.execute(f"create table prices ({columns}) without rowid")
        rows = ((*row["_key"].split("/"), row["_version"], int(row["cents"])) for row in read(file))
        with lite:
            lite.execute("begin")
            lite.executemany("insert into prices values (?, ?, ?, ?)", rows)

    def fill_duck() -> None:
        duck.execute(f"create table prices ({columns})")
        duck.execute("""insert into prices select split_part(_key, '/', 1), split_part(_key, '/', 2), _version, cents
                        from read_csv(?, header = true, types = {'_version': 'varchar'})""", [file])

    def of_lite() -> Row:
        counts = lite.execute(f"select cents, count(*) {toys} group by cents order by cents").fetchall()
        below = list(accumulate(count for _, count in counts))
        median, high = (counts[bisect_left(below, below[-1] * share)][0] for share in (0.5, 0.95))
        mean = sum(cents * count for cents, count in counts) / below[-1]
        return below[-1], counts[0][0], median, mean, high, counts[-1][0]

    def of_duck() -> Row:
        return duck.execute(f"""select count(*), min(cents), quantile_disc(cents, 0.5), avg(cents),
                                quantile_disc(cents, 0.95), max(cents) {toys}""").fetchall()[0]

    def at(product: str) -> Row:
        return lite.execute("""select cents from prices
                               where product = ? and store = 'Oslo' and since < '2026-08-01T00:00:01'
                               order by since desc limit 1""", [product]).fetchone() or (0,)

    known = system.ask("prices.v1.Prices/Statistics", beginWith="toys-")
    total = int(known.pop("prices"))
    lowest, median, mean, high, highest = (100 * float(price) for price in known.values())
    for name, fill, ask in [("SQLite", fill_lite, of_lite), ("DuckDB", fill_duck, of_duck)]:
        load(name, fill)
        agree(ask(), [total, round(lowest), median, mean, high, round(highest)])
        measure(f"{name}: statistics of a million prices", ask)
    known = system.ask("prices.v1.Prices/At", product="toys-00042", store="Oslo", at="2026-08-01")
    agree(at("toys-00042"), [round(100 * float(known["price"]))])
    measure("SQLite: a price as of a date", lambda: at(f"toys-{random.randrange(10_000):05}"))


def archive(system: System) -> None:
    folder, lite = Path(os.environ["PAGES"]), system.sqlite()
    compress, decompress = zstandard.ZstdCompressor(ZSTD_LEVEL).compress, zstandard.ZstdDecompressor().decompress
    # As in the sample, a file named `.html` has no extension.
    files = sorted(file for file in folder.rglob("*.html") if file.suffix and file.is_file() and not file.is_symlink())
    names = [file.relative_to(folder).as_posix() for file in files]

    def fetch(name: str, at: str) -> bytes:
        found = lite.execute("select html from pages where name = ? and at <= ? order by at desc limit 1", [name, at])
        return decompress(next(found, (compress(b""),))[0])

    def fill() -> None:
        lite.execute("create table pages (name text, at text, html blob, primary key (name, at))")
        for visit, at in enumerate(VISITS):
            with lite:
                lite.execute("begin")
                for number, (file, name) in enumerate(zip(files, names, strict=True)):
                    # Each visit finds another tenth changed.
                    changed = f"<p>Changed on {VISITS[number % 10]}.</p>\n" if 1 <= number % 10 <= visit else ""
                    html = file.read_bytes() + changed.encode()
                    if fetch(name, at) != html:
                        lite.execute("insert into pages values (?, ?, ?)", [name, at, compress(html)])

    load("SQLite", fill)
    for name in random.sample(names, min(len(names), 100)):
        host, _, path = name.partition("/")
        page = system.ask("archive.v1.Archive/Fetch", host=host, path=f"/{path}", at="2026-11-15")
        agree(fetch(name, "2026-11-15"), base64.b64decode(page["html"]))
    measure("SQLite: a page as of a date", lambda: fetch(random.choice(names), "2026-11-15"))
    stored = lite.execute("select sum(length(html)) from pages").fetchone()[0]
    print(f"SQLite: the same versions, each compressed with zstd -{ZSTD_LEVEL}, take {stored >> 20} MiB")


def metrics(system: System) -> None:
    lite, now = system.sqlite(), int(time.time())
    end = now - now % 3600 + 3600
    begin = end - HOURS * 3600

    def event(hour: int) -> Row:
        metric = int(1000 ** random.random())  # Few have most of the events.
        at, tag = begin + hour * 3600 + random.randrange(3600), random.choice(["de", "fr", "jp", "us"])
        value = (metric % 50 + 1) * (1 + random.expovariate(1))
        return f"metric-{metric:03}", at, tag, f"user-{random.randrange(20_000)}", value

    hours = [[event(hour) for _ in range(EVENTS // HOURS)] for hour in range(HOURS)]

    def fill() -> None:
        lite.execute("create table parts (hour integer primary key)")
        lite.execute("create table events (metric text, at integer, tag text, user text, value real)")
        lite.execute("create index events_by_metric on events (metric, at)")
        for hour, events in enumerate(hours):
            with lite:
                lite.execute("begin")
                lite.execute("insert into parts values (?)", [hour])  # A part that is sent again is rejected.
                lite.executemany("insert into events values (?, ?, ?, ?, ?)", events)

    def query(metric: str) -> list[Row]:
        """Each hour, and last all of them together."""
        found = []
        for hour in ["at / 3600", "null"]:
            found += lite.execute(f"""
                select count(*), count(distinct user), min(value) filter (where share >= 0.5),
                  min(value) filter (where share >= 0.99)
                from (select {hour} as hour, user, value, cume_dist() over (partition by {hour} order by value) as share
                      from events where metric = ? and at >= ? and at < ?)
                group by hour""", [metric, end - 24 * 3600, end]).fetchall()
        return found

    def instant(seconds: int) -> str:
        return time.strftime("%FT%TZ", time.gmtime(seconds))

    load("SQLite", fill)
    events = [
        {"metric": metric, "at": instant(at), "tag": tag, "user": user, "value": value}
        for metric, at, tag, user, value in (event for events in hours for event in events)
        if metric == "metric-030"
    ]
    system.ask("metrics.v1.Metrics/Record", events=events)
    known = system.ask("metrics.v1.Metrics/Query", metric="metric-030", to=instant(end))["total"]
    estimates = map(float, (known["users"], known["median"], known["highestOf99Percent"]))
    agree(query("metric-030")[-1], [int(known["events"]), *estimates])
    measure("SQLite: 24 hours of a metric", lambda: query(f"metric-{random.randrange(1, 1000):03}"))


def crawl(system: System) -> None:
    lite = system.sqlite()

    def fill() -> None:
        lite.execute("create table hosts (host text primary key, next real) without rowid")
        lite.execute("create index hosts_by_next on hosts (next)")
        lite.execute("create table pages (host text, due real, url text, primary key (host, due, url)) without rowid")
        hosts = [f"www.shop-{host:05}.example" for host in range(HOSTS)]
        pages = ((host, f"https://{host}/products/{page:03}.html") for host in hosts for page in range(PAGES_PER_HOST))
        with lite:
            lite.execute("begin")
            lite.executemany("insert into hosts values (?, 0)", ([host] for host in hosts))
            lite.executemany("insert into pages values (?, 0, ?)", pages)

    def lease() -> list[Row]:
        now, leased = time.time(), []
        with lite:
            lite.execute("begin immediate")
            hosts = lite.execute("select host from hosts where next <= ? order by next limit 20", [now]).fetchall()
            for [host] in hosts:
                leased += lite.execute("""
                    update pages set due = ? where (host, due, url) =
                      (select host, due, url from pages where host = ? order by due limit 1)
                    returning host, url""", [now + LEASE, host]).fetchall()
                lite.execute("""
                    update hosts set next = max(?, (select min(due) from pages where host = hosts.host))
                    where host = ?""", [now + PAUSE, host])
        return leased

    def lease_of_system() -> list[Row]:
        pages = system.ask("crawl.v1.Crawl/Next", most=20)["pages"]
        return [(page["host"], page["url"]) for page in pages]

    load("SQLite", fill)
    for ask in [lease, lease_of_system]:
        calls = [ask() for _ in range(50)]
        agree([len({host for host, _ in pages}) for pages in calls], [20] * 50)
        agree([len({url for pages in calls for _, url in pages})], [20 * 50])
    measure("SQLite: lease the next 20 pages", lambda: agree([len(lease())], [20]))


def facets(system: System) -> None:
    file, lite, duck = system.export("products"), sqlite3.connect(":memory:"), duckdb.connect()
    columns = "brand text, department text, shelf text, store text"

    def fill_lite() -> None:
        lite.execute(f"create table products ({columns})")
        rows = ((row["brand"], *row["category"].split("/")[:2], row["store"]) for row in read(file))
        lite.executemany("insert into products values (?1, ?2, ?2 || '/' || ?3, ?4)", rows)

    def fill_duck() -> None:
        duck.execute(f"create table products ({columns})")
        duck.execute("""insert into products select brand, split_part(category, '/', 1),
                        split_part(category, '/', 1) || '/' || split_part(category, '/', 2), store
                        from read_csv(?, header = true, all_varchar = true)""", [file])

    def find(database: Any, brand: str, department: str) -> list[Row]:
        """How many products there are, and the most frequent values of each facet."""
        wanted = {"brand": brand, "department": department}
        where = " and ".join(["true", *(f"{facet} = '{value}'" for facet, value in wanted.items() if value)])
        found: list[Row] = database.execute(f"select '', count(*) from products where {where}").fetchall()
        for facet in ["brand", "shelf" if department else "department", "store"]:
            found += database.execute(f"""select {facet}, count(*) from products where {where}
                                          group by 1 order by 2 desc, 1 limit 10""").fetchall()
        return found

    def find_of_system(brand: str, department: str) -> list[Row]:
        found = system.ask("search.v1.Search/Find", brand=brand, category=department)
        values = [value for facet in found["facets"] for value in facet["values"]]
        return [("", int(found["products"])), *((value["value"], int(value["products"])) for value in values)]

    names = [name for name, _ in find_of_system("", "")]
    brands, departments = names[1:11], names[11:21]
    for name, fill, database in [("SQLite", fill_lite, lite), ("DuckDB", fill_duck, duck)]:
        load(f"{name}, in memory", fill)
        for asked in [("", ""), (brands[0], ""), ("", departments[0]), (brands[1], departments[1])]:
            agree(find(database, *asked), find_of_system(*asked))

        def ask(database: Any = database) -> None:
            find(database, random.choice(["", random.choice(brands)]), random.choice(["", random.choice(departments)]))

        measure(f"{name}: find with any filter", ask)


SYSTEMS = {
    "price-history": prices, "html-archive": archive, "metrics": metrics, "crawl-scheduler": crawl, "facets": facets,
}

if __name__ == "__main__":
    SYSTEMS[sys.argv[1]](System(*sys.argv[2:]))
