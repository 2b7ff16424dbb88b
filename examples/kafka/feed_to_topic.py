"""Publishes the change feed of a table to a Kafka topic, at least once and in order for each key.

python feed_to_topic.py NODE TABLE BROKERS TOPIC CURSOR_FILE
"""

import base64
import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, Message, Producer


def next_page(url: str, cursor: str | None) -> Any:
    """Waits for the changes after a cursor. Without one, starts with a copy of all rows."""
    start = {"cursor": cursor} if cursor else {"initial": True}
    headers = {"content-type": "application/json"}
    if token := os.environ.get("BRECCIA_TOKEN"):
        headers["authorization"] = f"Bearer {token}"
    request = urllib.request.Request(url, json.dumps(start | {"wait_ms": 5000}).encode(), headers)
    while True:
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            # After a gap in the feed, the topic's consumers must start again too.
            if error.code < 500:
                sys.exit(error.read().decode())
        except (OSError, http.client.HTTPException) as error:
            print(f"retrying: {error}", file=sys.stderr)
        time.sleep(1)


def publish(producer: Producer, topic: str, partitions: int, changes: list[Any]) -> None:
    """Returns when Kafka has acknowledged every change."""
    errors: list[KafkaError] = []

    def on_delivery(error: KafkaError | None, _: Message) -> None:
        errors.extend([error] if error else [])

    for change in changes:
        # A range deletion must follow the earlier changes of its slots, in every partition.
        if change["type"] == "delete_range":
            key, targets = None, list(range(partitions))
        else:
            text, targets = change["key"], [change["slot"] % partitions]
            key = text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])
        for partition in targets:
            value = json.dumps(change).encode()
            producer.produce(topic, value, key, partition=partition, on_delivery=on_delivery)
    producer.flush()
    if errors:
        sys.exit(f"Kafka did not accept a change: {errors[0]}")


def main(node: str, table: str, brokers: str, topic: str, cursor_file: str) -> None:
    # Idempotence keeps the messages of a partition in order when the producer retries.
    producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True})
    partitions = len(producer.list_topics(topic, timeout=30).topics[topic].partitions)
    if not partitions:
        sys.exit(f"the topic {topic} does not exist")
    saved, new = Path(cursor_file), Path(f"{cursor_file}.new")
    cursor = saved.read_text() if saved.exists() else None
    while True:
        page = next_page(f"http://{node}/v1/tables/{table}/changes", cursor)
        publish(producer, topic, partitions, page["changes"])
        # A crash before this point publishes the page again, so no change is lost.
        cursor = page["cursor"]
        with new.open("w") as file:
            print(cursor, file=file, flush=True)
            os.fsync(file.fileno())
        new.replace(saved)


if __name__ == "__main__":
    main(*sys.argv[1:])
