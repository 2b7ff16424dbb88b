//! Operators and their precedence.

use breccia_postgres_values::Result;

use super::TokenKind;
use super::ast::{Kind, Node, Position};
use super::parser::Parser;

/// The strength with which an operator binds, weakest first.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Is,
    Comparison,
    Like,
    Other,
    Sum,
    Product,
    Power,
    Zone,
    Collate,
    Sign,
    Cast,
}

impl Parser<'_> {
    pub(crate) fn expr(&mut self) -> Result<Node> {
        self.expr_above(Precedence::Lowest)
    }

    /// Reads an expression if `phrase` comes next.
    pub(super) fn expr_after(&mut self, phrase: &str) -> Result<Option<Node>> {
        if self.eat(phrase) { self.expr().map(Some) } else { Ok(None) }
    }

    /// Reads an expression whose operators bind more strongly than `floor`.
    pub(super) fn expr_above(&mut self, floor: Precedence) -> Result<Node> {
        self.nested(1, |parser| {
            let mut left = parser.prefix()?;
            while parser.precedence() > floor {
                parser.grow(1)?;
                let position = parser.position();
                left = parser.infix(left)?.at(position);
            }
            Ok(left)
        })
    }

    pub(super) fn precedence(&self) -> Precedence {
        match (self.peek(), self.ahead(1)) {
            ("isnull" | "notnull", _) => Precedence::Is,
            // A keyword at the end of a result column is the column's name.
            ("," | ")" | "=>", _) => Precedence::Lowest,
            (_, "," | "from") if self.category().is_some() => Precedence::Lowest,
            ("or", _) => Precedence::Or,
            ("and", _) => Precedence::And,
            ("is", _) => Precedence::Is,
            ("=" | "<>" | "!=" | "<" | "<=" | ">" | ">=", _) => Precedence::Comparison,
            ("between" | "in" | "like" | "ilike", _)
            | ("similar", "to")
            | ("not", "between" | "in" | "like" | "ilike" | "similar") => Precedence::Like,
            ("+" | "-", _) => Precedence::Sum,
            ("*" | "/" | "%", _) => Precedence::Product,
            ("^", _) => Precedence::Power,
            ("at", "time" | "local") => Precedence::Zone,
            ("collate", _) => Precedence::Collate,
            ("::", _) => Precedence::Cast,
            ("operator", "(") => Precedence::Other,
            _ if self.token().is_some_and(|token| token.kind == TokenKind::Operator) => {
                Precedence::Other
            }
            _ => Precedence::Lowest,
        }
    }

    fn prefix(&mut self) -> Result<Node> {
        let position = self.position();
        if self.eat("not") {
            return Ok(Kind::Not(self.expr_above(Precedence::Not)?).at(position));
        }
        let floor = match self.precedence() {
            Precedence::Sum => Precedence::Sign,
            Precedence::Other if self.peek() != "?" => Precedence::Other,
            _ => return self.operand(),
        };
        let operator = self.operator()?;
        let operand = self.expr_above(floor)?;
        // The sign is part of a literal, so that the least integer has the type of the greatest.
        if let ("-", Kind::Number(digits)) = (operator.as_str(), &*operand.kind) {
            let negated =
                digits.strip_prefix('-').map_or_else(|| format!("-{digits}"), str::to_owned);
            return Ok(Kind::Number(negated).at(position));
        }
        Ok(Kind::Prefix(operator, operand).at(position))
    }

    fn operator(&mut self) -> Result<String> {
        let is_enclosed = self.eat("operator (");
        if is_enclosed && self.ahead(1) == "." {
            if self.label()? != "pg_catalog" {
                return Err(self.unsupported("an operator outside pg_catalog"));
            }
            self.advance();
        }
        let name = self.take(TokenKind::Operator).ok_or_else(|| self.unexpected())?;
        if is_enclosed {
            self.expect(")")?;
        }
        Ok(if name == "!=" { "<>" } else { name }.to_owned())
    }

    fn infix(&mut self, left: Node) -> Result<Kind> {
        let precedence = self.precedence();
        match precedence {
            Precedence::Or | Precedence::And => {
                let word = self.peek();
                let mut operands = vec![left];
                while self.eat(word) {
                    operands.push(self.expr_above(precedence)?);
                }
                Ok(if word == "or" { Kind::Or(operands) } else { Kind::And(operands) })
            }
            Precedence::Is => self.test(left),
            Precedence::Like => self.membership(left),
            Precedence::Zone | Precedence::Collate | Precedence::Cast => self.conversion(left),
            _ => {
                let operator = self.operator()?;
                if self.is_quantifier() {
                    return self.quantified(operator, left);
                }
                Ok(Kind::Infix(operator, left, self.right_operand(precedence)?))
            }
        }
    }

    /// Reads an operator's last operand, and rejects chains such as `a < b < c`.
    fn right_operand(&mut self, precedence: Precedence) -> Result<Node> {
        let right = self.expr_above(precedence)?;
        if precedence < Precedence::Other && self.precedence() == precedence {
            return Err(self.unexpected());
        }
        Ok(right)
    }

    fn conversion(&mut self, left: Node) -> Result<Kind> {
        if self.eat("::") {
            return Ok(Kind::Cast(left, self.type_name()?));
        }
        if self.eat("collate") {
            let name = self.name()?;
            return Ok(Kind::Collate(
                left,
                if name.is_built_in() { name.last } else { name.to_string() },
            ));
        }
        if self.eat("at local") {
            return Ok(Kind::call("timezone", vec![left]));
        }
        self.expect("at time zone")?;
        Ok(Kind::call("timezone", vec![self.expr_above(Precedence::Zone)?, left]))
    }

    fn test(&mut self, operand: Node) -> Result<Kind> {
        let position = self.position();
        let word = self.advance();
        let is_negated = word == "notnull" || (word == "is" && self.eat("not"));
        if word != "is" || self.eat("null") {
            return Ok(Kind::IsNull { operand, is_negated });
        }
        let test = match self.peek() {
            "true" | "false" | "unknown" => Kind::IsTruth(operand, self.advance().parse().ok()),
            word @ ("json" | "normalized" | "document") => {
                return Err(self.unsupported(&format!("is {word}")));
            }
            _ => {
                self.expect("distinct from")?;
                Kind::IsDistinct(operand, self.right_operand(Precedence::Is)?)
            }
        };
        Ok(negate_if(is_negated, test, position))
    }

    fn membership(&mut self, left: Node) -> Result<Kind> {
        let position = self.position();
        let is_negated = self.eat("not");
        let test = match self.advance() {
            "between" => {
                let is_symmetric = !self.eat("asymmetric") && self.eat("symmetric");
                let lower = self.expr_above(Precedence::Not)?;
                self.expect("and")?;
                let bounds = [lower, self.right_operand(Precedence::Like)?];
                Kind::Between { operand: left, bounds, is_symmetric }
            }
            "in" if self.is_query_ahead(0) => Kind::Quantified {
                operator: "=".to_owned(),
                is_all: false,
                left,
                right: self.enclosed()?,
            },
            "in" => {
                return Ok(Kind::InList {
                    left,
                    items: self.enclosed_list(Self::expr)?,
                    is_negated,
                });
            }
            word => return self.pattern(word, left, is_negated),
        };
        Ok(negate_if(is_negated, test, position))
    }

    fn pattern(&mut self, word: &str, left: Node, is_negated: bool) -> Result<Kind> {
        let symbol = match word {
            "like" => "~~",
            "ilike" => "~~*",
            _ => "~",
        };
        let operator = [if is_negated { "!" } else { "" }, symbol].concat();
        let is_similar = word == "similar";
        if is_similar {
            self.expect("to")?;
        } else if self.is_quantifier() {
            return self.quantified(operator, left);
        }
        let position = self.position();
        let mut pattern = self.right_operand(Precedence::Like)?;
        let function = if is_similar { "similar_to_escape" } else { "like_escape" };
        if self.eat("escape") {
            pattern = Kind::call(function, vec![pattern, self.right_operand(Precedence::Like)?])
                .at(position);
        } else if is_similar {
            pattern = Kind::call(function, vec![pattern]).at(position);
        }
        Ok(Kind::Infix(operator, left, pattern))
    }

    fn is_quantifier(&self) -> bool {
        matches!(self.peek(), "any" | "some" | "all")
    }

    fn quantified(&mut self, operator: String, left: Node) -> Result<Kind> {
        let is_all = self.advance() == "all";
        Ok(Kind::Quantified { operator, is_all, left, right: self.enclosed()? })
    }
}

fn negate_if(is_negated: bool, test: Kind, position: Position) -> Kind {
    if is_negated { Kind::Not(test.at(position)) } else { test }
}
