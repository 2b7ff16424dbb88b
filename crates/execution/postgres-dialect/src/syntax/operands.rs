//! Literals, names and the other expressions that contain no operator outside brackets.

use breccia_postgres_values::{Error, Result, SqlState};

use super::ast::{Branch, Kind, Node, Usage};
use super::parser::Parser;
use super::{Token, TokenKind, syntax_error};

impl Parser<'_> {
    pub(super) fn operand(&mut self) -> Result<Node> {
        let position = self.position();
        let is_enclosed = self.peek() == "(";
        let node = if is_enclosed { self.enclosed()? } else { self.atom()?.at(position) };
        match *node.kind {
            Kind::Row { .. } if self.peek() == "overlaps" => self.overlaps(node),
            Kind::Name(_) | Kind::Parameter(_) => self.selections(node),
            _ if is_enclosed => self.selections(node),
            _ => Ok(node),
        }
    }

    /// Reads a subquery, an expression or a row in parentheses.
    pub(super) fn enclosed(&mut self) -> Result<Node> {
        let position = self.position();
        if self.is_query_ahead(0) {
            return Ok(Kind::Subquery(Usage::Scalar, self.enclosed_query()?).at(position));
        }
        match <[Node; 1]>::try_from(self.enclosed_list(Self::expr)?) {
            Ok([only]) => Ok(only),
            Err(fields) => Ok(self.row(fields, false)?.at(position)),
        }
    }

    fn row(&mut self, fields: Vec<Node>, has_keyword: bool) -> Result<Kind> {
        // A comparison may bind each field to a name, and those bindings nest.
        self.grow(fields.len().min(16))?;
        Ok(Kind::Row { fields, has_keyword })
    }

    fn atom(&mut self) -> Result<Kind> {
        let Some(token) = self.token() else { return Err(self.unexpected()) };
        if let Some(literal) = self.position().locate(literal(token))? {
            self.advance();
            return Ok(literal);
        }
        if self.peek() == "?" {
            return self.placeholder();
        }
        if self.eat("try_cast (") {
            return self.try_cast();
        }
        if self.eat("case") {
            return self.case();
        }
        if self.is_query_ahead(1) && matches!(self.peek(), "exists" | "array") {
            let usage = if self.advance() == "exists" { Usage::Exists } else { Usage::Array };
            return Ok(Kind::Subquery(usage, self.enclosed_query()?));
        }
        if self.eat("array [") || self.eat("[") {
            if self.peek() == "[" {
                return Err(self.unsupported("an array with several dimensions"));
            }
            return self.exprs_until("]").map(Kind::Array);
        }
        if self.eat("row (") {
            let fields = self.exprs_until(")")?;
            return self.row(fields, true);
        }
        self.named()
    }

    pub(super) fn exprs_until(&mut self, closing: &str) -> Result<Vec<Node>> {
        let nodes = if self.peek() == closing { Vec::new() } else { self.list(Self::expr)? };
        self.expect(closing)?;
        Ok(nodes)
    }

    /// Reads a column, a call, or a literal that follows its type.
    pub(super) fn named(&mut self) -> Result<Kind> {
        let category = self.category();
        if category != Some('U')
            && let Some(kind) = self.special_form()?
        {
            return Ok(kind);
        }
        if let Some(literal) = self.typed_literal()? {
            return Ok(literal);
        }
        let is_call = self.ahead(1) == "(";
        if !matches!((category, is_call), (Some('U'), _) | (Some('C'), false) | (Some('T'), true))
            && self.peek() != "json"
        {
            return Err(self.unexpected());
        }
        let mut name = self.name()?;
        if self.eat("(") {
            return self.call(name);
        }
        if self.eat(". *") {
            name.qualifiers.push(name.last);
            return Ok(Kind::Star(name.qualifiers));
        }
        Ok(Kind::Name(name))
    }

    fn case(&mut self) -> Result<Kind> {
        let operand = if self.peek() == "when" { None } else { Some(self.expr()?) };
        let mut branches = Vec::new();
        while branches.is_empty() || self.peek() == "when" {
            self.expect("when")?;
            let condition = self.expr()?;
            self.expect("then")?;
            branches.push(Branch { condition, result: self.expr()? });
        }
        let otherwise = self.expr_after("else")?;
        self.expect("end")?;
        Ok(Kind::Case { operand, branches, otherwise })
    }

    /// Reads the fields and subscripts that follow `node`.
    fn selections(&mut self, mut node: Node) -> Result<Node> {
        let position = node.position;
        while matches!(self.peek(), "." | "[") {
            self.grow(1)?;
            let kind = match self.advance() {
                "[" => self.subscript(node)?,
                _ if self.eat("*") => Kind::Fields(node),
                _ => Kind::Field(node, self.label()?),
            };
            node = kind.at(position);
            if matches!(*node.kind, Kind::Slice { .. }) && self.peek() == "[" {
                return Err(self.unsupported("a slice with several dimensions"));
            }
        }
        Ok(node)
    }

    fn subscript(&mut self, array: Node) -> Result<Kind> {
        let mut lower = None;
        if self.peek() != ":" {
            let index = self.expr()?;
            if self.eat("]") {
                return Ok(Kind::Subscript(array, index));
            }
            lower = Some(index);
        }
        self.expect(":")?;
        let upper = if self.peek() == "]" { None } else { Some(self.expr()?) };
        self.expect("]")?;
        Ok(Kind::Slice { array, lower, upper })
    }

    fn overlaps(&mut self, left: Node) -> Result<Node> {
        let position = self.position();
        self.advance();
        self.eat("row");
        let right = self.enclosed_list(Self::expr)?;
        match *left.kind {
            Kind::Row { mut fields, .. } if fields.len() == 2 && right.len() == 2 => {
                fields.extend(right);
                Ok(Kind::call("overlaps", fields).at(position))
            }
            _ => Err(syntax_error("each side of OVERLAPS must have two values").at(position.0)),
        }
    }
}

fn literal(token: &Token) -> Result<Option<Kind>> {
    Ok(Some(match (token.kind, token.text.as_str()) {
        (TokenKind::Number, digits) => Kind::Number(digits.to_owned()),
        (TokenKind::String, text) => Kind::String(text.to_owned()),
        (TokenKind::Word, "null") => Kind::Null,
        (TokenKind::Word, word @ ("true" | "false")) => Kind::Bool(word == "true"),
        (TokenKind::Parameter, text) => match text.trim_start_matches('$').parse::<usize>() {
            // The protocol counts parameters in 16 bits.
            Ok(number @ 1..=0xffff) => Kind::Parameter(number - 1),
            Ok(number) => {
                return Err(Error::new(
                    SqlState::UNDEFINED_PARAMETER,
                    format!("there is no parameter ${number}"),
                ));
            }
            Err(_) => return Ok(None),
        },
        _ => return Ok(None),
    }))
}
