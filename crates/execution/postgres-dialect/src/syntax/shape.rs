//! Separates the literals of a statement from the rest of its text, without parsing it.

use std::borrow::Cow;

use breccia_postgres_values::Type;

use super::TokenKind;
use super::lexer::{Lexeme, Lexer};

/// The size of a text that has a shape. It bounds the time that a scan and its conversions take.
pub const SHAPE_BYTES_MAX: usize = 64 << 10;

/// A longer exponent stands for a number that is slow to expand.
const EXPONENT_DIGITS_MAX: usize = 2;

const QUERY_WORDS: [&str; 4] = ["select", "with", "values", "table"];
const WRITE_WORDS: [&str; 3] = ["insert", "update", "delete"];

/// The text of one query or write, divided into its literals and everything else.
#[derive(Debug)]
pub struct Shape<'a> {
    /// The text without the comments and semicolons around it. A byte from `0xf5` to `0xfc`, which
    /// UTF-8 lacks, stands for each literal or list of literals, and tells its type.
    pub outline: Vec<u8>,
    /// Whether the first word is `insert`, `update` or `delete`.
    pub starts_as_write: bool,
    pub(crate) text: &'a str,
    pub(crate) literals: Vec<Literal<'a>>,
    /// The highest number of a parameter.
    pub(crate) parameters: usize,
}

/// A number, a string, or the list of `in` if it has several numbers or several strings.
#[derive(Debug)]
pub(crate) struct Literal<'a> {
    /// The offset in the text, in bytes.
    pub(crate) start: usize,
    /// The spelling. A number includes its sign only if it is an item of a list.
    pub(crate) source: &'a str,
    /// A string without its quotes and escapes, or a number as its token has it, with the sign of
    /// `source`. Empty for a list.
    pub(crate) content: Cow<'a, str>,
    /// `unknown` for a string. A list has the widest type of its items.
    pub(crate) ty: Type,
    /// Empty unless this is a list.
    pub(crate) items: Vec<Self>,
}

impl<'a> Shape<'a> {
    /// Returns `None` unless the text looks like a single query or write with ordinary numbers.
    #[must_use]
    pub fn scan(text: &'a str) -> Option<Self> {
        if text.len() > SHAPE_BYTES_MAX {
            return None;
        }
        let mut lexer = Lexer::new(text);
        let first = lexer.read().ok()??;
        let is_first = |word: &&str| is_symbol(&first, word);
        let starts_as_write = WRITE_WORDS.iter().any(is_first);
        if !starts_as_write && !QUERY_WORDS.iter().any(is_first) && !is_first(&"(") {
            return None;
        }
        let mut shape = Self {
            outline: Vec::new(),
            starts_as_write,
            text,
            literals: Vec::new(),
            parameters: 0,
        };
        let mut end = first.bytes.end;
        while let Some(lexeme) = lexer.read().ok()?.filter(|it| !is_symbol(it, ";")) {
            end = lexeme.bytes.end;
            shape.add(lexeme, &mut lexer)?;
        }
        while let Some(lexeme) = lexer.read().ok()? {
            is_symbol(&lexeme, ";").then_some(())?;
        }
        let mut copied = first.bytes.start;
        // A caller appends whatever else identifies a plan.
        shape.outline.reserve(end - copied + 128);
        for literal in &shape.literals {
            shape.outline.extend_from_slice(text.as_bytes().get(copied..literal.start)?);
            shape.outline.push(literal.marker());
            copied = literal.start + literal.source.len();
        }
        shape.outline.extend_from_slice(text.as_bytes().get(copied..end)?);
        Some(shape)
    }

    fn add(&mut self, lexeme: Lexeme<'a>, lexer: &mut Lexer<'a>) -> Option<()> {
        match lexeme.kind {
            TokenKind::Number | TokenKind::String => {
                self.literals.push(Literal::new(self.text, lexeme)?);
            }
            TokenKind::Parameter => {
                let number: u16 = lexeme.text.get(1..)?.parse().ok()?;
                self.parameters = self.parameters.max(number.into());
            }
            TokenKind::Word if is_symbol(&lexeme, "in") => {
                self.literals.extend(Literal::list(self.text, lexer));
            }
            _ => {}
        }
        Some(())
    }
}

impl<'a> Literal<'a> {
    fn new(text: &'a str, lexeme: Lexeme<'a>) -> Option<Self> {
        let ty = match lexeme.kind {
            TokenKind::String => Type::UNKNOWN,
            TokenKind::Number => number_type(&lexeme.text)?,
            _ => return None,
        };
        let start = lexeme.bytes.start;
        let source = text.get(lexeme.bytes)?;
        Some(Self { start, source, content: lexeme.text, ty, items: Vec::new() })
    }

    /// Reads several numbers or several strings in parentheses, and stops before the closing one.
    /// Consumes nothing if there is no such list.
    fn list(text: &'a str, lexer: &mut Lexer<'a>) -> Option<Self> {
        let mut ahead = *lexer;
        let mut items = Vec::new();
        let mut separator = "(";
        let mut after_items = ahead;
        let closing = loop {
            let next = ahead.read().ok()??;
            if !is_symbol(&next, separator) {
                break next;
            }
            separator = ",";
            items.push(Self::item(text, &mut ahead)?);
            after_items = ahead;
        };
        let [first, .., last] = items.as_slice() else { return None };
        let start = first.start;
        let source = text.get(start..last.start + last.source.len())?;
        let ty = items.iter().map(|item| item.ty).max_by_key(|ty| rank(*ty))?;
        let is_mixed = ty == Type::UNKNOWN && items.iter().any(|item| item.ty != ty);
        if is_mixed || !is_symbol(&closing, ")") {
            return None;
        }
        *lexer = after_items;
        Some(Self { start, source, content: "".into(), ty, items })
    }

    fn item(text: &'a str, lexer: &mut Lexer<'a>) -> Option<Self> {
        let first = lexer.read().ok()??;
        if !is_symbol(&first, "-") {
            return Self::new(text, first);
        }
        let is_adjacent = |it: &Lexeme<'_>| it.bytes.start == first.bytes.end;
        let number =
            lexer.read().ok()?.filter(|it| it.kind == TokenKind::Number && is_adjacent(it))?;
        let signed = format!("-{}", number.text).into();
        Self::new(
            text,
            Lexeme { text: signed, bytes: first.bytes.start..number.bytes.end, ..number },
        )
    }

    fn marker(&self) -> u8 {
        0xf5 + rank(self.ty) + 4 * u8::from(!self.items.is_empty())
    }
}

/// Whether a token is this keyword or symbol.
fn is_symbol(lexeme: &Lexeme<'_>, symbol: &str) -> bool {
    !matches!(lexeme.kind, TokenKind::String | TokenKind::Quoted)
        && lexeme.text.eq_ignore_ascii_case(symbol)
}

/// Returns `None` for a number that is slow to expand, or is large and not in plain decimal.
fn number_type(digits: &str) -> Option<Type> {
    match digits.parse::<i64>() {
        Ok(number) if i32::try_from(number).is_ok() => Some(Type::INT4),
        Ok(_) => Some(Type::INT8),
        Err(_) => {
            let (mantissa, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, ""));
            let is_plain = mantissa.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'));
            let is_short = exponent.trim_start_matches(['+', '-']).len() <= EXPONENT_DIGITS_MAX;
            (is_plain && is_short).then_some(Type::NUMERIC)
        }
    }
}

fn rank(ty: Type) -> u8 {
    match ty {
        Type::INT4 => 0,
        Type::INT8 => 1,
        Type::NUMERIC => 2,
        _ => 3,
    }
}
