"""Sends the same random commands to Breccia and to Redis, and reports where they differ.

After each step, the contents of the keys that it named are compared too. Keys that differ are
replaced on both servers, so that one fault is not reported again by later commands.
tools/compare/redis.sh starts the servers, and describes the settings.
"""

import os
import re
import sys
import time
from collections import Counter
from itertools import pairwise
from random import Random

from redis_grammar import FAMILIES, JUNK, ORDINARY_KEYS, RANKED_KEYS, Grammar, Words
from redis_replies import blank, normalize, pairs
from resp import Connection, Reply, show

PROFILES = {"small": 1.0, "large": 0.3, "ranks": 0.3}  # and their shares of STEPS
STEPS = int(os.environ.get("STEPS") or 10_000)
SEED = int(os.environ.get("SEED") or time.time())
CLASSES_MAX = int(os.environ.get("LIMIT") or 40)
RUN_SECONDS_MAX = 600
REPLY_SECONDS_MAX = 20
DATABASE = 9

# The commands whose replies are random, and the commands that list what they choose from.
RANDOM = {
    b"SPOP": "SMEMBERS",
    b"SRANDMEMBER": "SMEMBERS",
    b"HRANDFIELD": "HGETALL",
    b"ZRANDMEMBER": "ZRANGE 0 -1 WITHSCORES",
}
SCANS = {b"HSCAN", b"SSCAN", b"ZSCAN"}
CONTENTS = {
    b"string": "GET",
    b"hash": "HGETALL",
    b"list": "LRANGE 0 -1",
    b"set": "SMEMBERS",
    b"zset": "ZRANGE 0 -1 WITHSCORES",
}
SCRIPTS = {
    "EVAL call": "return redis.call(unpack(ARGV))",
    "EVAL pcall": "return redis.pcall(unpack(ARGV))",
    "EVAL setresp(3)": "redis.setresp(3) return redis.pcall(unpack(ARGV))",
}
CONTEXTS = ["alone"] * 9 + ["MULTI"] * 3 + list(SCRIPTS)

differences: Counter[str] = Counter()


