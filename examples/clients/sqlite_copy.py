"""Keeps a SQLite table equal to a plain table. Usage: sqlite_copy.py CHANGES_URL... DATABASE"""

import base64
import http.client
import json
import sqlite3
import sys
import time
import urllib.error
import urllib.request
from typing import Any

if len(sys.argv) < 3:
    sys.exit(__doc__)
urls = sys.argv[1:-1]  # one for each node
db = sqlite3.connect(sys.argv[-1], timeout=60)
db.executescript("""
    pragma journal_mode = wal;
    create table if not exists position (cursor);
    create table if not exists rows (key primary key, slot, value, expires_at_micros);
    create table if not exists held (at_micros, change);
""")
if db.execute("pragma table_info(refill)").fetchall():  # An older version was copying.
    db.executescript("begin; delete from position; drop table refill; commit")
# With users, add "authorization": "Bearer TOKEN".
headers = {"content-type": "application/json", "accept": "application/x-ndjson"}
DELETE_ALL = {"at_micros": 0, "type": "delete_range", "first_slot": 0, "last_slot": 16383}


def data(text: str | dict[str, str] | None) -> str | bytes | None:
    return base64.b64decode(text["base64"]) if isinstance(text, dict) else text


def apply(it: Any) -> None:
    if it["type"] == "put":
        row = (data(it["key"]), it["slot"], data(it["value"]), it.get("expires_at_micros"))
        db.execute("replace into rows values (?, ?, ?, ?)", row)
    elif it["type"] == "delete":
        db.execute("delete from rows where key = ?", (data(it["key"]),))
    else:
        db.execute(
            """delete from rows where slot between :first and :last
               and cast(key as blob) >= cast(:start as blob)
               and (:end is null or cast(key as blob) < cast(:end as blob))""",
            {
                "first": it["first_slot"],
                "last": it["last_slot"],
                "start": data(it.get("from", "")),
                "end": data(it.get("to")),
            },
        )


def store(page: Any, until: int | None) -> None:
    """Stores a page, and applies the changes before `until`, which are whole transactions."""
    with db:  # The changes and their cursor are one transaction.
        db.execute("begin immediate")
        changes = page["changes"]
        if db.execute("delete from position").rowcount == 0:  # A new copy replaces all rows.
            db.execute("delete from held")
            changes = [DELETE_ALL, *changes]
        db.execute("insert into position values (?)", (page["cursor"],))
        held = [(it["at_micros"], json.dumps(it)) for it in changes]
        db.executemany("insert into held values (?, ?)", held)
        if until is not None:
            complete = "select change from held where at_micros < ? order by rowid"
            for (change,) in db.execute(complete, (until,)):
                apply(json.loads(change))
            db.execute("delete from held where at_micros < ?", (until,))


def follow(url: str) -> None:
    saved = db.execute("select cursor from position").fetchone()
    start = {"cursor": saved[0]} if saved else {"initial": True}
    body = json.dumps({**start, "whole_transactions": True}).encode()
    applied_until = None
    with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=60) as lines:
        for page in map(json.loads, lines):
            if "error" in page:  # The next request gets the error's status.
                return
            until = page.get("complete_until_micros")
            store(page, until if until != applied_until else None)
            applied_until = until


while True:
    try:
        follow(urls[0])
    except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
        status = error.code if isinstance(error, urllib.error.HTTPError) else 503
        if isinstance(error, urllib.error.HTTPError) and status < 500:
            print(error.read().decode(), file=sys.stderr)
        else:
            print(error, file=sys.stderr)
        if status in (409, 410):  # The feed has a gap, so copy the table again.
            db.executescript("delete from position")
        elif status < 500:
            sys.exit(1)
        else:  # Any node can continue the cursor.
            urls.append(urls.pop(0))
    time.sleep(1)
