"""Keeps a share of a table in SQLite, with stock gRPC. Run by pipelines.py, which kills it.

    grpc_copy.py TABLE PART DATABASE

The working directory must have the modules that protoc generates from changes.proto.
"""

import importlib
import os
import sqlite3
import sys
import time
from typing import Any

import grpc

SCHEMA = """
    create table if not exists positions (part primary key, cursor);
    create table if not exists rows (key primary key, slot, value, part);
"""
GAPS = (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.OUT_OF_RANGE)


def apply(database: sqlite3.Connection, part: str, change: Any) -> None:
    match change.WhichOneof("event"):
        case "put":
            row = (change.put.row.key.decode(), change.put.slot, change.put.row.value.decode())
            database.execute("replace into rows values (?, ?, ?, ?)", (*row, part))
        case "delete":
            database.execute("delete from rows where key = ?", (change.delete.key.decode(),))
        case _:
            deleted = change.delete_range
            end = deleted.to_key.decode() if deleted.HasField("to_key") else None
            database.execute(
                """delete from rows where slot between :first and :last
                   and key >= :start and (:end is null or key < :end)""",
                {
                    "first": deleted.first_slot,
                    "last": deleted.last_slot,
                    "start": deleted.from_key.decode(),
                    "end": end,
                },
            )


def follow(database: sqlite3.Connection, stub: Any, table: str, part: str) -> None:
    saved = database.execute("select cursor from positions where part = ?", (part,)).fetchone()
    start = {"cursor": saved[0]} if saved else {"initial": True}
    messages = importlib.import_module("breccia.v1.changes_pb2")
    for page in stub.Follow(messages.FollowRequest(table=table, part=part, **start)):
        with database:  # The changes and their cursor are one transaction.
            if not saved:
                database.execute("delete from rows where part = ?", (part,))
                saved = True
            for change in page.changes:
                apply(database, part, change)
            database.execute("replace into positions values (?, ?)", (part, page.cursor))


def main(table: str, part: str, path: str) -> None:
    sys.path.insert(0, ".")
    stubs = importlib.import_module("breccia.v1.changes_pb2_grpc")
    stub = stubs.ChangesStub(grpc.insecure_channel(os.environ["BRECCIA_SERVER"]))
    database = sqlite3.connect(path, timeout=60)
    database.executescript(SCHEMA)
    while True:
        try:
            follow(database, stub, table, part)
        except grpc.RpcError as error:
            if error.code() in GAPS:
                with database:
                    database.execute("delete from positions where part = ?", (part,))
            elif error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