class Comparison:
    """One profile in one version of the protocol."""

    def __init__(self, profile: str, protocol: int, families: list[str]) -> None:
        self.label = f"SEED={SEED} {profile} RESP{protocol}"
        self.random = Random(self.label)
        self.grammar = Grammar(self.random, profile, families)
        self.step = 0
        self.context = "alone"
        self.batch: list[Words] = []
        self.servers = [Connection(int(port), REPLY_SECONDS_MAX) for port in sys.argv[1:3]]
        self.breccia, self.redis = self.servers
        for server in self.servers:
            server.call("HELLO", protocol)
            server.call("SELECT", DATABASE)
            server.call("FLUSHDB")
        self.redis.call("CONFIG", "SET", "sanitize-dump-payload", "yes")

    def run(self, steps: int) -> None:
        deadline = time.monotonic() + RUN_SECONDS_MAX
        self.compare(self.grammar.sort_keys(), "alone")
        for key in self.grammar.keys:
            self.refill(key)
        while self.step < steps and len(differences) < CLASSES_MAX:
            if time.monotonic() > deadline:
                sys.exit(f"{self.label}: only {self.step} steps in {RUN_SECONDS_MAX} s")
            self.step += 1
            self.take_step()
        self.batch = []
        self.compare_keys(self.grammar.keys)

    def take_step(self) -> None:
        context = self.random.choice(CONTEXTS)
        batch = [self.command(context)]
        if context == "MULTI" and not stands_alone(batch[0]):
            more = (self.command(context) for _ in range(self.random.randint(0, 4)))
            batch += [words for words in more if not stands_alone(words)]
        classes = len(differences)
        if is_dump(batch[0]):
            self.exchange(batch[0], context)
        elif is_rank_with_score(batch[0]):
            self.compare_rank(batch[0])
        else:
            self.compare(batch, context)
        if self.grammar.profile != "ranks":
            named = {word for words in batch for word in words[1:]}
            self.compare_keys([key for key in ORDINARY_KEYS + JUNK if key in named])
            if self.random.random() < 0.2:
                self.refill(self.random.choice(ORDINARY_KEYS))
        elif self.step % 1000 == 0 or len(differences) > classes:
            self.batch = []
            self.compare_keys(RANKED_KEYS)

    def command(self, context: str) -> Words:
        while True:
            words = self.grammar.command()
            # With a spoiled timeout, a command that is sent alone might block forever.
            may_block = context == "alone" and (words[0].startswith(b"B") or b"BLOCK" in words)
            if self.grammar.profile != "ranks" and not may_block and self.random.random() < 0.1:
                words = self.grammar.spoil(words)
            if self.is_defined(words):
                return words

    def is_defined(self, words: Words) -> bool:
        """Returns whether Redis specifies the reply, given the present contents of the keys."""
        name = words[0]
        if len(words) < 3:
            return True
        if name in SCANS:
            return words[2] in (b"0", b"x")
        if name in RANDOM:
            return not re.fullmatch(rb"-\d{5,}", words[2])
        if name in (b"XCLAIM", b"XAUTOCLAIM", b"XPENDING"):
            # A short minimum idle time would make the reply depend on timing.
            return not any(re.fullmatch(rb"[1-9]\d{0,5}", word) for word in words[4:5])
        if is_rank_with_score(words):
            return words[3:] == [b"WITHSCORE"]
        if reads_positions(words):
            # Scores that GEOADD did not write may be no positions, or be equally far away.
            key = words[2 if name == b"GEOSEARCHSTORE" else 1]
            ranges = [("-inf", "1e6"), (str(2**52), "+inf")]
            counts = self.redis.pipeline([("ZCOUNT", key, *ends) for ends in ranges])
            return all(count.kind == "-" or count.text == b"0" for count in counts)
        if is_unsorted(words):
            return self.redis.call("TYPE", words[1]).text != b"set"
        if is_lexical(words):
            key = words[2 if name == b"ZRANGESTORE" else 1]
            ends = self.redis.pipeline([("ZRANGE", key, end, end, "WITHSCORES") for end in (0, -1)])
            first, last = (list(end.leaves())[1:] for end in ends)
            return first == last
        return True

    def refill(self, key: bytes) -> None:
        self.compare(self.grammar.refill(key), "alone")
        self.compare_keys([key])

    def compare(self, batch: list[Words], context: str) -> None:
        self.batch, self.context = batch, context
        ours, theirs = (self.send(server) for server in self.servers)
        if len(ours) != len(theirs):
            self.report("EXEC", Reply("*", items=tuple(ours)), Reply("*", items=tuple(theirs)))
            return
        # In a transaction, the replies to queuing follow those to the commands.
        for index, (our, their) in enumerate(zip(ours, theirs, strict=True)):
            words = batch[index % len(batch)]
            if words[0] in RANDOM and their.text != b"QUEUED" and blank(our) == blank(their):
                if self.is_valid_choice(words, our, their):
                    continue
            elif words[0] in SCANS and len(our.items) == len(their.items) == 2:
                our, their = scan(self.breccia, words, our), scan(self.redis, words, their)
            our, their = normalize(words, our), normalize(words, their)
            if our != their:
                self.report(command_name(words), our, their, words)
                return

    def exchange(self, words: Words, context: str) -> None:
        """Restores each server's payload of a key on the other, and compares after each."""
        key = words[1]
        expiry = b"%d" % max(0, int(self.redis.call("PEXPIRETIME", key).text))
        self.batch, self.context = [words], context
        ours, theirs = (self.send(server)[0] for server in self.servers)
        if ours.kind != theirs.kind:
            self.report("DUMP", ours, theirs, words)
        elif ours.kind == "$":
            for server, payload in ((self.breccia, theirs), (self.redis, ours)):
                self.batch = [[b"RESTORE", key, expiry, payload.text, b"REPLACE", b"ABSTTL"]]
                if (reply := self.send(server)[0]).text != b"OK":
                    subject = "RESTORE in Redis" if server is self.redis else "RESTORE"
                    self.report(subject, reply, Reply("+", b"OK"))
                self.compare_keys([key])

    def compare_rank(self, words: Words) -> None:
        """Compares a rank WITHSCORE, which Redis 7.0 lacks, with a rank and a score."""
        if os.environ.get("BINARY") == "redis":
            return
        self.batch, self.context = [words], "alone"
        rank, score = self.redis.pipeline([words[:3], ["ZSCORE", *words[1:3]]])
        theirs = {":": Reply("*", items=(rank, score)), "$nil": Reply("*nil")}.get(rank.kind, rank)
        (ours,) = self.send(self.breccia)
        if ours != normalize(words, theirs):
            self.report(command_name(words), ours, theirs, words)

    def send(self, server: Connection) -> list[Reply]:
        if self.context == "alone":
            return server.pipeline(self.batch)
        if self.context == "MULTI":
            _, *queued, executed = server.pipeline([["MULTI"], *self.batch, ["EXEC"]])
            return [*executed.items, *queued] if executed.items else [*queued, executed]
        (words,) = self.batch
        keys = [word for word in words if word in self.grammar.keys]
        return server.pipeline([["EVAL", SCRIPTS[self.context], len(keys), *keys, *words]])

    def is_valid_choice(self, words: Words, ours: Reply, theirs: Reply) -> bool:
        """Checks a random reply. After SPOP, makes Redis remove what Breccia has removed."""
        chosen = entries(ours, has_values=len(words) > 3)
        if not chosen:
            return True
        name, key = words[:2]
        if name == b"SPOP":
            self.redis.pipeline([("SADD", key, *theirs.leaves())])
        contents = normalize(words, self.redis.call(*on_key(RANDOM[name], key)))
        available = set(entries(contents, has_values=name in (b"HRANDFIELD", b"ZRANDMEMBER")))
        available |= {entry[:1] for entry in available}
        if name == b"SPOP":
            self.redis.call("SREM", key, *ours.leaves())
        may_repeat = len(words) > 2 and words[2].startswith(b"-")
        return set(chosen) <= available and (may_repeat or len(set(chosen)) == len(chosen))

    def compare_keys(self, keys: Words) -> None:
        for key in keys:
            if difference := self.key_difference(key):
                after = command_name(self.batch[-1]) if len(self.batch) == 1 else "several commands"
                self.report(f"contents after {after}", *difference, key=key)
                commands = self.grammar.refill(key) if key in RANKED_KEYS else [[b"DEL", key]]
                for server in self.servers:
                    server.pipeline(commands)

    def key_difference(self, key: bytes) -> tuple[Reply, Reply] | None:
        kind = self.redis.call("TYPE", key).text
        commands = [[b"TYPE", key], [b"EXPIRETIME", key]]
        if kind == b"stream":
            commands.append([b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])
        elif kind in CONTENTS:
            commands.append(on_key(CONTENTS[kind], key))
        replies = [server.pipeline(commands) for server in self.servers]
        if replies[0] == replies[1]:
            return None  # Normalizing takes longer than anything else.
        ours, theirs = (Reply("*", items=tuple(map(normalize, commands, each))) for each in replies)
        return None if ours == theirs else (ours, theirs)

    def report(
        self, subject: str, ours: Reply, theirs: Reply, words: Words | None = None, key: bytes = b""
    ) -> None:
        """Counts a difference, and prints it if it is the first of its class."""
        if self.context in SCRIPTS and ours.kind == "-" and outline(ours) == outline(theirs):
            subject = "the details of an error in a script"
        category = f"{subject}: {outline(ours)} instead of {outline(theirs)}"
        differences[category] += 1
        if differences[category] > 1:
            return
        print(f"\n{category}\n  {self.label}, step {self.step}, {self.context}")
        for command in self.batch[-5:] if words is None or self.context == "MULTI" else [words]:
            print(f"  {'>' if command is words else ' '} {' '.join(map(show, command))[:400]}")
        if words is None and key:
            print(f"  the type, expiry and contents of {show(key)}:")
        our_text, their_text = str(ours), str(theirs)
        start = max(0, len(os.path.commonprefix([our_text, their_text])) - 160)
        for server, text in (("Breccia", our_text), ("Redis", their_text)):
            print(f"  {server:8}{'...' if start else ''}{text[start : start + 400]}", flush=True)


