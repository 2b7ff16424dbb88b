"""The crawl queue. Any number of crawlers take offers from it without waiting for each other."""

from collections.abc import Callable, Sequence
from dataclasses import asdict

from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from backend import record
from models import Crawl, Observation


def enqueue(crawls: Sequence[Crawl], session: Session) -> None:
    """Adds the crawls whose offers are not queued yet."""
    if crawls:
        session.execute(insert(Crawl).values(list(map(asdict, crawls))).on_conflict_do_nothing())


def crawl_next(fetch: Callable[[Crawl], Observation], session: Session) -> bool:
    """Records the price of the oldest unclaimed crawl, or returns False if there is none.

    The row lock is the claim, so the crawl of a failed crawler returns to the queue.
    """
    oldest = select(Crawl).order_by(Crawl.queued_at).limit(1)
    crawl = session.scalar(oldest.with_for_update(skip_locked=True))
    if crawl is None:
        return False
    record(fetch(crawl), session)
    session.delete(crawl)
    return True
