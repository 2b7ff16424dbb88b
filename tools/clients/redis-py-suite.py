"""The pytest plugin with which tools/clients/redis-py-suite.sh adapts redis-py's tests to Breccia."""

import socket
import sys
import time
from collections.abc import Generator
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

import pytest
from redis.connection import CacheProxyConnection

# Breccia reports version 7.0, but has the features that these files test for later versions.
ASSUMED_VERSIONS = {"test_hash.py": "8.0.0", "test_cache.py": "7.4.0"}
INVALIDATION_SECONDS = 0.1


class Connections:
    """Rejects connections to anything but the node, and counts the passed tests that used it."""

    def __init__(self, url: str) -> None:
        self.node = (urlparse(url).hostname, urlparse(url).port)
        self.connected = False
        self.passed = 0

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        # The tests flush databases, so a default address must never reach a developer's own server.
        if event == "socket.connect":
            if arguments[0].family != socket.AF_INET or arguments[1] != self.node:
                pytest.fail(f"the test connects to {arguments[1]}, which is not the node")
            self.connected = True

    def pytest_runtest_logstart(self) -> None:
        self.connected = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.passed += report.when == "call" and report.passed and self.connected

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.line(f"{self.passed} of the passed tests connected to the node")


def pytest_configure(config: pytest.Config) -> None:
    connections = Connections(config.getoption("--redis-url"))
    sys.addaudithook(connections.audit)
    config.pluginmanager.register(connections)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Replaces the server's version while a file is imported, which is when its gates read it."""
    with pytest.MonkeyPatch.context() as patch:
        if version := ASSUMED_VERSIONS.get(collector.path.name):
            patch.setitem(import_module("tests.conftest").REDIS_INFO, "version", version)
        return (yield)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    lines = Path(__file__).with_suffix(".skip").read_text().splitlines()
    patterns = [f"tests/{line}" for line in lines if line and not line.startswith("#")]

    def is_listed(item: pytest.Item) -> bool:
        name = item.nodeid.partition("[")[0]
        return any(fnmatchcase(name, pattern) for pattern in patterns)

    config.hook.pytest_deselected(items=[item for item in items if is_listed(item)])
    items[:] = [item for item in items if not is_listed(item)]


@pytest.fixture(autouse=True)
def adapt_caching(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Prepares the tests of client-side caching that use a server."""
    if "::TestCache::" not in request.node.nodeid:
        return
    # redis-py itself rejects client-side caching if the server reports a version before 7.4.
    monkeypatch.setattr(CacheProxyConnection, "MIN_ALLOWED_VERSION", "7.0.0")
    if "r2" not in request.fixturenames:
        return
    # The invalidation for a write of the client `r2` arrives later than the reply. Without a pause,
    # it can evict a value that the test has read since, and expects to find in the cache.
    writer = request.getfixturevalue("r2")
    execute = writer.execute_command

    def execute_and_pause(*arguments: Any, **options: Any) -> Any:
        reply = execute(*arguments, **options)
        time.sleep(INVALIDATION_SECONDS)
        return reply

    monkeypatch.setattr(writer, "execute_command", execute_and_pause)
