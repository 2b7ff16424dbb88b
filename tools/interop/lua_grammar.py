"""Generates Lua programs that terminate, and that log their values and errors.

The programs avoid what Lua leaves to the platform: addresses, the order of `pairs`, the length of
a table after a removal from its middle, the sign of NaN, and the last bit of `math` functions.
"""

import random
import re

PRELUDE = """\
local out, later, meta = {}, {}, {}
local function show(v, depth)
 if type(v) == 'number' then return v ~= v and 'nan' or ('%.17g'):format(v) end
 if type(v) == 'string' then return '<' .. v .. '>' end
 if type(v) == 'function' or depth > 2 then return type(v) end
 if type(v) ~= 'table' then return tostring(v) end
 local r = {}
 for k, x in pairs(v) do r[#r + 1] = show(k, depth + 1) .. '=' .. show(x, depth + 1) end
 table.sort(r) return '{' .. table.concat(r, ',') .. '}' end
local function log(...)
 for i = 1, #out < 300 and select('#', ...) or 0 do out[#out + 1] = show(select(i, ...), 1) end
 return ... end
local function real(n) return n == n and n or 0 end
local function object(n) return setmetatable({n}, meta) end
for name in ('add sub mul div mod pow unm concat call index eq lt'):gmatch('%a+') do
 meta['__' .. name] = function(a, b) log(name, a, b) return type(b) == 'table' and b[1] or 1 end end
local function finish(...)
 log(...) for i = 1, math.min(#later, 9) do log(pcall(later[i], i)) end
 return table.concat(out, ' ') end
"""

