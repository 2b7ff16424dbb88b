"""Writes, reads and queries a row over REST."""

import json
import uuid
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen


def call(method: str, path: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
    request = Request(f"http://localhost:7400/v1{path}", data, headers, method=method)
    try:
        with urlopen(request, timeout=35) as response:
            return json.load(response)
    except HTTPError as error:
        raise RuntimeError(error.read().decode()) from error


row = "/tables/products/rows/" + quote("acme/1", safe="")
call("PUT", row, {"name": "kettle", "price": 25})
print(json.loads(call("GET", row)["value"])["name"])
query = {"sql": "select name from products where price = ?", "parameters": [25]}
print(call("POST", "/sql", query)["rows"])
