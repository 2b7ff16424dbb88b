"""Starts PostgreSQL on the loopback interface, from $POSTGRES_BIN or else from the PATH."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from failures import Failure, NotYet, require, retry

HOST = "127.0.0.1"
START_SECONDS_MAX = 300
# PostgreSQL does not run as root.
POSTGRES_USER = "nobody" if os.geteuid() == 0 else None
# The caller's settings could direct the clients to another server.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
REFERENCE_LOCALE = ["-EUTF8", "--locale=C", "--locale-provider=builtin", "--builtin-locale=C.UTF-8"]


def output_of(*command: object, **options: Any) -> str:
    words = [str(word) for word in command]
    ended = subprocess.run(
        words, capture_output=True, text=True, check=False, env=ENVIRONMENT, **options
    )
    require(ended.returncode == 0, f"{words[0]} failed: {(ended.stdout + ended.stderr)[-400:]}")
    return str(ended.stdout)


def find_programs() -> Path | None:
    """Returns the directory of `postgres`, `initdb` and `psql`."""
    server = shutil.which("postgres", path=os.environ.get("POSTGRES_BIN"))
    return Path(server).resolve().parent if server else None


def programs_of_18() -> Path:
    programs = find_programs()
    if not programs or "(PostgreSQL) 18" not in output_of(programs / "postgres", "--version"):
        raise Failure("set POSTGRES_BIN to the directory of PostgreSQL 18's programs")
    return programs


@contextlib.contextmanager
def serving(
    programs: Path, folder: Path, port: int, initdb_flags: Sequence[str], flags: Sequence[str]
) -> Iterator[None]:
    """Runs a server until the end of the block. It creates its data in `folder`, if needed."""
    owner: dict[str, Any] = {"user": POSTGRES_USER, "cwd": folder}
    if not (folder / "data").exists():
        if POSTGRES_USER:
            shutil.chown(folder, POSTGRES_USER)
        output_of(programs / "initdb", *initdb_flags, "-N", "data", **owner)
    address = [f"--listen_addresses={HOST}", f"--port={port}", "--unix_socket_directories="]
    with open(folder / "log", "wb") as log:
        command = [str(programs / "postgres"), "-Ddata", *address, *flags]
        server = subprocess.Popen(command, stderr=log, env=ENVIRONMENT, **owner)

    def check_ready() -> None:
        logged = (folder / "log").read_text()
        require(server.poll() is None, f"PostgreSQL has exited: {logged[-400:]}")
        require("ready to accept" in logged, "PostgreSQL is still starting", NotYet)

    with server:
        try:
            retry(check_ready, START_SECONDS_MAX, pause=0.02)
            yield
        finally:
            server.send_signal(signal.SIGINT)


@contextlib.contextmanager
def reference() -> Iterator[str]:
    """Runs an empty PostgreSQL 18 with Breccia's locale and time zone, and yields its URL."""
    programs = programs_of_18()
    with socket.create_server((HOST, 0)) as unused:
        port = unused.getsockname()[1]
    flags = ["--fsync=off", "--jit=off", "--timezone=UTC"]
    with (
        tempfile.TemporaryDirectory() as folder,
        serving(programs, Path(folder), port, ["-Upostgres", *REFERENCE_LOCALE], flags),
    ):
        yield f"postgresql://postgres@{HOST}:{port}/postgres"