# Alternatives are separated by " | " or by a line break. `$x` expands the rule x, and `@x` names a
# variable of the kind x.
LEAVES = {
    "int": "0 | 1 | 1 | 2 | 2 | 3 | 4 | 7 | -1 | -2 | -5",
    "num": """@num | @num | @num | @num | @num | @num | $int | $int | $int | 0.1 | 2.5 | -0.75 | 255
        1e15 | 0x7fffffff | 16777619 | 9007199254740993 | 1e-7 | 1e308 | .5""",
    "str": r"""@str | @str | @str | @str | '' | 'a' | "abc" | 'Hello, World' | 'k1=v1;k2=22'
        '(a(b))c' | 'a\0b' | '\195\169\n"%' | [==[x]]y]==] | $numeral""",
    "any": "@any | @any | @any | @any | nil | nil | true | false | $num | $str",
    "list": "@list | @list | @list | {} | {3, 1, 2} | {5, 12, 7, 9, 2, 14, 3, 8, 6}",
    "map": "@map | @map | @map | {} | {x = 1, 2}",
    "values": "$any | $dots | $any, $any",
    "key": "'x' | 'y' | 1 | 2 | 3 | 0 | -1 | 1.5 | true | $str",
    "numeral": r"""'10' | ' 12 ' | '0xff' | '1e2' | '-7' | '+3' | '.5' | '5.' | '0x' | '1 2' | 'zz'
        '101' | '0X1p4' | '99999999999999999999' | '\t8\n' | '1e'""",
    "operator": "+ | - | * | / | % | %",
    "order": "< | <= | > | >= | == | ~=",
    "pattern": "'$item' | '$item$item' | '$item$item$item' | '^$item$item' | '$item$' | $str",
    "item": """$class | $class+ | $class* | $class- | $class? | ($class+) | ($class) | () | %b()
        %f[%w] | (.)%1""",
    "class": ". | a | l | = | %a | %d | %s | %w | %p | %u | %x | %z | %W | [a-c] | [^%d,] | []%-]",
    "flags": "% | % | %5 | %-6 | %05 | %+ | %# | %.0 | %.3 | %8.2 | %#.0 | % 4 | %#.3 | %.14",
    "conversion": "d | i | u | x | X | o | e | E | f | g | G | c | s",
    "builtin": """select | unpack | tonumber | type | rawget | rawequal | assert | ipairs
        string.sub | string.byte | string.char | string.find | string.gsub
        string.format | string.len | table.concat | table.remove | table.maxn | table.getn
        table.foreachi | table.sort | table.insert | math.floor | math.max | bit.bnot
        setmetatable | rawset | next | error""",
    "odd": "nil | true | $int | $int | 1.5 | $numeral | 'abc' | {} | {1, 2}",
}
BRANCHES = {
    "num": """$num $operator $num | ($num $operator $num) | ($num $operator $num) | - $num
        ($int) ^ $int | 10 ^ $int | #($str) | #$list | ($any and $num or $num) | ('10' + $num)
        math.floor($num) | math.ceil($num) | math.abs($num) | math.max($num, $num)
        math.min($num, $num) | math.fmod($num, $num) | math.sqrt($num) | select('#', $values)
        (tonumber($any) or $num) | (($list)[$int] or $num) | bit.bxor(real($num), $int)
        bit.lshift(real($num), $int) | log($num) + 0""",
    "str": """$str .. $str | $str .. real($num) .. $str | ($str):sub($int, $int) | ($str):sub($int)
        ($str):upper() | string.lower($str) | ($str):reverse() | ($str):rep($int) | type(($any))
        tostring(real($num)) | ('$flags$conversion'):format(real($num)) | ('%q'):format($str)
        ('$flags' .. 's;%%'):format($str) | (($str):gsub($pattern, '[%0%1]', 3))
        table.concat($list, ',') | ($any and $str or $str) | bit.tohex(real($num))""",
    "any": """$any and $any | $any or $any | ($any and $any) | ($any or $any) | not ($any)
        not @any | $num $order $num | $str $order $str | ($any) == ($any) | @any ~= nil | $num
        $str | ($map)[ $key ] | ($map).x | ($call) | ($dots) | $map | $list | $function
        (object($int) $operator $num) | ($num $operator object(1)) | -object(2) | object(3).y
        object($int) $order object($int) | $str .. object(4) .. $str | #{$values}""",
    "list": "{real($num), $int, real($num)} | {($str):byte(1, 12)} | {unpack($list)}",
    "map": """{$values} | {$values, x = $any} | {[ $key ] = $any, $values} | {x = $any; y = $any,}
        setmetatable({}, {__index = $map}) | setmetatable({}, {__newindex = $map})""",
    "values": "$any | $any, $values | $any, $values | $call | $call | $dots",
    "call": """@function($values) | @function($values) | @function() | ($function)($values)
        pcall($function, $values) | xpcall($function, log) | select(2, $values) | unpack($list)
        select(-1, 0, $values) | unpack($map, $int, $int) | ($str):find($pattern, $int)
        ($str):find($str, $int, true) | ($str):match($pattern) | ($str):byte($int, $int)
        ($str):gsub($pattern, log, 4) | ($str):gsub($pattern, {a = 1, l = false}) | math.modf($num)
        tonumber($str, 16) | tonumber($numeral, 9 + $int) | object(5)($values) | math.frexp($num)
        ({m = @function}):m($values) | loadstring('return 1, ...')($values)""",
    "fault": """return ($any) + $num | return @any.x.y | return @map.z() | return @any < $num
        return #@list.x | return $str .. @map.z | @map[nil] = 1 | @map[0/0] = 1 | error($str)
        error($str, $int) | error({code = $num}) | assert($any, $str) | return missing
        missing = 1 | for i = 1, $odd, 1e30 do end | return - $numeral | @str:absent()
        return (function() error('deep', 2) end)() | return $builtin() | return $builtin($odd)
        return $builtin($odd, $odd) | return $builtin($odd, $odd) | for k in $odd do end
        return $builtin($odd, $odd, $odd) | table.sort({unpack($list)}, rawequal)""",
}
# `!x` declares a variable, which comes into scope at the next block or after the statement.
SIMPLE = """local !any | local !any, !any | local !any = $any | local !any, !any, !any = $values
    local !num = $num | local !str = $str | local !list = $list | local !map = $map
    @any = nil | @any = nil | @any = $any | @any, @any = $values | @num = $num
    @num, @num = $num, $num | @str = ($str):sub(1, 30) | @map[ $key ] = $any
    @map.x, @any, @map = $any, $any, $map | log($values) | log($values) | log($num, $str)
    log($call) | log(@any, @any, @num) | if #@list < 9 then table.insert(@list, 1, $int) end
    table.insert(@list, real($num)) | log(table.remove(@list, $int)) | table.sort(@list)
    table.sort(log($list), function(a, b) return real(log(a) % 3) < real(b % 3) end)
    log(pcall(function(...) $fault end)) | log(pcall(function(...) $fault end))
    if $any then $exit end | if $any then @any = nil end | collectgarbage()"""
