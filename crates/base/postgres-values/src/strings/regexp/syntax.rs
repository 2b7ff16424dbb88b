//! Translates PostgreSQL's regular expressions into the syntax of the `regex` crate.

use super::shape::{Characters, Shape};
use crate::limits::{REGEXP_BYTES_MAX, REGEXP_DEPTH_MAX};
use crate::strings::{to_lower, to_upper};
use crate::{Error, Result, SqlState};

/// The largest bound in `{m,n}`, as in PostgreSQL.
const REPETITIONS_MAX: usize = 255;

/// The length of a translation, which case-insensitive ranges can inflate.
const TRANSLATION_BYTES_MAX: usize = 1 << 20;

/// The number of characters whose case is mapped for one pattern.
const MAPPED_CHARACTERS_MAX: usize = 1 << 17;

/// The number of capturing groups. The memory of a search grows with groups times states.
const GROUPS_MAX: usize = 64;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) ignores_case: bool,
    /// Whether `.` and `[^…]` exclude the newline.
    pub(super) stops_at_newline: bool,
    /// Whether `^` and `$` match around each line.
    pub(super) anchors_lines: bool,
    /// Whether the text is ASCII, for which classes compile much faster.
    pub(super) is_ascii: bool,
}

impl Options {
    pub(super) fn with(mut self, flags: &str) -> Result<Self> {
        for flag in flags.chars() {
            match flag {
                'i' | 'c' => self.ignores_case = flag == 'i',
                'm' | 'n' | 'p' | 's' | 'w' => {
                    self.stops_at_newline = !matches!(flag, 's' | 'w');
                    self.anchors_lines = !matches!(flag, 's' | 'p');
                }
                't' => {}
                'b' | 'e' | 'q' | 'x' => return Err(unsupported(&format!("the option {flag}"))),
                _ => {
                    return Err(Error::invalid_parameter(format!(
                        "invalid regular expression option: \"{flag}\""
                    )));
                }
            }
        }
        Ok(self)
    }
}

#[derive(Default)]
pub(super) struct Translation {
    pub(super) pattern: String,
    pub(super) atoms: usize,
    /// Whether matches and groups are proven to lie where they do in PostgreSQL.
    pub(super) has_exact_positions: bool,
    /// Whether every match ends at the end of the text. The earliest start then determines the
    /// match, although not its groups.
    pub(super) is_anchored_at_end: bool,
    pub(super) has_word_boundary: bool,
}

pub(super) fn translate(pattern: &str, options: Options) -> Result<Translation> {
    if pattern.len() > REGEXP_BYTES_MAX {
        return Err(too_complex());
    }
    let mut parser = Parser { rest: pattern, options, ..Parser::default() };
    if let Some((flags, rest)) = pattern.strip_prefix("(?").and_then(|rest| rest.split_once(')'))
        && flags.starts_with(char::is_alphabetic)
    {
        parser.options = options.with(flags).map_err(|error| match error.state() {
            SqlState::FEATURE_NOT_SUPPORTED => error,
            _ => invalid("invalid embedded option"),
        })?;
        parser.rest = rest;
    }
    let shape = parser.alternatives(0)?;
    parser.result.atoms = shape.atoms;
    // In the translation, a literal `$` is escaped, and the end of a line is in parentheses.
    parser.result.is_anchored_at_end =
        !parser.has_outer_alternatives && parser.result.pattern.ends_with('$');
    // If every quantifier is non-greedy, the proof for the longest match holds for the shortest.
    let is_uniform = !parser.has_lazy || !(parser.has_greedy || shape.may_fall_short);
    parser.result.has_exact_positions = match trimmed_part(pattern) {
        Some(part) if !parser.has_lazy => {
            translate(part, options).is_ok_and(|part| part.has_exact_positions)
        }
        _ => is_uniform && !shape.is_ambiguous,
    };
    Ok(parser.result)
}

/// Returns `x` for the common idiom `^x|x$`, whose first alternative is never the shorter one.
fn trimmed_part(pattern: &str) -> Option<&str> {
    let (left, right) = pattern.strip_prefix('^')?.strip_suffix('$')?.split_once('|')?;
    (left == right).then_some(left)
}

