"""Checks of pottery, cashews and redis-py's Sentinel client. checks.py describes how they run."""

import asyncio
import os
import sys
import time

from cashews import Cache
from cashews.backends.memory import Memory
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


async def invalidate_cashews() -> None:
    local = Memory()
    reader, writer = Cache(), Cache()
    # By default, cashews hides errors, and reads from the server if tracking is unavailable.
    # It misses invalidations in RESP3, the default of redis-py 8, even if the server is Redis.
    reader.setup(URL, client_side=True, suppress=False, protocol=2, local_cache=local)
    writer.setup(OTHER_URL, client_side=True, suppress=False, protocol=2)
    await writer.set("color", "red")
    # The reader starts tracking after that write, so only the next write can evict its copy.
    assert (value := await reader.get("color")) == "red", value
    assert (value := await local.get("color")) == "red", value
    await writer.set("color", "blue")
    deadline = time.monotonic() + 5
    while await reader.get("color") != "blue":
        assert time.monotonic() < deadline, "the value was not invalidated"
        await asyncio.sleep(0.05)
    # If its listener had failed, the reader would bypass the local copy.
    await local.set("color", "local")
    assert (value := await reader.get("color")) == "local", value


def write_to_master(name: str, min_other_sentinels: int) -> None:
    nodes = [(url["host"], url["port"]) for url in map(parse_url, (URL, OTHER_URL))]
    sentinel = Sentinel(nodes, min_other_sentinels=min_other_sentinels)
    sentinel.master_for(name).set(f"master:{name}", "found")
    # The master must be a standalone endpoint too, or the key would be in another table.
    assert (value := Redis.from_url(OTHER_URL).get(f"master:{name}")) == b"found", value


match sys.argv[1]:
    case "pottery":
        fill_bloom_filter()
    case "cashews":
        asyncio.run(invalidate_cashews())
    case "sentinel-peers":
        write_to_master("mymaster", min_other_sentinels=1)
    case "sentinel-name":
        write_to_master("shop", min_other_sentinels=0)
    case name:
        sys.exit(f"unknown check: {name}")