COMPOUND = """if $any then $block end | if $any then $block else $block end | do $block end
    if $any then $block elseif $any then $block else $block end | for !num = 1, 3 do $loop end
    for !num = 2, $int, -1.5 do $loop end | for !num, !num in ipairs({$int, $int}) do $loop end
    for !any, !any in pairs({x = $any}) do $loop end
    for !any, !any in ($str):sub(1, 3):gmatch($pattern) do $loop end
    for !num in function(n, i) if i < n then return i + 1 end end, 2, 0 do $loop end
    do local i = 0 while i < 3 and ($any or i < 2) do i = i + 1 $loop end end
    do local i = 0 repeat i = i + 1 $until or i > 2 end
    local !function = $function | local function !function$body | later[#later + 1] = $function
    later[#later + 1] = function() @num = @num + 1 return @any, @num, @str end
    local function r(n, ...) if n < 1 then return $values end return r(n - 1, n, ...) end log(r(3))
"""
INITIAL = {"num": "5", "str": "'text'", "any": "60", "list": "{4}", "map": "{}", "function": "log"}
SYMBOL = re.compile(r"([$@!])([a-z]+)")
DEPTH_MAX = 3


def alternatives(rule: str) -> list[str]:
    return [text for line in rule.strip().splitlines() for text in line.strip().split(" | ")]


class Program:
    """The state of the generator within one program."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.scope = [(kind, kind[0]) for kind in INITIAL]
        self.names = 0
        self.statements_left = self.random.randint(4, 24)
        self.nesting = 0
        self.has_dots = True
        self.is_in_loop = False

    def generate(self) -> str:
        """Returns the text that follows `PRELUDE`. One program in 30 lacks a keyword."""
        lines = [f"local {', '.join(k[0] for k in INITIAL)} = {', '.join(INITIAL.values())};"]
        while self.statements_left > 0:
            lines.append(self.statement())
        body = "\n".join([*lines, f"return {', '.join(name for _, name in self.scope)}"])
        keywords = list(re.finditer(r"\b(then|end|until)\b", body))
        if keywords and self.random.randrange(30) == 0:
            start, end = self.random.choice(keywords).span()
            body = body[:start] + body[end:]
        return f"return finish(pcall(function(...) {body} end, 1, nil, 'v'))"

    def statement(self) -> str:
        self.statements_left -= 1
        is_compound = self.nesting < DEPTH_MAX and self.random.random() < 0.35
        return self.expand(COMPOUND if is_compound else SIMPLE, 0) + ";"

    def expand(self, rule: str, depth: int) -> str:
        declared: list[tuple[str, str]] = []

        def replace(match: re.Match[str]) -> str:
            sigil, name = match.groups()
            if sigil == "@":
                return self.random.choice([it for kind, it in self.scope if kind == name][-3:])
            if sigil == "!":
                declared.append(self.declare(name))
                return declared[-1][1]
            if name in ("block", "loop", "until"):
                variables, declared[:] = declared[:], []
                return self.block(name, variables)
            return self.symbol(name, depth + 1)

        text = SYMBOL.sub(replace, self.random.choice(alternatives(rule)))
        self.scope += declared
        return text

    def declare(self, kind: str) -> tuple[str, str]:
        self.names += 1
        return kind, f"{kind[0]}{self.names}"

    def symbol(self, name: str, depth: int) -> str:
        if name == "dots":
            return "..." if self.has_dots else "nil"
        if name == "exit":
            return "break" if self.is_in_loop else self.expand("return $values | log(0)", depth)
        if name in ("function", "body"):
            return ("function" if name == "function" else "") + self.function(depth)
        is_leaf = name in LEAVES and self.random.random() < depth / (DEPTH_MAX + 1)
        return self.expand(LEAVES[name] if is_leaf else BRANCHES.get(name) or LEAVES[name], depth)

    def function(self, depth: int) -> str:
        outer = self.has_dots, self.is_in_loop
        self.has_dots, self.is_in_loop = self.random.random() < 0.5, False
        parameters = [self.declare("any") for _ in range(self.random.randrange(3))]
        names = [name for _, name in parameters] + ["..."] * self.has_dots
        body = self.block("function", parameters, depth)
        self.has_dots, self.is_in_loop = outer
        return f"({', '.join(names)}) {body} end"

    def block(self, kind: str, variables: list[tuple[str, str]], depth: int = 0) -> str:
        outer = self.scope, self.is_in_loop, self.nesting
        self.scope, self.nesting = self.scope + variables, self.nesting + 1
        self.is_in_loop |= kind in ("loop", "until")
        count = self.random.randint(1, 4)
        lines = [self.statement() for _ in range(count) if self.statements_left > 0]
        if kind == "until":
            lines.append(self.expand("until $any", depth))
        elif kind == "function":
            last = "return arg, unpack(arg or {})" if self.has_dots else "return"
            lines.append(self.expand(f"return $values | return @any, $values | {last}", depth))
        self.scope, self.is_in_loop, self.nesting = outer
        return "\n".join(lines)
