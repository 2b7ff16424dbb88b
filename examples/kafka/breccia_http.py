"""Sends requests to a Breccia cluster, with BRECCIA_TOKEN and BRECCIA_CA if they are set."""

import http.client
import ipaddress
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Any


class Cluster:
    """Uses the first of several comma-separated nodes, and the next one after a failure."""

    def __init__(self, nodes: str) -> None:
        token = os.environ.get("BRECCIA_TOKEN", "").strip()
        ca_file = os.environ.get("BRECCIA_CA") or None
        self.urls = [url_of(node, bool(token), bool(ca_file)) for node in nodes.split(",")]
        self.tls = ssl.create_default_context(cafile=ca_file)
        self.headers = {"content-type": "application/json"}
        if token:
            self.headers["authorization"] = f"Bearer {token}"

    def post(self, path: str, body: Any) -> Any:
        """Repeats a request until it succeeds, and exits if it is rejected."""
        while True:
            url = self.urls[0]
            request = urllib.request.Request(url + path, json.dumps(body).encode(), self.headers)
            try:
                with urllib.request.urlopen(request, timeout=60, context=self.tls) as response:
                    return json.load(response)
            except (OSError, http.client.HTTPException) as error:
                if isinstance(error, urllib.error.HTTPError) and error.code < 500:
                    sys.exit(error.read().decode())
                if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
                    sys.exit(f"{url}: {error}; set BRECCIA_CA to the cluster's ca.pem")
                print(f"retrying: {url}: {error}", file=sys.stderr)
            self.urls.append(self.urls.pop(0))
            time.sleep(1)


def url_of(node: str, has_token: bool, has_ca: bool) -> str:
    """A token leaves this machine unencrypted only if the address starts with http://."""
    if "://" in node:
        return node.rstrip("/")
    host = urllib.parse.urlsplit(f"//{node}").hostname or ""
    try:
        is_local = ipaddress.ip_address(host).is_loopback
    except ValueError:
        is_local = host == "localhost"
    uses_tls = has_ca or (has_token and not is_local)
    return f"https://{node}" if uses_tls else f"http://{node}"
