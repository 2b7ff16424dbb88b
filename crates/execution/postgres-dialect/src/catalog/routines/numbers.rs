//! `to_number`, which reads a number by a template as PostgreSQL does in the C locale.

use breccia_postgres_values::{
    Call, Error, Modifier, Pattern as P, Result, Routine, SqlState, Type, Value, text,
};

pub(super) const ROUTINES: &[Routine] =
    &[Routine::scalar("to_number", &[P::TEXT, P::TEXT], P::NUMERIC, to_number)];

/// The keywords of a template. `None` marks those that are not supported.
const KEYWORDS: [(&str, Option<Part>); 19] = [
    ("9", Some(Part::Digit)),
    ("0", Some(Part::Digit)),
    (".", Some(Part::Point)),
    ("D", Some(Part::Point)),
    (",", Some(Part::Comma)),
    ("G", Some(Part::Comma)),
    ("MI", Some(Part::Sign(&['-']))),
    ("PL", Some(Part::Sign(&['+']))),
    ("SG", Some(Part::Sign(&['-', '+']))),
    ("S", Some(Part::AnchoredSign)),
    ("PR", Some(Part::Brackets)),
    ("L", Some(Part::Currency)),
    ("TH", Some(Part::Ordinal)),
    ("FM", Some(Part::Fill)),
    ("B", Some(Part::Ignored)),
    ("C", Some(Part::Ignored)),
    ("RN", None),
    ("V", None),
    ("EEEE", None),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Digit,
    Point,
    Comma,
    /// One of these signs, in this place.
    Sign(&'static [char]),
    /// A sign next to the first or the last digit.
    AnchoredSign,
    Brackets,
    Currency,
    Ordinal,
    Fill,
    Ignored,
    /// Stands for any one character.
    Literal,
}

/// The properties of a whole template.
#[derive(Default)]
struct Template {
    parts: Vec<Part>,
    integer_digits: usize,
    fraction_digits: usize,
    has_point: bool,
    has_sign: bool,
    has_anchored_sign: bool,
    has_brackets: bool,
    is_filled: bool,
}

/// The number so far, and the rest of its text.
struct Reading<'a> {
    template: &'a Template,
    rest: &'a str,
    sign: Option<char>,
    integer: String,
    fraction: Option<String>,
}

fn to_number(call: &Call<'_>) -> Result<Value> {
    let (input, template) = (call.text(0)?, call.text(1)?);
    if template.is_empty() {
        return Ok(Value::Null);
    }
    let template = &Template::parse(template)?;
    let mut reading =
        Reading { template, rest: input, sign: None, integer: String::new(), fraction: None };
    template.parts.iter().for_each(|part| reading.read(*part));

    let Reading { sign, integer, fraction, .. } = reading;
    let fraction = fraction.unwrap_or_default();
    let point = if fraction.is_empty() { "" } else { "." };
    let number = format!("{}{integer}{point}{fraction}", sign.unwrap_or(' '));
    let digits = [(template.integer_digits + fraction.len()).max(1), fraction.len()];
    let digits = digits.map(|count| i32::try_from(count).unwrap_or(i32::MAX));
    text::parse_for(&number, Type::NUMERIC, Modifier::new(Type::NUMERIC, &digits)?, call.context)
}

impl Template {
    fn parse(mut text: &str) -> Result<Self> {
        let mut template = Self::default();
        let mut is_quoted = false;
        while let Some(first) = text.chars().next() {
            let starts =
                |word: &str| text.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
            let keyword = KEYWORDS.iter().find(|(word, _)| !is_quoted && starts(word));
            let mut length = first.len_utf8();
            match keyword {
                Some((word, Some(part))) => {
                    template.add(*part)?;
                    length = word.len();
                }
                Some((word, None)) => {
                    return Err(Error::unsupported(format_args!("{word} in to_number")));
                }
                None if first == '"' => is_quoted = !is_quoted,
                None => {
                    length += usize::from(text.starts_with("\\\""));
                    template.add(Part::Literal)?;
                }
            }
            text = text.get(length..).unwrap_or_default();
        }
        Ok(template)
    }

    fn add(&mut self, part: Part) -> Result<()> {
        match part {
            Part::Digit if self.has_point => self.fraction_digits += 1,
            Part::Digit => self.integer_digits += 1,
            Part::Point if self.has_point => {
                return Err(Error::new(SqlState::SYNTAX_ERROR, "multiple decimal points"));
            }
            Part::Point => self.has_point = true,
            Part::Sign(_) => self.has_sign = true,
            Part::AnchoredSign => self.has_anchored_sign = true,
            Part::Brackets => self.has_brackets = true,
            Part::Fill => self.is_filled = true,
            _ => {}
        }
        self.parts.push(part);
        Ok(())
    }
}

impl Reading<'_> {
    fn read(&mut self, part: Part) {
        match part {
            Part::Digit | Part::Point => self.read_place(part == Part::Digit),
            Part::Comma if !self.template.is_filled => _ = self.take(&[',']),
            Part::Sign(signs) => match self.take(signs) {
                Some(sign) => self.sign = Some(sign),
                None => self.skip_text(1),
            },
            Part::Currency => self.skip_text(1),
            Part::Ordinal if !self.template.has_point => self.skip_text(2),
            Part::Literal => _ = self.advance(),
            _ => {}
        }
    }

    /// Reads the character in the place of a digit or the point, and any sign next to it.
    fn read_place(&mut self, is_digit: bool) {
        let template = self.template;
        self.take(&[' ']);
        if self.sign.is_none() && is_digit && !self.has_digits() {
            let signs: &[char] = if template.has_brackets { &['-', '+', '<'] } else { &['-', '+'] };
            self.sign = self.take(signs).map(|sign| if sign == '+' { '+' } else { '-' });
        }
        let Some(next) = self.advance() else { return };
        let mut is_part = true;
        match (&mut self.fraction, next) {
            (Some(fraction), '0'..='9') if fraction.len() == template.fraction_digits => return,
            (Some(fraction), '0'..='9') => fraction.push(next),
            (None, '0'..='9') => self.integer.push(next),
            (None, '.') if template.has_point => self.fraction = Some(String::new()),
            _ => is_part = false,
        }
        if self.sign.is_some() || !self.has_digits() {
            return;
        }
        if template.has_anchored_sign && is_part {
            self.sign = self.take(&['-', '+']);
        } else if template.has_sign && !template.has_anchored_sign && matches!(next, '-' | '+') {
            self.sign = Some(next);
        }
    }

    fn has_digits(&self) -> bool {
        !self.integer.is_empty() || self.fraction.as_ref().is_some_and(|it| !it.is_empty())
    }

    fn advance(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn take(&mut self, wanted: &[char]) -> Option<char> {
        self.rest.starts_with(wanted).then(|| self.advance())?
    }

    /// Skips up to `count` characters that cannot belong to a number.
    fn skip_text(&mut self, count: usize) {
        for _ in 0..count {
            if !self.rest.starts_with(|next| matches!(next, '0'..='9' | '.' | ',' | '+' | '-')) {
                self.advance();
            }
        }
    }
}
