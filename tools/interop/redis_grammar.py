"""Random Redis commands for redis_compare.py, generated from templates.

In a template, `[ ]` is optional, `{ }` occurs one to three times, `< >` likewise but preceded by
the count, and `( )` occurs once. `|` separates alternatives. A lowercase word names a generator.
"""

import hashlib
import re
from collections.abc import Callable, Iterator
from functools import cache
from random import Random

Words = list[bytes]

KEY_COMMANDS = """
DEL {key}; UNLINK key; EXISTS {key}; TYPE key; RENAME key key; RENAMENX key key; TOUCH {key}
COPY key key [REPLACE]; EXPIREAT key instant [NX|XX|GT|LT]; EXPIRETIME key; PERSIST key
SET string value [NX|XX] [GET] [KEEPTTL]; GET key; MGET {key}; APPEND key value; INCR key
STRLEN key; GETDEL key; SETNX key value; GETRANGE key 0 index; DBSIZE
(SORT|SORT_RO) sortable [BY (weight:*|object:*->f|nosort)] [LIMIT index count] [ASC|DESC]
(SORT|SORT_RO) sortable [BY weight:*] [{GET (#|weight:*|object:*->f|none)}] [DESC]
SORT sortable ALPHA [LIMIT index count] [GET #] [GET object:*->f] [DESC] [STORE list]
SORT sortable [BY (weight:*|nosort)] [GET weight:*] STORE list
"""
HASH_COMMANDS = """
HSET hash {member value}; HSET hash {member value}; HMSET hash {member value}; HDEL hash {member}
HSETNX hash member value; HGET hash member; HMGET hash {member}; HEXISTS hash member; HLEN hash
HSTRLEN hash member; HGETALL hash; HKEYS hash; HVALS hash; HINCRBY hash member integer
HINCRBYFLOAT hash member score; HRANDFIELD hash [index [WITHVALUES]]
HSCAN hash 0 [MATCH pattern] [COUNT count]
"""
LIST_COMMANDS = """
(LPUSH|RPUSH) list {member}; (LPUSH|RPUSH) list {member}; (LPUSHX|RPUSHX) list {member}
(LPOP|RPOP) list [count]; LLEN list; LINDEX list index; LRANGE list ranks
LSET list index member; LINSERT list (BEFORE|AFTER) member member; LREM list index member
LTRIM list (ranks|0 -2|1 -1|2 -3); LPOS list member [RANK index] [COUNT count] [MAXLEN count]
RPOPLPUSH list list; LMOVE list list (LEFT|RIGHT) (LEFT|RIGHT)
LMPOP <list> (LEFT|RIGHT) [COUNT count]; (BLPOP|BRPOP) {list} 0.002; BRPOPLPUSH list list 0.002
BLMOVE list list (LEFT|RIGHT) (LEFT|RIGHT) 0.002; BLMPOP 0.002 <list> (LEFT|RIGHT) [COUNT count]
"""
SET_COMMANDS = """
SADD set {member}; SADD set {member}; SREM set {member}; SCARD set; SMEMBERS set
SISMEMBER set member; SMISMEMBER set {member}; SMOVE set set member; SPOP set [count]
SRANDMEMBER set [index]; (SINTER|SUNION|SDIFF) {set}; SINTERCARD <set> [LIMIT count]
(SINTERSTORE|SUNIONSTORE|SDIFFSTORE) set {set}; SSCAN set 0 [MATCH pattern] [COUNT count]
"""
COMBINE = "(1 source [WEIGHTS score]|2 source source [WEIGHTS score score]|<source>)"
LIMIT = "[LIMIT (index index|0 count|count count|count -1)]"
SORTED_SET_COMMANDS = f"""
ZADD zset {{score member}}; ZADD zset [NX|XX] [GT|LT] [CH] {{score member}}; ZADD lex {{0 member}}
ZADD zset [NX|XX] [GT|LT] [CH] INCR score member; ZINCRBY zset score member; ZREM zset {{member}}
ZCARD zset; ZSCORE zset member; ZMSCORE zset {{member}}; (ZRANK|ZREVRANK) zset member
ZCOUNT zset scores; ZLEXCOUNT lex names; ZRANGE zset ranks [REV] [WITHSCORES]
ZRANGE zset (scores BYSCORE|scores_down BYSCORE REV) {LIMIT} [WITHSCORES]
ZRANGE lex (names BYLEX|names_down BYLEX REV) {LIMIT}; ZREVRANGE zset ranks [WITHSCORES]
(ZRANGEBYSCORE zset scores|ZREVRANGEBYSCORE zset scores_down) [WITHSCORES] {LIMIT}
(ZRANGEBYLEX lex names|ZREVRANGEBYLEX lex names_down) {LIMIT}
ZRANGESTORE zset (zset ranks [REV]|lex names BYLEX {LIMIT}|lex names_down BYLEX REV)
ZRANGESTORE zset zset (scores BYSCORE|scores_down BYSCORE REV) {LIMIT}; ZREMRANGEBYRANK zset ranks
ZREMRANGEBYSCORE zset scores; ZREMRANGEBYLEX lex names; (ZPOPMIN|ZPOPMAX) zset [count]
ZMPOP <zset> (MIN|MAX) [COUNT count]; (BZPOPMIN|BZPOPMAX) {{zset}} 0.002
BZMPOP 0.002 <zset> (MIN|MAX) [COUNT count]; ZRANDMEMBER zset [index [WITHSCORES]]
(ZUNION|ZINTER) {COMBINE} [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]; ZDIFF <source> [WITHSCORES]
(ZUNIONSTORE|ZINTERSTORE) zset {COMBINE} [AGGREGATE (SUM|MIN|MAX)]; ZDIFFSTORE zset <source>
ZINTERCARD <source> [LIMIT count]; ZSCAN zset 0 [MATCH pattern] [COUNT count]
(ZRANK|ZREVRANK) zset member WITHSCORE
"""
# STOREDIST is left out, because the last digits of a distance depend on Redis's C library.
AREA = "(FROMMEMBER member|FROMLONLAT point) (BYRADIUS length|BYBOX length length) unit"
NEAREST = "[ASC|DESC] [COUNT count|COUNT 9999 ANY]"
DETAILS = "[WITHDIST] [WITHHASH] [WITHCOORD]"
GEO_COMMANDS = f"""
GEOADD geo {{point member}}; GEOADD geo [NX|XX] [CH] {{point member}}; ZREM geo member
(GEOPOS|GEOHASH) geo [{{member}}]; GEODIST geo member member [unit]
GEOSEARCH geo {AREA} {NEAREST} {DETAILS}; GEOSEARCHSTORE geo geo {AREA} {NEAREST}
(GEORADIUS|GEORADIUS_RO) geo point length unit {NEAREST} ({DETAILS}|[WITHDIST] STORE geo)
(GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO) geo member length unit {NEAREST} ({DETAILS}|STORE geo)
"""
DUMP_COMMANDS = "DUMP key; DUMP key; DUMP stream; RESTORE key index member [REPLACE] [ABSTTL]"
CLAIM_OPTIONS = "[IDLE 7200000|TIME 1000] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]"
STREAM_COMMANDS = f"""
XADD stream fresh {{member value}}; XADD stream fresh {{member value}}; XADD stream id member value
XADD stream [NOMKSTREAM] [MAXLEN [=] size|MINID [=] id] fresh member value; XLEN stream
XTRIM stream (MAXLEN [=] size|MINID [=] id); XDEL stream {{id}}
XRANGE stream (-|position) (+|position) [COUNT count]
XREVRANGE stream (+|position) (-|position) [COUNT count]
XREAD [COUNT count] [BLOCK 2] STREAMS (stream (id|0|$)|stream stream id (id|$))
XSETID stream (id|fresh) [ENTRIESADDED (size|1000)] [MAXDELETEDID id]
XGROUP CREATE stream group (id|0|$) [MKSTREAM] [ENTRIESREAD index]; XGROUP DESTROY stream group
XGROUP CREATE stream group 0; XGROUP SETID stream group (id|0|$) [ENTRIESREAD index]
XGROUP (CREATECONSUMER|DELCONSUMER) stream group consumer; XACK stream group {{id}}
XREADGROUP GROUP group consumer [COUNT count] [BLOCK 2] [NOACK] STREAMS stream (new|new|id|0)
XREADGROUP GROUP group consumer [COUNT count] STREAMS (stream new|stream stream new (new|0))
XPENDING stream group [[IDLE idle] (-|position) (+|position) count [consumer]]
XCLAIM stream group consumer idle {{id}} {CLAIM_OPTIONS}
XAUTOCLAIM stream group consumer idle (-|0|position) [COUNT count] [JUSTID]
XINFO STREAM stream [FULL [COUNT count]]; XINFO GROUPS stream; XINFO CONSUMERS stream group
"""
RANK_COMMANDS = """
(ZRANK|ZREVRANK) (ranked|flat) player; (ZRANK|ZREVRANK) ranked player; ZCARD (ranked|flat)
(ZRANGE|ZREVRANGE) (ranked|flat) window [WITHSCORES]; ZRANGE ranked window REV
ZCOUNT ranked (-inf|level) (level|+inf); ZLEXCOUNT flat (-|name) (name|+)
ZRANGEBYSCORE ranked (-inf|level) +inf [WITHSCORES] LIMIT offset count
ZREVRANGEBYSCORE ranked (+inf|level) -inf LIMIT offset count
ZRANGEBYLEX flat (-|name) + LIMIT offset count; ZREVRANGEBYLEX flat (+|name) - LIMIT offset count
ZADD ranked [GT|LT] {points player}; ZADD ranked crowd; ZADD flat {0 player}
ZINCRBY ranked points player; ZREM (ranked|flat) {player}; ZREMRANGEBYRANK (ranked|flat) window
ZREMRANGEBYSCORE ranked band; (ZPOPMIN|ZPOPMAX) (ranked|flat) [count]
ZRANGESTORE z1 ranked window; ZSCORE ranked player; (ZRANK|ZREVRANK) ranked player WITHSCORE
"""
FAMILIES = {
    "key": KEY_COMMANDS,
    "hash": HASH_COMMANDS,
    "list": LIST_COMMANDS,
    "set": SET_COMMANDS,
    "zset": SORTED_SET_COMMANDS,
    "stream": STREAM_COMMANDS,
    "geo": GEO_COMMANDS,
    "dump": DUMP_COMMANDS,
}
KEYS = {
    "hash": [b"h1", b"h2"],
    "list": [b"l1", b"l2"],
    "set": [b"s1", b"s2", b"s3"],
    "zset": [b"z1", b"z2"],
    "lex": [b"zlex"],
    "stream": [b"x1", b"x2"],
    "geo": [b"places1", b"places2"],
    "string": [b"text"],
}
ORDINARY_KEYS = [key for keys in KEYS.values() for key in keys]
RANKED_KEYS = [b"ranked", b"flat"]
RANKED_MEMBERS = 30_000
INTEGER_EXTREMES = [b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808"]
SCORE_EXTREMES = b"inf -inf +inf nan -0 0.1 1e308 -1e308 1e17 3.0e-5 9007199254740993".split()
JUNK = [b"", b"x", b"0", b"-1", b"1.5", b"nan", b" 1", b"(", b"1-x", b"COUNT", *INTEGER_EXTREMES]
REGIONS = [(13, 52), (13, 52), (0, 0), (180, -17), (-70, 72)]  # longitudes and latitudes
CLOSERS = {"(": ")", "[": "]", "{": "}", "<": ">"}

Choice = list[list["str | tuple[str, Choice]"]]


@cache
def parse(template: str) -> Choice:
    def choice(tokens: Iterator[str], closer: str) -> Choice:
        alternatives: Choice = [[]]
        while (token := next(tokens, "")) != closer:
            if token == "|":
                alternatives.append([])
            elif token in CLOSERS:
                alternatives[-1].append((token, choice(tokens, CLOSERS[token])))
            else:
                alternatives[-1].append(token)
        return alternatives

    return choice(iter(re.findall(r"(?:->|[^\s()\[\]{}<>|])+|\S", template)), "")


def long_members() -> list[bytes]:
    """Returns members around the length from which Breccia stores a prefix and a hash.

    Two of them share the prefix. They are chosen so that their hashes sort as they do, because
    Breccia orders such members by hash when their scores are equal.
    """
    twins = sorted((b"t" * 1100 + b"%02d" % number for number in range(100)), key=digest)
    pair = [twins[0], next(twin for twin in twins if twin > twins[0])]
    return [b"p" * 1024, b"q" * 1025, b"r" * 3000, *pair]


def digest(member: bytes) -> bytes:
    return hashlib.sha256(member).digest()


class Grammar:
    """The commands of a profile: `small`, `large` or `ranks`."""

    def __init__(self, random: Random, profile: str, families: list[str]) -> None:
        self.random = random
        self.profile = profile
        self.size = 300 if profile == "large" else 6
        self.keys = RANKED_KEYS if profile == "ranks" else ORDINARY_KEYS
        self.clock = 1  # the milliseconds of the newest stream ID
        self.stream = b"x1"  # the stream that was named last
        self.ids: dict[bytes, Words] = {}  # the IDs that were generated for each stream
        self.odd_members = [b"", b"a\x00\xff", b"-3", b"2.5", b"007", *INTEGER_EXTREMES[:1]]
        if profile == "large":
            self.odd_members += long_members()
        texts = [RANK_COMMANDS] if profile == "ranks" else [FAMILIES[name] for name in families]
        self.templates = [part for text in texts for part in re.split(r"[;\n]", text) if part]
        self.generators = (
            self.ordinary_generators() | self.rank_generators() | self.geo_generators()
        )

    def command(self) -> Words:
        return self.expand(self.random.choice(self.templates))

    def spoil(self, words: Words) -> Words:
        """Returns the command with an argument replaced, inserted or removed."""
        place = self.random.randint(1, len(words))
        junk = self.random.choice([[], [self.random.choice(JUNK)], [self.random.choice(JUNK)]])
        return words[:place] + junk + words[place + self.random.randint(not junk, 1) :]

    def refill(self, key: bytes) -> list[Words]:
        """Returns commands that replace a key with a collection of the type that it usually has."""
        commands = [[b"DEL", key]]
        if key in RANKED_KEYS:
            for first in range(0, RANKED_MEMBERS, 1000):
                commands.append([b"ZADD", key])
                for number in range(first, first + 1000):
                    points = self.expand("points" if key == b"ranked" else "0")
                    commands[-1] += [*points, b"p%05d" % number]
            return commands
        kind = next(kind for kind, keys in KEYS.items() if key in keys)
        # Sizes near 128 make collections change their representation.
        count = self.random.choice([127, 150, 300] if self.profile == "large" else [1, 4, 8])
        member = self.random.choice(["member", "number"])
        name = key.decode()
        if kind == "stream":
            self.stream, self.ids[key] = key, []
            templates = [f"XADD {name} fresh member value"] * count + [
                f"XGROUP CREATE {name} g1 0",
                f"XREADGROUP GROUP g1 c1 COUNT size STREAMS {name} new",
            ]
            return [*commands, *map(self.expand, templates)]
        template = {
            "hash": f"HSET {name}" + " member value" * count,
            "list": f"RPUSH {name}" + f" {member}" * count,
            "set": f"SADD {name}" + f" {member}" * count,
            "zset": f"ZADD {name}" + f" number {member}" * count,
            "lex": f"ZADD {name}" + " 0 member" * count,
            "geo": f"GEOADD {name}" + " point member" * count,
            "string": f"SET {name} value",
        }[kind]
        return [*commands, self.expand(template)]

    def sort_keys(self) -> list[Words]:
        """Returns commands that write the keys to which the patterns of SORT refer."""
        names = [f"{prefix}{number}" for prefix in ("", "m") for number in range(5)]
        templates = ("SET weight:{} number", "HSET object:{} f number")
        return [self.expand(template.format(name)) for name in names for template in templates]

    def expand(self, template: str) -> Words:
        return self.expand_choice(parse(template))

    def expand_choice(self, choice: Choice) -> Words:
        words = []
        for part in self.random.choice(choice):
            if isinstance(part, str):
                generated = self.generators[part]() if part in self.generators else part.encode()
                words += generated if isinstance(generated, list) else [generated]
                continue
            bracket, inner = part
            count = self.random.randint(*{"(": (1, 1), "[": (0, 1)}.get(bracket, (1, 3)))
            if bracket == "<":
                words.append(b"%d" % count)
            for _ in range(count):
                words += self.expand_choice(inner)
        return words

    def ordinary_generators(self) -> dict[str, Callable[[], bytes | Words]]:
        pick, number, usually = self.random.choice, self.number, self.usually

        def key_of(*kinds: str) -> Callable[[], bytes]:
            return lambda: usually(pick(KEYS[pick(kinds)]), ORDINARY_KEYS)

        def member() -> bytes:
            return usually(pick([b"m", b""]) + number(0, self.size), self.odd_members)

        def score() -> bytes:
            return usually(number(-2, self.size) + pick([b"", b"", b".5"]), SCORE_EXTREMES)

        def index() -> bytes:
            reach = pick([3, self.size + 2])
            return number(-reach, reach)

        return {kind: key_of(kind) for kind in KEYS} | {
            "stream": self.stream_key,
            "key": lambda: pick(ORDINARY_KEYS),
            "source": key_of("zset", "zset", "lex", "set"),
            "sortable": key_of("list", "set", "zset"),
            "member": member,
            "value": lambda: usually(pick([member(), score()]), INTEGER_EXTREMES),
            "number": lambda: number(0, self.size),
            "integer": lambda: usually(number(-5, 5), INTEGER_EXTREMES),
            "score": score,
            "ranks": lambda: [
                usually(number(0, 2), [index()], 0.5),
                usually(b"-1", [index()], 0.7),
            ],
            "scores": lambda: self.score_range(score(), score()),
            "scores_down": lambda: self.score_range(score(), score())[::-1],
            "names": lambda: self.name_range(member(), member()),
            "names_down": lambda: self.name_range(member(), member())[::-1],
            "index": index,
            "count": lambda: usually(number(1, 4), [b"0", b"-1", b"20", b"150"]),
            "size": lambda: number(0, 2 * self.size),
            "pattern": lambda: pick([b"*", b"m*", b"?", b"*[1-3]", b"none"]),
            "instant": lambda: usually(number(4_000_000_000, 4_000_000_009), [b"1"]),
            "fresh": self.fresh_id,
            "id": self.recent_id,
            "position": lambda: pick([b"", b"", b"("]) + self.recent_id(),
            "new": lambda: b">",
            "group": lambda: usually(b"g1", [b"g2"], 0.25),
            "consumer": lambda: pick([b"c1", b"c2", b"c3"]),
            "idle": lambda: usually(b"0", [b"3600000"], 0.3),
        }

    def rank_generators(self) -> dict[str, Callable[[], bytes | Words]]:
        pick, between = self.random.choice, self.random.randint

        def player() -> bytes:
            return b"p%05d" % between(0, RANKED_MEMBERS * 11 // 10)

        def span(first: int, length_max: int) -> Words:
            return [b"%d" % first, b"%d" % (first + between(0, length_max))]

        def crowd() -> Words:
            # Many members with one score unbalance the blocks of a rank index.
            points = self.number(5000, 5003)
            return [word for _ in range(pick([5, 5, 200])) for word in (points, player())]

        return {
            "player": player,
            "name": lambda: pick([b"[", b"("]) + player(),
            "points": lambda: self.number(0, 10_000),
            "level": lambda: pick([b"", b"("]) + self.number(0, 10_000),
            "offset": lambda: self.number(0, RANKED_MEMBERS),
            "window": lambda: span(pick([1, -1]) * between(20, RANKED_MEMBERS), 12),
            "band": lambda: span(between(0, 10_000), 3),
            "crowd": crowd,
        }

    def geo_generators(self) -> dict[str, Callable[[], bytes | Words]]:
        pick, between = self.random.choice, self.random.uniform

        def point() -> Words:
            reach = pick([0.05, 3])
            longitude, latitude = (center + between(-reach, reach) for center in pick(REGIONS))
            return [b"%.7f" % ((longitude + 180) % 360 - 180), b"%.7f" % latitude]

        return {
            "point": point,
            "length": lambda: b"%.2f" % 10 ** between(0, 2.8),
            "unit": lambda: pick([b"m", b"km", b"KM", b"mi", b"ft"]),
        }

    def score_range(self, *scores: bytes) -> Words:
        bounds = [self.random.choice([b"", b"("]) + score for score in sorted(scores, key=float)]
        return self.loosen(bounds, [b"-inf", b"+inf"])

    def name_range(self, *names: bytes) -> Words:
        bounds = [self.random.choice([b"[", b"("]) + name[:9] for name in sorted(names)]
        return self.loosen(bounds, [b"-", b"+"])

    def loosen(self, bounds: Words, ends: Words) -> Words:
        """Sometimes opens the ends of a range, and rarely reverses it."""
        bounds = [self.usually(bound, [end], 0.3) for bound, end in zip(bounds, ends, strict=True)]
        return bounds[::-1] if self.random.random() < 0.1 else bounds

    def stream_key(self) -> bytes:
        self.stream = self.usually(self.random.choice(KEYS["stream"]), ORDINARY_KEYS)
        return self.stream

    def fresh_id(self) -> bytes:
        self.clock += self.random.random() < 0.8
        fresh = b"%d%b" % (self.clock, self.random.choice([b"-0", b"-1", b"-*", b""]))
        self.ids.setdefault(self.stream, []).append(fresh.replace(b"*", b"0"))
        return fresh

    def recent_id(self) -> bytes:
        known = self.random.choice(self.ids.get(self.stream) or [b"1-0"])
        millis = self.number(max(0, self.clock - 20), self.clock + 1)
        others = [b"0-0", b"0-1", millis, millis + b"-1", millis + b"-18446744073709551615"]
        return self.usually(known, others, 0.2)

    def number(self, low: int, high: int) -> bytes:
        return b"%d" % self.random.randint(low, high)

    def usually(self, usual: bytes, others: Words, chance: float = 0.1) -> bytes:
        return self.random.choice(others) if self.random.random() < chance else usual
