"""Runs examples/kafka against librdkafka's mock cluster, and kills the programs at random.

The node must run examples/metrics.
"""

import functools
import json
import os
import random
import runpy
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from node import request, run, running, wait_until
from rounds import round_of, writing_rounds

EXAMPLES = Path(__file__).parents[2] / "examples/kafka"
NODE = os.environ["BRECCIA_SERVER"]
ROUNDS = 5
RANGE = {"from": "2026-12-01", "to": "2026-12-02", "by_day": True}


def check_feed(kafka: Producer, brokers: str) -> None:
    partitions = list(kafka.list_topics("changes", timeout=30).topics["changes"].partitions)
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": "check"})
    consumer.assign([TopicPartition("changes", number, OFFSET_BEGINNING) for number in partitions])
    copies: dict[int | None, dict[str, Any]] = {number: {} for number in partitions}

    def is_copied() -> bool:
        for message in consumer.consume(1000, timeout=0.2):
            change, copy = json.loads(message.value() or b""), copies[message.partition()]
            if change["type"] == "put":
                copy[change["key"]] = change
            elif change["type"] == "delete":
                copy.pop(change["key"], None)
            else:
                for key, put in list(copy.items()):
                    is_in_slots = change["first_slot"] <= put["slot"] <= change["last_slot"]
                    if is_in_slots and change["from"] <= key < change["to"]:
                        del copy[key]
        rows = request("GET", "/v1/tables/t/rows")["rows"]
        copied = {key: put["value"] for copy in copies.values() for key, put in copy.items()}
        return copied == {row["key"]: row["value"] for row in rows}

    run("table", "create", "t", "--changes", "1h")
    run("put", "t", "earlier", "row")
    arguments = [NODE, "t", brokers, "changes", "cursor"]
    for round_number in range(ROUNDS):
        with running(EXAMPLES / "feed_to_topic.py", *arguments):
            if round_number % 2:
                wait_until("the topic has the rows", is_copied)
            for step in range(100):
                request("PUT", f"/v1/tables/t/rows/{random.randrange(100)}", [round_number, step])
            request("DELETE", f"/v1/tables/t/rows/{random.randrange(100)}")
            request("DELETE", f"/v1/tables/t/rows?from={round_number}&to={round_number}5")
    with running(EXAMPLES / "feed_to_topic.py", *arguments):
        wait_until("the topic has the rows", is_copied)
    consumer.close()


def check_watermarks(kafka: Producer, brokers: str) -> None:
    """A consumer that applies the changes before all partitions' watermarks sees whole rounds."""
    partitions = kafka.list_topics("whole", timeout=30).topics["whole"].partitions
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": "check"})
    consumer.assign([TopicPartition("whole", number, OFFSET_BEGINNING) for number in partitions])
    watermarks: dict[int | None, int] = dict.fromkeys(partitions, 0)
    held: list[Any] = []
    rows: dict[str, Any] = {}
    seen = {0}

    def shows_rounds(count: int) -> bool:
        for message in consumer.consume(1000, timeout=0.2):
            change = json.loads(message.value() or b"")
            if change["type"] != "watermark":
                held.append(change)
                continue
            watermarks[message.partition()] = change["at_micros"]
            until = min(watermarks.values())
            rows.update((it["key"], it["value"]) for it in held if it["at_micros"] < until)
            held[:] = [it for it in held if it["at_micros"] >= until]
            seen.add(round_of(rows))
        return len(seen) > count

    run("table", "create", "whole", "--changes", "1h")
    arguments = [NODE, "whole", brokers, "whole", "whole.cursor", "--whole-transactions"]
    with writing_rounds("whole") as written:
        for count in [3, 6, 9]:
            with running(EXAMPLES / "feed_to_topic.py", *arguments):
                wait_until("the topic advances", functools.partial(shows_rounds, count))
    with running(EXAMPLES / "feed_to_topic.py", *arguments):
        wait_until("the topic is current", lambda: shows_rounds(0) and written[-1] in seen)
    consumer.close()