fn invalid(reason: &str) -> Error {
    Error::new(
        SqlState::INVALID_REGULAR_EXPRESSION,
        format!("invalid regular expression: {reason}"),
    )
}

pub(super) fn too_complex() -> Error {
    invalid("the expression is too complex")
}

fn unsupported(what: &str) -> Error {
    Error::unsupported(format_args!("{what} in a regular expression"))
}

#[derive(Default)]
struct Parser<'a> {
    rest: &'a str,
    options: Options,
    result: Translation,
    groups: usize,
    mapped_characters: usize,
    has_greedy: bool,
    has_lazy: bool,
    has_outer_alternatives: bool,
}

/// A member of a set of characters.
enum Member<'a> {
    Character(char),
    Class { name: &'a str, is_negated: bool },
}

impl<'a> Parser<'a> {
    fn alternatives(&mut self, depth: usize) -> Result<Shape> {
        let mut branches = Vec::new();
        let mut branch = Shape::default();
        while !(self.rest.is_empty() || (depth > 0 && self.rest.starts_with(')'))) {
            if self.eat("|") {
                self.write("|");
                branches.push(std::mem::take(&mut branch));
            } else if !self.constraint() {
                branch.append(&self.piece(depth)?);
            }
        }
        if branches.is_empty() {
            return Ok(branch);
        }
        self.has_greedy = true;
        self.has_outer_alternatives |= depth == 0;
        branches.push(branch);
        Ok(Shape::alternatives(&branches))
    }

    fn constraint(&mut self) -> bool {
        let constraints = [
            ("^", if self.options.anchors_lines { "(?m:^)" } else { "^" }),
            ("$", if self.options.anchors_lines { "(?m:$)" } else { "$" }),
            (r"\A", "^"),
            (r"\Z", "$"),
            (r"\y", r"\b"),
            (r"\Y", r"\B"),
            (r"\m", r"\<"),
            (r"\M", r"\>"),
            ("[[:<:]]", r"\<"),
            ("[[:>:]]", r"\>"),
        ];
        for (source, target) in constraints {
            if self.eat(source) {
                self.write(target);
                self.result.has_word_boundary |= target.starts_with('\\');
                return true;
            }
        }
        false
    }

    fn piece(&mut self, depth: usize) -> Result<Shape> {
        if self.rest.starts_with(['*', '+', '?']) || self.is_at_bound() {
            return Err(invalid("a quantifier has no operand"));
        }
        let is_capturing = self.rest.starts_with('(') && !self.rest.starts_with("(?");
        self.groups += usize::from(is_capturing);
        let groups_before = self.groups;
        let mut shape =
            if self.eat("(") { self.group(depth + 1)? } else { Shape::character(self.set()?) };
        let repetitions = self.quantifier(&mut shape)?;
        // The crate keeps what an inner group captured in an earlier repetition.
        shape.is_ambiguous |= repetitions > 1 && self.groups > groups_before;
        Ok(shape)
    }

    fn group(&mut self, depth: usize) -> Result<Shape> {
        if depth > REGEXP_DEPTH_MAX || self.groups > GROUPS_MAX {
            return Err(too_complex());
        }
        if ["?=", "?!", "?<=", "?<!", "?#"].iter().any(|start| self.rest.starts_with(start)) {
            return Err(unsupported("a lookahead, lookbehind or comment"));
        }
        let opening = if self.eat("?:") { "(?:" } else { "(" };
        self.write(opening);
        let shape = self.alternatives(depth)?;
        self.write(")");
        if self.eat(")") { Ok(shape) } else { Err(invalid("a parenthesis is not closed")) }
    }

    fn is_at_bound(&self) -> bool {
        matches!(self.rest.as_bytes(), [b'{', b'0'..=b'9', ..])
    }

