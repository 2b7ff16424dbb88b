"""The forms of generated expressions, by the type of their result.

`[a|b]` is a choice, and a letter in braces is an expression:

    B boolean   I integer   D decimal   F float   A date   T timestamp   S text
    N any number            E an integer or a decimal      M a date or a timestamp
    X any type, but comparable with the other X of the form
    R the type of the result                               L a type that converts to R

A lowercase letter is a literal. A form that starts with `!` can fail on extreme values.
"""

NUMBERS = ["integer", "decimal", "float"]
MOMENTS = ["date", "timestamp"]
FAMILIES = [NUMBERS, NUMBERS, NUMBERS, MOMENTS, MOMENTS, ["text"], ["boolean"]]
TYPES = [*NUMBERS, *MOMENTS, "text", "boolean"]
LETTERS = {letter: [kind] for letter, kind in zip("IDFATSB", TYPES, strict=True)} | {
    "N": NUMBERS,
    "E": NUMBERS[:2],
    "M": MOMENTS,
}

COMPARE = "[=|=|<>|<|<=|>|>=]"
UNIT = "[year|quarter|month|week|day|hour|minute|second]"
FIELD = "[year|quarter|month|week|day|dow|doy|hour|minute]"
INTERVAL = "interval '[1 day|30 days|1 month|1 year|12 hours|1 second|36 hours|1 day 1 minute]'"

OF_ANY_TYPE = [
    "coalesce({R}, {L})",
    "coalesce({L}, {R}, {l})",
    "nullif({R}, {R})",
    "[least|greatest]({L}, {R})",
    "case when {B} then {R} end",
    "case when {B} then {L} else {R} end",
    "case when {B} then {r} when {B} then {l} else [null|{L}] end",
    "case {X} when {X} then {R} when {x} then {L} end",
    "case {X} when {x} then {r} when {x} then {l} else {l} end",
]
SCALARS = {
    "boolean": [
        *[f"({{X}} {COMPARE} {{X}})", f"({{X}} {COMPARE} {{x}})", "({B} [and|or] {B})"] * 5,
        "(not {B})",
        "(not {B})",
        "({B} is [|not ][true|false])",
        "({X} is [|not ]null)",
        "({X} is [|not ]distinct from {X})",
        "({X} [|not ]between {X} and {X})",
        "({X} [|not ]between {x} and {x})",
        "({X} [|not ]in ({X}, {x}[||, null]))",
        "({X} [|not ]in ({x}, {x}, {x}, {x}, {x}[||, null]))",
        f"({{M}} {COMPARE} '[2026-03-02|9999-12-31]')",
        f"({{T}} {COMPARE} '2026-03-02 08:00:00')",
        "({S} [|not ][like|ilike] '[%|a%|%b|_|a_b|%a%|a||%%|_%]')",
        "starts_with({S}, {S})",
    ],
    "integer": [
        *["!({I} [+|-|*] {I})"] * 4,
        "!({I} / nullif({I}, 0))",
        "!({I} % nullif({I}, 0))",
        "!(- {I})",
        "!abs({I})",
        "({I} & {I})",
        "!cast({N} as bigint)",
        "({A} - {A})",
        f"extract({FIELD} from {{M}})",
        "[length|ascii]({S})",
        "strpos({S}, {S})",
    ],
    "decimal": [
        *["!({D} [+|-|*] {E})", "!({E} [+|-|*] {D})"] * 3,
        "!round({d} * {I} * {D}, 2)",
        "!({D} % [2|0.3])",
        "(- {D})",
        "abs({D})",
        "![round|floor|ceil|trunc]({D})",
        "![round|round|trunc]({D}, [0|1|2|2|-1])",
        "!cast({E} as decimal([18,2|20,0|30,8]))",
    ],
    "float": [
        *["!({F} [+|-|*] {N})", "!({N} [+|-|*] {F})"] * 2,
        "!({N} / nullif({F}, 0))",
        "!({D} / nullif({E}, 0))",
        "!(- {F})",
        "[abs|floor|ceil|round|trunc]({F})",
        "sqrt(abs({F}))",
        "cast({N} as double precision)",
    ],
    "date": [
        "cast({M} as date)",
        "!({A} [+|-] [1|30|365])",
        "coalesce({A}, '2026-01-01')",
    ],
    "timestamp": [
        *[f"!({{M}} [+|-] {INTERVAL})"] * 4,
        "!({M} [+|-] ({I} % 100) * interval '1 [day|hour|month]')",
        "({A} + time '10:00:00')",
        "cast({M} as timestamp)",
        f"date_trunc('{UNIT}', {{M}})",
        "date_bin(interval '1 day', {M}, timestamp '1970-01-01')",
        "date_bin(interval '15 minutes', {T}, timestamp '1970-01-01')",
    ],
    "text": [
        "({S} || {S})",
        "concat({S}, [{S}|{I}])",
        "concat_ws('-', {S}, {S})",
        "[lower|upper|trim|ltrim|rtrim|reverse|md5]({S})",
        "[left|right|repeat]({S}, [0|1|2|-1])",
        "substr({S}, [0|1|2|5][|, 0|, 2])",
        "[lpad|rpad]({S}, [0|2|5], 'xy')",
        "replace({S}, {S}, {S})",
        "split_part({S}, '[/|a| ]', [1|2|-1])",
        "cast([{I}|{B}|{A}] as varchar)",
    ],
}
AGGREGATES = {kind: ["[min|max]({R})"] for kind in TYPES}
AGGREGATES["boolean"] += ["[bool_and|bool_or]({B})"]
AGGREGATES["decimal"] += ["!sum([||distinct ]{D})"] * 2
AGGREGATES["integer"] += ["count(*)", "count([|distinct ]{X})", "!sum([||distinct ]{I})"] * 2
AGGREGATES["integer"] += ["[bit_and|bit_or|bit_xor]({I})"]
# PostgreSQL rounds these at each step, so nothing in a query may depend on their last digits.
AGGREGATES["statistic"] = [
    "sum([||distinct ]{F})",
    "avg([||distinct ]{N})",
    "avg({N})",
    "[var_pop|var_samp|stddev_pop|stddev_samp]({N})",
    "[covar_pop|covar_samp|regr_avgx|regr_sxy]({N}, {N})",
]

# The results of these window functions and frames do not depend on the order of tied rows.
RANKS = {"integer": ["[rank|dense_rank]()"], "float": ["[percent_rank|cume_dist]()"]}
PEER_FRAMES = [
    "",
    " range between [unbounded preceding|current row] and [current row|unbounded following]",
    " groups between [unbounded|2|1] preceding and [1 preceding|current row|1 following]",
]
NUMBER_FRAME = " range between [1|2] preceding and [current row|1 following|1 preceding]"
MOMENT_FRAME = " range between interval '[1 day|1 month|12 hours]' preceding and current row"
# The results of these do.
NUMBERINGS = ["row_number()", "ntile([1|3|20])"]
NEIGHBORS = ["[lag|lead]({R}[|, 0|, 2|, -1|, 1, {r}|, 1, {R}])"]
POSITIONS = ["[first_value|last_value]({R})", "nth_value({R}, [1|2|5])"]
ROW_FRAMES = [
    " rows between [unbounded|3|1] preceding and [1 preceding|current row|2 following]",
    " rows between [current row|1 following] and [2|unbounded] following",
]
