"""Runs the short checks, which use a library in database 0 of the standalone endpoint.

A check is a program that takes its name as an argument, and exits with code 0 if the library
behaved correctly. Its keys are distinct from those of the other checks. Its environment has:

- REDIS_URL and OTHER_REDIS_URL, the addresses of two nodes in the form `redis://HOST:PORT`.
- NODE_PID, the process of the first of these nodes, unless the server is not ours to kill.
"""

import os
import subprocess
import sys
from pathlib import Path

from cluster import Cluster

HERE = Path(__file__).parent
INSTALLED = Path(os.environ["INSTALLED"])
SECONDS_MAX = 60

DJANGO = [sys.executable, f"{HERE}/django_checks.py"]
REDIS_PY = [sys.executable, f"{HERE}/redis_py_checks.py"]
REDIS_PY_4 = [f"{INSTALLED}/python-redis4/bin/python", f"{HERE}/redis4_checks.py"]
NODE_JS = ["node", f"{INSTALLED}/node_checks.js"]

# These need three nodes, so they cannot run on the server that URL names.
SENTINEL_CHECKS = {
    "sentinel-peers": REDIS_PY,
    "sentinel-name": REDIS_PY,
    "sentinel-failover": NODE_JS,
}
CHECKS = {
    "django": DJANGO,
    "django-redis": DJANGO,
    "cacheops": DJANGO,
    "channels": DJANGO,
    "arq": REDIS_PY_4,
    "tasktiger": REDIS_PY_4,
    "pottery": REDIS_PY,
    "bull": NODE_JS,
    "resque": NODE_JS,
    "redlock": NODE_JS,
    "keyv": NODE_JS,
    "node-redis-cache": NODE_JS,
    "cashews": REDIS_PY,
} | SENTINEL_CHECKS


def judge(name: str, directory: Path, cluster: Cluster | None) -> bool:
    """Runs a check, prints its outcome, and returns whether it passed."""
    if cluster:
        settings = {
            "REDIS_URL": cluster.standalone_url(0),
            "OTHER_REDIS_URL": cluster.standalone_url(1),
            "NODE_PID": str(cluster.processes[0].pid),
        }
    else:
        settings = dict.fromkeys(["REDIS_URL", "OTHER_REDIS_URL"], os.environ["URL"])
    log = directory / f"{name}.log"
    failure = run(name, settings, log)
    print(f"{name}: {f'FAILED: {failure}' if failure else 'passed'}", flush=True)
    if failure:
        for line in log.read_text(errors="replace").splitlines()[-20:]:
            print(f"  {line[:300]}", flush=True)
    if cluster:
        if name == "sentinel-failover":
            cluster.restart_node(0)
        cluster.check_alive()
    return failure is None


def run(name: str, settings: dict[str, str], log: Path) -> str | None:
    """Returns the reason why the check failed, or None if it passed."""
    with log.open("wb") as output:
        try:
            code = subprocess.call(
                [*CHECKS[name], name],
                # PYTHONOPTIMIZE would disable the assertions.
                env=os.environ | settings | {"PYTHONOPTIMIZE": ""},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=SECONDS_MAX,
            )
        except subprocess.TimeoutExpired:
            return f"it did not finish within {SECONDS_MAX} s"
    return f"it exited with code {code}" if code else None
