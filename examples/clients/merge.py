"""Merges the new fields of each NDJSON line into its `_value`, and prints a line to import."""

import json
import sys


class Number(str):
    """A number with its original digits."""


def to_json(value: object) -> str:
    if isinstance(value, dict):
        fields = (f"{to_json(name)}:{to_json(item)}" for name, item in value.items())
        return "{" + ",".join(fields) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(to_json, value)) + "]"
    return value if isinstance(value, Number) else json.dumps(value)


for line in sys.stdin.buffer:
    new = json.loads(line, parse_float=Number)
    key, old = new.pop("_key"), json.loads(new.pop("_value"), parse_float=Number)
    print(to_json({"key": key, "value": old | new}))
