"""Removes from a reply whatever two correct servers may report differently."""

from collections.abc import Iterable

from resp import Reply

UNORDERED = {b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"HKEYS", b"HVALS"}
IGNORED_FIELDS = {b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"seen-time"}
HUGE_TIMEOUTS = {b"9223372036854775807", b"9223372036854775808", b"inf", b"+inf"}


def normalize(words: list[bytes], reply: Reply) -> Reply:
    name = words[0]
    reply = without_negative_zero(reply)
    if reply.kind == "-" and HUGE_TIMEOUTS.intersection(words):
        # In Redis 7.0, such a timeout overflows. Later versions reply as Breccia does.
        text = reply.text.replace(b"timeout is negative", b"timeout is out of range")
        return reply._replace(text=text)
    if name in UNORDERED or is_unsorted_search(words):
        return reply._replace(items=tuple(sorted(reply.items)))
    if name == b"HGETALL" or (reply.kind == "%" and name != b"XINFO"):
        return with_pairs(reply, sorted(pairs(reply)))
    if name in (b"XREAD", b"XREADGROUP") and reply.items and reply.items[0].kind == "$":
        return with_pairs(reply, sorted(pairs(reply)))  # a map that has passed through Lua
    if name == b"XPENDING" and len(words) > 3:
        return without_times(reply)
    if name == b"XINFO":
        return description(reply) if words[1:2] == [b"STREAM"] else descriptions(reply)
    return reply


def is_unsorted_search(words: list[bytes]) -> bool:
    is_sorted = b"ASC" in words or b"DESC" in words or (b"COUNT" in words and b"ANY" not in words)
    return words[0].startswith((b"GEOSEARCH", b"GEORADIUS")) and not is_sorted


def without_negative_zero(reply: Reply) -> Reply:
    if reply.items:
        return reply._replace(items=tuple(map(without_negative_zero, reply.items)))
    return reply._replace(text=b"0") if reply.text == b"-0" else reply


def pairs(reply: Reply) -> list[tuple[Reply, ...]]:
    return [reply.items[index : index + 2] for index in range(0, len(reply.items), 2)]


def with_pairs(reply: Reply, entries: Iterable[tuple[Reply, ...]]) -> Reply:
    return reply._replace(items=tuple(item for entry in entries for item in entry))


def without_times(pending: Reply) -> Reply:
    """Blanks the idle or delivery time, which is the next to last item of a pending entry."""
    entries = (
        entry._replace(items=(*entry.items[:-2], blank(entry.items[-2]), entry.items[-1]))
        if len(entry.items) > 2
        else entry
        for entry in pending.items
    )
    return pending._replace(items=tuple(entries))


def descriptions(reply: Reply) -> Reply:
    return reply._replace(items=tuple(map(description, reply.items)))


def description(reply: Reply) -> Reply:
    """Normalizes what XINFO reports about a stream, a group or a consumer."""
    if len(reply.items) % 2:
        return reply
    fields = []
    for name, value in pairs(reply):
        if name.text in IGNORED_FIELDS:
            value = blank(value)
        elif name.text in (b"groups", b"consumers"):
            value = descriptions(value)
        elif name.text == b"pending":
            value = without_times(value)
        fields.append((name, value))
    return with_pairs(reply, sorted(fields))


def blank(reply: Reply) -> Reply:
    """Returns the shape of a reply: its types and lengths, and the text of an error."""
    return reply if reply.kind == "-" else Reply(reply.kind, items=tuple(map(blank, reply.items)))
