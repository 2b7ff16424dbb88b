//! Calls of functions, including those with keywords between their arguments, and windows.

use breccia_postgres_values::Result;

use super::TokenKind;
use super::ast::{Bound, Call, Frame, Kind, Name, Node, TypeName, Window};
use super::operators::Precedence;
use super::parser::Parser;
use crate::tree::FrameUnit;

impl Parser<'_> {
    /// Reads the rest of a call after its opening parenthesis.
    pub(super) fn call(&mut self, name: Name) -> Result<Kind> {
        let mut call = Box::new(Call { name, has_star: self.eat("*"), ..Call::default() });
        if !call.has_star && self.peek() != ")" {
            call.is_distinct = !self.eat("all") && self.eat("distinct");
            self.arguments(&mut call)?;
            call.order_by = self.order_by()?;
        }
        self.expect(")")?;
        if call.order_by.is_empty() && !call.is_distinct && self.eat("within group (") {
            call.is_within_group = true;
            call.order_by = self.order_by()?;
            self.expect(")")?;
        }
        call.filter = self.expr_after("filter ( where")?;
        if call.filter.is_some() {
            self.expect(")")?;
        }
        if self.eat("over") {
            call.over = Some(self.nested(2, Self::over)?);
        }
        Ok(Kind::Call(call))
    }

    fn arguments(&mut self, call: &mut Call) -> Result<()> {
        loop {
            if self.peek() == "variadic" {
                return Err(self.unsupported("VARIADIC"));
            }
            if matches!(self.ahead(1), "=>" | ":=") {
                call.labels.push(self.label()?);
                self.advance();
            } else if !call.labels.is_empty() {
                return Err(self.unexpected());
            }
            call.arguments.push(self.expr()?);
            if !self.eat(",") {
                return Ok(());
            }
        }
    }

    /// Reads a function that has its own syntax, if one comes next.
    pub(super) fn special_form(&mut self) -> Result<Option<Kind>> {
        let word = self.peek();
        let read: fn(&mut Self, &str) -> Result<Kind> = match (word, self.ahead(1) == "(") {
            ("current_date" | "current_timestamp" | "localtime" | "localtimestamp", false)
            | ("current_user" | "current_role" | "session_user" | "system_user" | "user", false)
            | ("current_catalog" | "current_schema", false) => {
                return Ok(Some(Kind::call(self.advance(), Vec::new())));
            }
            ("current_time", _) => return Err(self.unsupported("the type time with time zone")),
            (_, false) => return Ok(None),
            ("current_timestamp" | "localtime" | "localtimestamp", _) => Self::rounded_clock,
            ("coalesce" | "nullif" | "greatest" | "least" | "grouping", _) => {
                |parser, word| Ok(Kind::Special(word.to_owned(), parser.list(Self::expr)?))
            }
            ("cast", _) => |parser, _| parser.cast(),
            ("extract", _) => Self::extract,
            ("position", _) => Self::position_in,
            ("substring", _) => Self::substring,
            ("overlay", _) => Self::overlay,
            ("trim", _) => |parser, _| parser.trim(),
            _ if word.starts_with("xml") || word.starts_with("json_") || word == "normalize" => {
                return Err(self.unsupported(word));
            }
            _ => return Ok(None),
        };
        self.index += 2;
        let kind = read(self, word)?;
        self.expect(")")?;
        Ok(Some(kind))
    }

    fn rounded_clock(&mut self, word: &str) -> Result<Kind> {
        let position = self.position();
        let name = Name::plain(word.strip_prefix("local").unwrap_or("timestamptz"));
        let ty =
            TypeName { name, arguments: vec![self.integer()?], position, ..TypeName::default() };
        Ok(Kind::Cast(Kind::call(word, Vec::new()).at(position), Box::new(ty)))
    }

    fn cast(&mut self) -> Result<Kind> {
        let operand = self.expr()?;
        self.expect("as")?;
        Ok(Kind::Cast(operand, self.type_name()?))
    }

    fn extract(&mut self, word: &str) -> Result<Kind> {
        let position = self.position();
        let field = match self.take(TokenKind::String) {
            Some(text) => text.to_owned(),
            None => self.identifier()?,
        };
        self.expect("from")?;
        Ok(Kind::call(word, vec![Kind::String(field).at(position), self.expr()?]))
    }

    fn position_in(&mut self, word: &str) -> Result<Kind> {
        let part = self.expr_above(Precedence::Like)?;
        self.expect("in")?;
        Ok(Kind::call(word, vec![self.expr()?, part]))
    }

    fn substring(&mut self, word: &str) -> Result<Kind> {
        let position = self.position();
        let mut arguments = self.list(Self::expr)?;
        if arguments.len() > 1 {
            return Ok(Kind::call(word, arguments));
        }
        if self.peek() == "similar" {
            return Err(self.unsupported("substring with a SIMILAR pattern").with_hint(
                "Use a regular expression with the wanted part in parentheses: \
                 substring('foobar' from '^f(o+b)ar$').",
            ));
        } else if let Some(start) = self.expr_after("from")? {
            arguments.push(start);
            arguments.extend(self.expr_after("for")?);
        } else if let Some(length) = self.expr_after("for")? {
            let start = self.expr_after("from")?;
            arguments.extend([
                start.unwrap_or_else(|| Kind::Number("1".to_owned()).at(position)),
                length,
            ]);
        }
        Ok(Kind::call(word, arguments))
    }

    fn overlay(&mut self, word: &str) -> Result<Kind> {
        let mut arguments = self.list(Self::expr)?;
        if arguments.len() == 1
            && let Some(replacement) = self.expr_after("placing")?
        {
            self.expect("from")?;
            arguments.extend([replacement, self.expr()?]);
            arguments.extend(self.expr_after("for")?);
        }
        Ok(Kind::call(word, arguments))
    }

    fn trim(&mut self) -> Result<Kind> {
        let function = match self.peek() {
            "leading" => "ltrim",
            "trailing" => "rtrim",
            _ => "btrim",
        };
        if matches!(self.peek(), "leading" | "trailing" | "both") {
            self.advance();
        }
        let mut arguments: Vec<Node> =
            if self.peek() == "from" { Vec::new() } else { self.list(Self::expr)? };
        if self.eat("from") {
            let characters = std::mem::replace(&mut arguments, self.list(Self::expr)?);
            arguments.extend(characters);
        }
        Ok(Kind::call(function, arguments))
    }

    fn over(&mut self) -> Result<Box<Window>> {
        if self.peek() == "(" {
            return self.window().map(Box::new);
        }
        Ok(Box::new(Window {
            base: Some(self.identifier()?),
            is_reference: true,
            ..Window::default()
        }))
    }

    pub(super) fn window(&mut self) -> Result<Window> {
        let mut window = Window::default();
        self.expect("(")?;
        if self.is_identifier() && !matches!(self.peek(), "partition" | "rows" | "range" | "groups")
        {
            window.base = Some(self.identifier()?);
        }
        if self.eat("partition by") {
            window.partition_by = self.list(Self::expr)?;
        }
        window.order_by = self.order_by()?;
        window.frame = self.frame()?;
        self.expect(")")?;
        Ok(window)
    }

    fn frame(&mut self) -> Result<Option<Frame>> {
        let unit = match self.peek() {
            "rows" => FrameUnit::Rows,
            "range" => FrameUnit::Range,
            "groups" => FrameUnit::Groups,
            _ => return Ok(None),
        };
        self.advance();
        let has_end = self.eat("between");
        let mut frame = Frame { unit, start: self.bound()?, end: Bound::CurrentRow };
        if has_end {
            self.expect("and")?;
            frame.end = self.bound()?;
        }
        if !self.eat("exclude no others") && self.peek() == "exclude" {
            return Err(self.unsupported("EXCLUDE in a window frame"));
        }
        Ok(Some(frame))
    }

    fn bound(&mut self) -> Result<Bound> {
        if self.eat("current row") {
            return Ok(Bound::CurrentRow);
        }
        let offset = if self.eat("unbounded") { None } else { Some(self.expr()?) };
        if self.eat("preceding") {
            return Ok(Bound::Preceding(offset));
        }
        self.expect("following")?;
        Ok(Bound::Following(offset))
    }
}