def stands_alone(words: Words) -> bool:
    """Returns whether a command is judged by the contents of its key before or after the step."""
    tests = (is_lexical, is_unsorted, is_dump, is_rank_with_score, reads_positions)
    return words[0] in RANDOM or words[0] in SCANS or any(test(words) for test in tests)


def is_dump(words: Words) -> bool:
    return words[0] == b"DUMP" and len(words) == 2


def is_rank_with_score(words: Words) -> bool:
    return words[0] in (b"ZRANK", b"ZREVRANK") and len(words) > 3


def reads_positions(words: Words) -> bool:
    return words[0].startswith(b"GEO") and words[0] != b"GEOADD"


def is_lexical(words: Words) -> bool:
    return b"LEX" in words[0] or b"BYLEX" in words


def is_unsorted(words: Words) -> bool:
    """Returns whether the command is a SORT whose BY pattern has no `*`."""
    return any(a == b"BY" and b"*" not in b for a, b in pairwise(words))


def command_name(words: Words) -> str:
    return b" ".join(words[: 2 if words[0] in (b"XINFO", b"XGROUP") else 1]).decode()


def on_key(template: str, key: bytes) -> Words:
    name, *arguments = template.encode().split()
    return [name, key, *arguments]


def entries(reply: Reply, has_values: bool) -> list[tuple[bytes, ...]]:
    leaves = [b"0" if leaf == b"-0" else leaf for leaf in reply.leaves()]
    width = 2 if has_values else 1
    return [tuple(leaves[index : index + width]) for index in range(0, len(leaves), width)]