def check_large_rows(kafka: Producer, brokers: str) -> None:
    """A large row ends the program within its first page, as a crash would."""
    partitions = kafka.list_topics("large", timeout=30).topics["large"].partitions
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": "check"})
    consumer.assign([TopicPartition("large", number, OFFSET_BEGINNING) for number in partitions])
    latest: dict[str, Any] = {}

    def has(key: str, kind: str) -> bool:
        for message in consumer.consume(10, timeout=0.2):
            change = json.loads(message.value() or b"")
            latest[change["key"]] = change
        return key in latest and latest[key]["type"] == kind

    run("table", "create", "large", "--changes", "1h", "--partition", "first:1")
    run("put", "large", "k1", "small")
    request("PUT", "/v1/tables/large/rows/k2", "v" * 1_100_000)
    program = [str(EXAMPLES / "feed_to_topic.py"), NODE, "large", brokers, "large", "large.cursor"]
    command = [sys.executable, *program]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 1 and "key 'k2'" in ended.stderr, ended
    assert "message.max.bytes" in ended.stderr and "Traceback" not in ended.stderr, ended

    run("del", "large", "k1")
    with running(*program, "--omit-values-over", "900000"):
        wait_until("the copy is published", lambda: has("k1", "delete") and has("k2", "put"))
    assert latest["k2"]["value_omitted"] and "value" not in latest["k2"]
    request("PUT", "/v1/tables/large/rows/k3", "v" * 1_100_000)
    with running(*program, "message.max.bytes=2000000"):
        wait_until("the large row is published", lambda: has("k3", "put"))
    assert json.loads(latest["k3"]["value"]) == "v" * 1_100_000
    consumer.close()


def check_addresses() -> None:
    url_of = runpy.run_path(str(EXAMPLES / "breccia_http.py"))["url_of"]
    for node, has_token, has_ca, expected in [
        ("db:7400", False, False, "http://db:7400"),
        ("db:7400", True, False, "https://db:7400"),
        ("http://db:7400/", True, True, "http://db:7400"),
        ("[::1]:7400", True, False, "http://[::1]:7400"),
        ("localhost:7400", True, False, "http://localhost:7400"),
        ("localhost:7400", False, True, "https://localhost:7400"),
    ]:
        assert url_of(node, has_token, has_ca) == expected, node


def check_events(kafka: Producer, brokers: str) -> None:
    def counted() -> int:
        series = [RANGE | {"metric": f"m{number}"} for number in range(5)]
        totals = [request("POST", "/metrics.v1.Metrics/Query", it)["total"] for it in series]
        return sum(int(total.get("events", 0)) for total in totals)

    sent = 0
    for round_number in range(ROUNDS):
        before = counted()
        for number in range(3000):
            event = {"metric": f"m{number % 5}", "value": number, "at": "2026-12-01 10:00"}
            kafka.produce("events", json.dumps(event).encode(), partition=number % 4)
        for malformed in [b"not JSON", b"[]", b'{"metric": "m0", "value": NaN}']:
            kafka.produce("events", malformed)
        kafka.flush()
        sent += 3000
        # A new group has no offsets, which is the worst that a kill can do: all is sent again.
        settings = [f"group.id=group-{round_number}"]
        with running(EXAMPLES / "topic_to_metrics.py", brokers, "events", NODE, *settings):
            wait_until("events are counted", lambda: counted() > before)  # noqa: B023
            time.sleep(random.random() / 10)
            if round_number == ROUNDS - 1:
                checker = Consumer({"bootstrap.servers": brokers, "group.id": settings[0][9:]})
                wait_until("the topic is consumed", lambda: is_consumed(checker))  # noqa: B023
                checker.close()
    assert counted() == sent, (counted(), sent)


def is_consumed(member: Consumer) -> bool:
    partitions = member.committed([TopicPartition("events", number) for number in range(4)], 30)
    return all(it.offset == member.get_watermark_offsets(it, 30)[1] for it in partitions)


if __name__ == "__main__":
    random.seed(1)
    mock = Producer({"test.mock.num.brokers": 3, "log_level": 3})
    addresses = [f"{it.host}:{it.port}" for it in mock.list_topics(timeout=30).brokers.values()]
    check_feed(mock, ",".join(addresses))
    check_watermarks(mock, ",".join(addresses))
    check_large_rows(mock, ",".join(addresses))
    check_addresses()
    check_events(mock, ",".join(addresses))
