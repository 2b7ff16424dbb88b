"""Publishes two catalogs, records offers during a migration, and prints pages and counters."""

import random
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from uuid import uuid4

from alembic import command
from alembic.config import Config

from backend import leaderboard, page, publish, record
from database import connect, transact
from models import Observation, Product

MIGRATIONS = Config(Path(__file__).with_name("alembic.ini"))
BRANDS = ["AC", "AC/DC", None]
SELLERS = ["acme", "bolt", "corner"]


def catalog_of(day: int) -> list[Product]:
    return [Product(n, f"{n:013}", f"Product {n}", BRANDS[n % 3]) for n in range(day, day + 100)]


def crawl(turn: int) -> Observation:
    price = Decimal(random.randrange(100, 10_000)) / 100
    return Observation(10 + turn % 11, SELLERS[turn % 4 % 3], uuid4(), price, datetime.now(UTC))


def main() -> None:
    engine = connect()
    command.upgrade(MIGRATIONS, "0001")
    for day in (1, 2):
        print(f"day {day}: {transact(engine, partial(publish, catalog_of(day)))} products changed")
    with ThreadPoolExecutor(4) as crawlers:
        writes = crawlers.map(lambda n: transact(engine, partial(record, crawl(n))), range(60))
        command.upgrade(MIGRATIONS, "head")
        print(f"recorded {len(list(writes))} prices; offers.price now has three decimal places")
    last = None
    while offers := transact(engine, partial(page, "acme", last)):
        print(*(f"{it.product.title}: {it.price}" for it in offers if it.product), sep=", ")
        last = offers[-1]
    for it in transact(engine, leaderboard):
        print(f"{it.name}: {it.observations} prices, average {it.price_sum / it.observations:.2f}")


if __name__ == "__main__":
    main()