    /// Applies a quantifier, if one follows, and returns the largest number of repetitions.
    fn quantifier(&mut self, shape: &mut Shape) -> Result<usize> {
        let bounds = if self.eat("*") {
            "0,"
        } else if self.eat("+") {
            "1,"
        } else if self.eat("?") {
            "0,1"
        } else if self.is_at_bound() && self.eat("{") {
            self.until("}")?
        } else {
            return Ok(1);
        };
        let number = |digits: &str| {
            let number = digits.parse().ok().filter(|&number| number <= REPETITIONS_MAX);
            number.ok_or_else(|| invalid("invalid repetition count"))
        };
        let (min, max) = bounds.split_once(',').unwrap_or((bounds, bounds));
        let min = number(min)?;
        let max = if max.is_empty() { usize::MAX } else { number(max)? };
        if min > max {
            return Err(invalid("invalid repetition count"));
        }
        let is_lazy = self.eat("?");
        self.write(&format!("{{{bounds}}}{}", if is_lazy { "?" } else { "" }));
        if bounds.contains(',') {
            self.has_lazy |= is_lazy;
            self.has_greedy |= !is_lazy;
        }
        shape.repeat(min, max);
        Ok(max)
    }

    /// Translates an atom that matches one character.
    fn set(&mut self) -> Result<Characters> {
        if self.eat(".") {
            self.write(if self.options.stops_at_newline { "." } else { "(?s:.)" });
            return Ok(Characters::MAX);
        }
        if self.eat(")") {
            return Err(invalid("a parenthesis is not opened"));
        }
        self.write("[");
        let set = if self.eat("[") {
            self.bracket()?
        } else {
            let member = self.member()?;
            self.write_member(member)?
        };
        self.write("]");
        Ok(set)
    }

    fn bracket(&mut self) -> Result<Characters> {
        let is_negated = self.eat("^");
        if is_negated {
            self.write(if self.options.stops_at_newline { r"^\n" } else { "^" });
        }
        let mut set = 0;
        loop {
            let member = self.member()?;
            set |= if self.is_at_range() && self.eat("-") {
                match (member, self.member()?) {
                    (Member::Character(low), Member::Character(high))
                        if low <= high && !self.is_at_range() =>
                    {
                        self.write_range(low, high)?
                    }
                    _ => return Err(invalid("invalid character range")),
                }
            } else {
                self.write_member(member)?
            };
            if self.eat("]") {
                return Ok(if is_negated { !set | 1 } else { set });
            }
        }
    }

    fn is_at_range(&self) -> bool {
        self.rest.starts_with('-') && !self.rest.starts_with("-]")
    }

