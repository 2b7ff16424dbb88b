#!/usr/bin/env python3
"""Measures the amount of code to read, to compare two checkouts by the same rules.

  tools/count.py CHECKOUT           lines of production code and public names, by crate
  tools/count.py CHECKOUT BINARY    also the files that a SET, a REST put and a query pass through

BINARY is a debug build of the checkout for x86-64. It runs under valgrind's callgrind; a file
counts if one of its functions is called for every request, beyond the calls of an idle node.
"""

import collections
import ctypes
import pathlib
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request

TESTS = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{", re.M)
PUBLIC = re.compile(
    r"^\s*pub (?:const |async |unsafe )*(fn|struct|enum|trait|type|const|static|mod) (\w+)", re.M
)
REQUESTS = 200
QUERY = b'{"sql": "select max(_key) from redis"}'


def count_source(checkout):
    """Prints lines, with comments and without tests, and distinct public names."""
    total = collections.Counter()
    for crate in sorted((checkout / "crates").iterdir()):
        files = [file for file in (crate / "src").rglob("*.rs") if "tests" not in file.parts]
        files = [file for file in files if not file.name.endswith("tests.rs")]
        texts = [TESTS.split(file.read_text())[0] for file in files]
        lines = sum(text.count("\n") for text in texts)
        names = len({name for text in texts for name in PUBLIC.findall(text)})
        total.update(lines=lines, names=names)
        print(f"{crate.name:12} {lines:7} lines {names:5} public names")
    print(f"{'all':12} {total['lines']:7} lines {total['names']:5} public names")


def calls_in(dump):
    """How often each function of the workspace was called, by crate, file and name."""
    calls, own, other, function = collections.Counter(), None, None, None
    for line in dump.read_text().splitlines():
        key, _, value = line.partition("=")
        if key in ("fl", "fi", "fe"):
            own = value
        elif key in ("cfl", "cfi"):
            other = value
        elif key == "cfn":
            function = value
        elif key == "calls":
            file = re.fullmatch(r"(?:.*/)?crates/(\w+)/src/(.*)", other or own)
            if file and "/rustc/" not in file[0]:
                calls[file[1], file[2], function] += int(value.split()[0])
            other = None
    return calls


def hide_auxv():
    """Makes prctl(PR_GET_AUXV) fail, by seccomp: it shows rustix a vDSO that valgrind has removed."""
    load, equal, end = 0x20, 0x15, 0x06
    steps = [(load, 0, 0, 0), (equal, 0, 3, 157), (load, 0, 0, 16), (equal, 0, 1, 0x41555856)]
    steps += [(end, 0, 0, 0x00050016), (end, 0, 0, 0x7FFF0000)]  # EINVAL; allow
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    prctl, no_new_privileges, seccomp = ctypes.CDLL(None).prctl, 38, 22
    prctl(no_new_privileges, 1, 0, 0, 0)
    prctl(seccomp, 2, struct.pack("HP", len(steps), ctypes.addressof(code)))


def count_paths(binary, folder):
    """Prints the files that each kind of request passes through on a node that stands alone."""
    callgrind = ["valgrind", "-q", "--tool=callgrind", "--fair-sched=yes", "--compress-strings=no"]
    callgrind += ["--compress-pos=no", f"--callgrind-out-file={folder}/dump"]
    serve = ["serve", "--data", f"{folder}/data", "--shards", "1", "--log", "error"]
    serve += [word for port in ("--http", "--resp", "--peer") for word in (port, "127.0.0.1:0")]
    command = [*callgrind, binary, *serve]
    node = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, preexec_fn=hide_auxv)

    def during(work):
        subprocess.run(["callgrind_control", "-z", str(node.pid)], capture_output=True, check=True)
        began = time.monotonic()
        work()
        took = time.monotonic() - began
        subprocess.run(["callgrind_control", "-d", str(node.pid)], capture_output=True, check=True)
        return calls_in(max(folder.glob("dump.*"), key=lambda dump: int(dump.suffix[1:]))), took

    try:
        addresses = dict(node.stdout.readline().split() for _ in range(3))
        redis = socket.create_connection(tuple(addresses["resp"].split(":"))).makefile("rwb", 0)

        def http(method, path, body, kind):
            url, headers = f"http://{addresses['http']}/v1/{path}", {"content-type": kind}
            urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method)).read()

        def redis_set():
            redis.write(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n")
            assert redis.readline() == b"+OK\r\n"

        requests = {
            "SET": redis_set,
            "REST put": lambda: http("PUT", "tables/redis/rows/k", b"v", "text/plain"),
            "query": lambda: http("POST", "sql", QUERY, "application/json"),
        }
        for name, request in requests.items():
            request()
            busy, took = during(lambda: [request() for _ in range(REQUESTS)])
            idle, _ = during(lambda: time.sleep(took))
            files = {name[:2] for name in busy if busy[name] - idle[name] >= 0.9 * REQUESTS}
            crates = collections.Counter(crate for crate, _ in sorted(files))
            print(f"{name}: {len(files)} files in {len(crates)} crates: {dict(crates)}")
            print("  " + " ".join(sorted("/".join(file) for file in files)))
    finally:
        node.kill()
        node.wait()


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    count_source(pathlib.Path(sys.argv[1]))
    if len(sys.argv) == 3:
        with tempfile.TemporaryDirectory() as temporary:
            count_paths(sys.argv[2], pathlib.Path(temporary))
