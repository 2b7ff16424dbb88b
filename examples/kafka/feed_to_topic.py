"""Publishes the change feed of a table to a Kafka topic, at least once and in order for each key."""

import argparse
import base64
import json
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

from breccia_http import Cluster
from confluent_kafka import KafkaError, KafkaException, Message, Producer


def encode(change: Any, bytes_max: int | None) -> bytes:
    """Returns the message of a change, without its value if the message would be too large."""
    message = json.dumps(change).encode()
    if bytes_max is None or len(message) <= bytes_max or change["type"] != "put":
        return message
    print(f"omitted the value of the key {change['key']!r}", file=sys.stderr)
    kept = ["at_micros", "type", "slot", "key", "version_micros", "expires_at_micros"]
    reference = {name: change[name] for name in kept if name in change}
    return json.dumps(reference | {"value_omitted": True}).encode()


def rejection(change: Any, size: int, error: KafkaError) -> str:
    what = "a watermark" if change["type"] == "watermark" else "a range deletion"
    if "key" in change:
        what = f"the change of the key {change['key']!r}"
    reason = f"Kafka did not accept {what} ({size} bytes): {error.str()}"
    if error.code() != KafkaError.MSG_SIZE_TOO_LARGE:
        return reason
    return (
        f"{reason}; raise the topic's max.message.bytes and pass message.max.bytes=BYTES, "
        "or pass --omit-values-over BYTES"
    )


def publish(
    producer: Producer, topic: str, partitions: int, changes: list[Any], bytes_max: int | None
) -> None:
    """Returns when Kafka has acknowledged every change."""
    errors: list[str] = []

    def on_delivery(change: Any, size: int, error: KafkaError | None, _: Message) -> None:
        if error:
            errors.append(rejection(change, size, error))

    for change in changes:
        # A range deletion or a watermark must follow the earlier changes, in every partition.
        if change["type"] in ("delete_range", "watermark"):
            key, targets = None, list(range(partitions))
        else:
            text, targets = change["key"], [change["slot"] % partitions]
            key = text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])
        value = encode(change, bytes_max)
        report = partial(on_delivery, change, len(value))
        for partition in targets:
            send = partial(producer.produce, topic, value, key, partition, on_delivery=report)
            try:
                send()
            except BufferError:  # The producer's queue is full.
                producer.flush()
                send()
            except KafkaException as failure:
                sys.exit(rejection(change, len(value), failure.args[0]))
    producer.flush()
    if errors:
        sys.exit(errors[0])


def save(cursor: str, path: Path) -> None:
    new = Path(f"{path}.new")
    with new.open("w") as file:
        print(cursor, file=file, flush=True)
        os.fsync(file.fileno())
    new.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ["nodes", "table", "brokers", "topic"]:
        parser.add_argument(name)
    parser.add_argument("cursor_file", type=Path)
    parser.add_argument("settings", nargs="*", default=[], metavar="KAFKA_SETTING=VALUE")
    parser.add_argument("--omit-values-over", type=int, metavar="BYTES")
    parser.add_argument("--whole-transactions", action="store_true")
    args = parser.parse_intermixed_args()

    cluster = Cluster(args.nodes)
    settings = dict(setting.split("=", 1) for setting in args.settings)
    # Idempotence keeps the messages of a partition in order when the producer retries.
    producer = Producer({"bootstrap.servers": args.brokers, "enable.idempotence": True, **settings})
    partitions = len(producer.list_topics(args.topic, timeout=30).topics[args.topic].partitions)
    if not partitions:
        sys.exit(f"the topic {args.topic} does not exist")
    cursor = args.cursor_file.read_text() if args.cursor_file.exists() else None
    options = {"whole_transactions": True} if args.whole_transactions else {}
    is_complete = False
    while True:
        start = {"cursor": cursor} if cursor else {"initial": True}
        # Published changes that lack their watermark must not wait for further changes.
        wait = {"wait_ms": 5000 if is_complete or not options else 0}
        # A gap in the feed ends the program, because the topic's consumers must start again too.
        page = cluster.post(f"/v1/tables/{args.table}/changes", start | wait | options)
        if "start_cursor" in page:
            # A second copy would not say which rows of this page were deleted in between.
            save(page["start_cursor"], args.cursor_file)
        publish(producer, args.topic, partitions, page["changes"], args.omit_values_over)
        # A crash before this point publishes the page again, so no change is lost.
        cursor = page["cursor"]
        save(page["cursor"], args.cursor_file)
        until = page.get("complete_until_micros")
        is_complete = until is not None and all(it["at_micros"] < until for it in page["changes"])
        # The cursor is saved first, so that no change before a watermark is published again.
        if options and until is not None:
            watermark = {"type": "watermark", "at_micros": until}
            publish(producer, args.topic, partitions, [watermark], None)


if __name__ == "__main__":
    main()