    fn member(&mut self) -> Result<Member<'a>> {
        if self.eat("[:") {
            return Ok(Member::Class { name: self.until(":]")?, is_negated: false });
        }
        if self.eat("[.") || self.eat("[=") {
            return Err(unsupported("a collating element"));
        }
        if !self.eat("\\") {
            return self.character().map(Member::Character);
        }
        let letter = self.character()?;
        let class = |name| Ok(Member::Class { name, is_negated: letter.is_uppercase() });
        Ok(Member::Character(match letter {
            'd' | 'D' => return class("digit"),
            's' | 'S' => return class("space"),
            'w' | 'W' => return class("word"),
            'a' => '\x07',
            'b' => '\x08',
            'B' => '\\',
            'e' => '\x1b',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            'u' => self.code_point(4, 4)?,
            'U' => self.code_point(8, 8)?,
            'x' => self.code_point(1, 255)?,
            'c' | '0'..='9' => {
                return Err(unsupported("a back reference, octal or control escape"));
            }
            'a'..='z' | 'A'..='Z' => return Err(invalid("invalid escape sequence")),
            other => other,
        }))
    }

    fn code_point(&mut self, digits_min: usize, digits_max: usize) -> Result<char> {
        let length = self.rest.bytes().take(digits_max).take_while(u8::is_ascii_hexdigit).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        let code = u32::from_str_radix(digits, 16).ok().filter(|_| length >= digits_min);
        code.and_then(char::from_u32).ok_or_else(|| invalid("invalid escape sequence"))
    }

    fn write_member(&mut self, member: Member<'_>) -> Result<Characters> {
        if self.result.pattern.len() > TRANSLATION_BYTES_MAX {
            return Err(too_complex());
        }
        match member {
            Member::Class { name, is_negated } => self.write_class(name, is_negated),
            Member::Character(character) if self.options.ignores_case => Ok(self
                .write_character(to_lower(character))
                | self.write_character(to_upper(character))),
            Member::Character(character) => Ok(self.write_character(character)),
        }
    }

    // Cases are listed, because the crate's folding also equates `s` with `ſ`, for example.
    fn write_range(&mut self, low: char, high: char) -> Result<Characters> {
        let mut set = self.write_character(low);
        self.write("-");
        set |=
            self.write_character(high) | ascii_set(&|character| (low..=high).contains(character));
        if self.options.ignores_case {
            self.mapped_characters += (low..=high).size_hint().0;
            if self.mapped_characters > MAPPED_CHARACTERS_MAX {
                return Err(too_complex());
            }
            for other in
                (low..=high).flat_map(|character| [to_lower(character), to_upper(character)])
            {
                if !(low..=high).contains(&other) {
                    set |= self.write_character(other);
                }
            }
        }
        Ok(set)
    }

    fn write_class(&mut self, name: &str, is_negated: bool) -> Result<Characters> {
        let is_any_case = self.options.ignores_case && matches!(name, "lower" | "upper");
        let name = if is_any_case { "alpha" } else { name };
        let (beyond_ascii, test): (&str, fn(&char) -> bool) = match name {
            "alpha" => (r"\p{Alphabetic}", char::is_ascii_alphabetic),
            "alnum" => (r"\p{Alphabetic}", char::is_ascii_alphanumeric),
            "word" => (r"\p{Alphabetic}", |c| c.is_ascii_alphanumeric() || *c == '_'),
            "lower" => (r"\p{Lowercase}", char::is_ascii_lowercase),
            "upper" => (r"\p{Uppercase}", char::is_ascii_uppercase),
            "space" => (r"\s", |c| c.is_whitespace()),
            "punct" => (r"[\pP\pS--\p{Alphabetic}]", char::is_ascii_punctuation),
            "cntrl" => (r"\p{Cc}", char::is_ascii_control),
            "graph" => (r"[^\s\p{Cc}\p{Cn}]", char::is_ascii_graphic),
            "print" => (r"\p{Zs}[^\s\p{Cc}\p{Cn}]", |c| !c.is_ascii_control()),
            "blank" => ("", |c| matches!(c, ' ' | '\t')),
            "digit" => ("", char::is_ascii_digit),
            "xdigit" => ("", char::is_ascii_hexdigit),
            "ascii" => ("", char::is_ascii),
            _ => return Err(invalid("invalid character class")),
        };
        // Bit 0 is set even for ASCII text, so that a pattern is accepted regardless of the data.
        let set = ascii_set(&test) | Characters::from(!beyond_ascii.is_empty());
        let beyond_ascii = if self.options.is_ascii { "" } else { beyond_ascii };
        self.write(&format!("[{}[:{name}:]{beyond_ascii}]", if is_negated { "^" } else { "" }));
        Ok(if is_negated { !set | 1 } else { set })
    }

    fn write_character(&mut self, character: char) -> Characters {
        self.result.pattern.extend(character.escape_unicode());
        Characters::checked_shl(1, character.into()).unwrap_or(1)
    }

    fn write(&mut self, text: &str) {
        self.result.pattern.push_str(text);
    }

    fn character(&mut self) -> Result<char> {
        let mut characters = self.rest.chars();
        let character = characters.next().ok_or_else(|| invalid("the pattern is incomplete"))?;
        self.rest = characters.as_str();
        Ok(character)
    }

    fn until(&mut self, end: &str) -> Result<&'a str> {
        let (before, rest) =
            self.rest.split_once(end).ok_or_else(|| invalid("a bracket is not closed"))?;
        self.rest = rest;
        Ok(before)
    }

    fn eat(&mut self, expected: &str) -> bool {
        self.rest.strip_prefix(expected).inspect(|rest| self.rest = rest).is_some()
    }
}

fn ascii_set(test: &dyn Fn(&char) -> bool) -> Characters {
    ('\x01'..='\x7f').filter(test).fold(0, |set, character| set | 1 << u32::from(character))
}
