"""Records the events of a Kafka topic in examples/metrics, each exactly once.

python topic_to_metrics.py BROKERS TOPIC NODES [KAFKA_SETTING=VALUE...]
"""

import json
import sys
from typing import Any

from breccia_http import Cluster
from confluent_kafka import Consumer, KafkaException, Message


def event_of(message: Message) -> dict[str, Any] | None:
    """Reads a message such as {"metric": "tea", "value": 1, "user": "ann"}, and adds its position."""
    source, offset = f"{message.topic()}/{message.partition()}", message.offset()
    try:
        given = json.loads(message.value() or b"")
        event = {name: str(given.get(name, "")) for name in ["metric", "user", "tag", "at"]}
        if not 0 < len(event["metric"].encode()) <= 1000:
            raise ValueError("the metric's name is missing or too long")
        # The service rejects NaN and infinity, which JSON can express only as text.
        value = json.dumps(float(given["value"]))
        return event | {"value": value, "position": {"source": source, "offset": offset}}
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
        print(f"skipped offset {offset} of {source}: {error!r}", file=sys.stderr)
        return None


def record(cluster: Cluster, events: list[dict[str, Any]]) -> None:
    """Returns when the service has the events. It skips those that an earlier attempt delivered."""
    response = cluster.post("/metrics.v1.Metrics/Record", {"events": events})
    for reason in response.get("reasons", []):
        print(f"rejected: {reason}", file=sys.stderr)


def main(brokers: str, topic: str, nodes: str, *settings: str) -> None:
    cluster = Cluster(nodes)
    consumer = Consumer(
        {
            "bootstrap.servers": brokers,
            "group.id": "breccia-metrics",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            **dict(setting.split("=", 1) for setting in settings),
        }
    )
    consumer.subscribe([topic])
    while True:
        messages = consumer.consume(500, timeout=0.2)
        for error in filter(None, (message.error() for message in messages)):
            print(f"Kafka: {error}", file=sys.stderr)
        messages = [message for message in messages if not message.error()]
        if events := [event for message in messages if (event := event_of(message))]:
            record(cluster, events)
        # Without this commit, after a crash or a rebalance, the events are merely sent again.
        try:
            if messages:
                consumer.commit(asynchronous=False)
        except KafkaException as failure:
            print(f"Kafka: {failure}", file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
