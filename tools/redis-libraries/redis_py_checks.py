"""Checks of pottery and of redis-py's Sentinel client. checks.py describes how they run."""

import os
import sys

from pottery import BloomFilter
from redis import Redis, Sentinel
from redis.connection import parse_url

URL = os.environ["REDIS_URL"]
OTHER_URL = os.environ["OTHER_REDIS_URL"]


def fill_bloom_filter() -> None:
    # This size needs a bitmap of almost ten million bits.
    seen = BloomFilter(
        num_elements=10**6, false_positives=0.01, redis=Redis.from_url(URL), key="seen"
    )
    seen.update(range(20))
    found = [number for number in range(40) if number in seen]
    assert found == list(range(20)), found


def write_to_master(name: str, min_other_sentinels: int) -> None:
    nodes = [(url["host"], url["port"]) for url in map(parse_url, (URL, OTHER_URL))]
    sentinel = Sentinel(nodes, min_other_sentinels=min_other_sentinels)
    sentinel.master_for(name).set(f"master:{name}", "found")
    # The master must be a standalone endpoint too, or the key would be in another table.
    assert (value := Redis.from_url(OTHER_URL).get(f"master:{name}")) == b"found", value


match sys.argv[1]:
    case "pottery":
        fill_bloom_filter()
    case "sentinel-peers":
        write_to_master("mymaster", min_other_sentinels=1)
    case "sentinel-name":
        write_to_master("shop", min_other_sentinels=0)
    case name:
        sys.exit(f"unknown check: {name}")