def scan(server: Connection, words: Words, reply: Reply) -> Reply:
    """Follows a scan to its end, and returns its distinct entries in order."""
    found: set[tuple[Reply, ...]] = set()
    for _ in range(10_000):
        if len(reply.items) != 2:
            return reply
        cursor, page = reply.items
        found.update([(item,) for item in page.items] if words[0] == b"SSCAN" else pairs(page))
        if cursor.text == b"0":
            break
        (reply,) = server.pipeline([[*words[:2], cursor.text, *words[3:]]])
    else:
        return Reply("-", b"the scan did not end")
    if words[0] == b"ZSCAN":
        # Redis formats these scores differently in each of its encodings.
        found = {(member, Reply("$", b"%r" % (float(score.text) + 0))) for member, score in found}
    return Reply("*", items=tuple(item for entry in sorted(found) for item in entry))


def outline(reply: Reply) -> str:
    """Describes a reply so coarsely that the differences with one cause are counted together."""
    if reply.kind == "-":
        return re.sub(r"'.*?'|\d+| script: .*", "", reply.text.decode(errors="replace"))[:60]
    return reply.kind


def main() -> None:
    names = sys.argv[3:]
    if not set(names) <= {*PROFILES, *FAMILIES}:
        sys.exit(f"redis-compare: choose from {', '.join([*PROFILES, *FAMILIES])}")
    families = [name for name in FAMILIES if name in names] or list(FAMILIES)
    for profile in [name for name in PROFILES if name in names] or PROFILES:
        for protocol in (2, 3):
            if len(differences) >= CLASSES_MAX:
                break
            comparison = Comparison(profile, protocol, families)
            try:
                comparison.run(int(STEPS * PROFILES[profile]))
            except OSError as error:
                batch = [" ".join(map(show, words))[:400] for words in comparison.batch[-5:]]
                sys.exit(f"{comparison.label}, step {comparison.step}: {error} at or after {batch}")
            print(f"{comparison.label}: {comparison.step} steps", flush=True)
    for category, count in differences.most_common():
        print(f"{count:6} {category}")
    print(f"differences: {differences.total()}, in {len(differences)} classes")
    sys.exit(bool(differences))


if __name__ == "__main__":
    main()
