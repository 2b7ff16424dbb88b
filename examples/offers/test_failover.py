"""Runs the example on three secured nodes, and kills the one that its crawlers use."""

import itertools
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from unittest import TestCase

from alembic import command
from postgres_cluster import NODES, USER, Cluster, secured_cluster
from sqlalchemy import Engine, event, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

import demo
from backend import leaderboard, page, publish, record
from database import connect, transact
from frontier import crawl_next, enqueue
from models import Base, Crawl, Observation, Offer, Product


def main() -> None:
    with secured_cluster() as cluster:
        for table in [*Base.metadata.tables, "offers_version"]:
            cluster.run("grant", USER, "read,write,manage", table)
        os.environ["OFFERS_URL"] = cluster.url(*NODES)
        demo.main()
        command.check(demo.MIGRATIONS)
        engine = connect()
        crawlers_skip_a_claim_and_need_no_retry(engine)
        no_observation_is_lost_in_a_kill(engine, cluster)
        counters_and_pages_agree_with_the_history(engine)
        a_bad_catalog_changes_nothing(engine)


def history(engine: Engine) -> list[Observation]:
    query = select(Observation).order_by(Observation.seen_at)
    return transact(engine, lambda session: list(session.scalars(query)))


def crawlers_skip_a_claim_and_need_no_retry(engine: Engine) -> None:
    before = len(history(engine))
    crawls = [demo.crawl_of(turn) for turn in range(11)]
    for _ in range(2):
        transact(engine, partial(enqueue, crawls))

    def drain_without_retries(_: int) -> None:
        with Session(engine) as session:
            while crawl_next(demo.fetch, session):
                session.commit()

    def fetch_slowly_and_fail(_: Crawl) -> Observation:
        with ThreadPoolExecutor(4) as crawlers:
            list(crawlers.map(drain_without_retries, range(4)))
        raise TimeoutError

    with TestCase().assertRaises(TimeoutError):
        transact(engine, partial(crawl_next, fetch_slowly_and_fail))
    assert demo.drain(engine) == 1, "only the failed crawl is left"
    fetched = [(it.product_id, it.seller) for it in history(engine)[before:]]
    assert sorted(fetched) == [(it.product_id, it.seller) for it in crawls], fetched
    assert fetched[-1] == (crawls[0].product_id, crawls[0].seller), fetched


def no_observation_is_lost_in_a_kill(engine: Engine, cluster: Cluster) -> None:
    before = history(engine)
    commits = itertools.count()
    lost_connections = []
    event.listen(engine, "invalidate", lambda *details: lost_connections.append(details))

    @event.listens_for(engine, "commit")
    def kill_during_the_other_commits(_: object) -> None:
        if next(commits) == 10:
            cluster.processes[0].kill()

    crawled = [demo.fetch(demo.crawl_of(turn)) for turn in range(24)]
    with ThreadPoolExecutor(4) as crawlers:
        # The second round is what a crawler sends if the response to a commit was lost.
        list(crawlers.map(lambda it: transact(engine, partial(record, it)), crawled * 2))
    assert lost_connections, "the crawlers did not use the killed node"
    assert {it.id: it for it in history(engine)} == {it.id: it for it in before + crawled}


def counters_and_pages_agree_with_the_history(engine: Engine) -> None:
    observations = history(engine)
    sellers = transact(engine, leaderboard)
    assert sorted(it.name for it in sellers) == demo.SELLERS, sellers
    for seller in sellers:
        seen = [it for it in observations if it.seller == seller.name]
        assert seller.observations == len(seen), seller
        assert seller.price_sum == sum(it.price for it in seen), seller
        latest = {it.product_id: (it.price, it.product_id) for it in seen}
        offers: list[Offer] = []
        while more := transact(engine, partial(page, seller.name, offers[-1] if offers else None)):
            offers += more
            assert len(offers) <= len(latest), offers
        assert [(it.price, it.product_id) for it in offers] == sorted(latest.values()), offers


def a_bad_catalog_changes_nothing(engine: Engine) -> None:
    catalog = demo.catalog_of(3)
    catalog[0].title = "Renamed"
    with TestCase().assertRaisesRegex(ValueError, "shrink"):
        transact(engine, partial(publish, catalog[:50]))
    with TestCase().assertRaisesRegex(IntegrityError, "products_ean_key"):
        transact(engine, partial(publish, [*catalog, replace(catalog[1], id=999)]))
    assert transact(engine, partial(publish, catalog)) == 3
    query = select(Product).order_by(Product.id)
    assert transact(engine, lambda session: list(session.scalars(query))) == catalog


if __name__ == "__main__":
    main()
