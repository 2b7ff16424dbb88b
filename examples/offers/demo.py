"""Publishes two catalogs, records offers during a migration, drains a queue, and prints pages."""

import random
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from uuid import uuid4

from alembic import command
from alembic.config import Config
from sqlalchemy import Engine

from backend import leaderboard, page, publish, record
from database import connect, transact
from frontier import crawl_next, enqueue
from models import Crawl, Observation, Product

MIGRATIONS = Config(Path(__file__).with_name("alembic.ini"))
BRANDS = ["AC", "AC/DC", None]
SELLERS = ["acme", "bolt", "corner"]


def catalog_of(day: int) -> list[Product]:
    return [Product(n, f"{n:013}", f"Product {n}", BRANDS[n % 3]) for n in range(day, day + 100)]


def crawl_of(turn: int) -> Crawl:
    return Crawl(10 + turn % 11, SELLERS[turn % 4 % 3], datetime.now(UTC))


def fetch(crawl: Crawl) -> Observation:
    price = Decimal(random.randrange(100, 10_000)) / 100
    return Observation(crawl.product_id, crawl.seller, uuid4(), price, datetime.now(UTC))


def drain(engine: Engine) -> int:
    """Works through the crawl queue, and returns how many crawls this crawler has done."""
    return sum(iter(lambda: transact(engine, partial(crawl_next, fetch)), False))


def main() -> None:
    engine = connect()
    command.upgrade(MIGRATIONS, "0001")
    for day in (1, 2):
        print(f"day {day}: {transact(engine, partial(publish, catalog_of(day)))} products changed")
    with ThreadPoolExecutor(4) as crawlers:
        prices = [fetch(crawl_of(turn)) for turn in range(60)]
        writes = crawlers.map(lambda it: transact(engine, partial(record, it)), prices)
        command.upgrade(MIGRATIONS, "head")
        print(f"recorded {len(list(writes))} prices; offers.price now has three decimal places")
        transact(engine, partial(enqueue, [crawl_of(turn) for turn in range(11)]))
        print(f"four crawlers fetched {sum(crawlers.map(drain, [engine] * 4))} queued offers")
    last = None
    while offers := transact(engine, partial(page, "acme", last)):
        print(*(f"{it.product.title}: {it.price}" for it in offers if it.product), sep=", ")
        last = offers[-1]
    for it in transact(engine, leaderboard):
        print(f"{it.name}: {it.observations} prices, average {it.price_sum / it.observations:.2f}")


if __name__ == "__main__":
    main()
