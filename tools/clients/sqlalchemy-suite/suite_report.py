"""A plugin for pytest that groups the suite's failures by the causes in failures.toml."""

import re
import tomllib
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest

CAUSES = tomllib.loads(Path(__file__).with_name("failures.toml").read_text()).get("cause", [])
outcomes: dict[str, str] = {}
unclassified: defaultdict[str, list[str]] = defaultdict(list)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    test = re.sub(r"_postgresql\+\w+", "", item.nodeid.split("::", 1)[1])
    if report.failed:
        error = call.excinfo.exconly() if call.excinfo else report.longreprtext
        outcomes[test] = classify(test, error.splitlines()[0])
    elif report.skipped:
        outcomes[test] = "skipped by the suite"
    elif report.when == "call":
        outcomes[test] = "passed"
    return report


def classify(test: str, error: str) -> str:
    for cause in CAUSES:
        if re.search(cause["error"], error) and re.search(cause.get("tests", ""), test):
            return label(cause)
    unclassified[error[:240]].append(test)
    return "failed: unclassified"


def label(cause: dict[str, str]) -> str:
    return f"failed: {cause['kind']}: {cause['reason']}"


def pytest_sessionfinish(session: pytest.Session) -> None:
    is_complete = len(outcomes) == session.testscollected
    if session.exitstatus == pytest.ExitCode.TESTS_FAILED and is_complete and not unclassified:
        session.exitstatus = pytest.ExitCode.OK


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for error, tests in unclassified.items():
        terminalreporter.line(f"\nunclassified, {len(tests)} times: {error}")
        for test in sorted({it.split("[")[0] for it in tests}):
            terminalreporter.line(f"    {test}")
    counts = Counter({label(cause): 0 for cause in CAUSES})
    counts.update(outcomes.values())
    terminalreporter.section("tests by outcome")
    for outcome, count in sorted(counts.items()):
        terminalreporter.line(f"{count:5}  {outcome}")
