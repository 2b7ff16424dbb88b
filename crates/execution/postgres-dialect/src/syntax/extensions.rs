//! The syntax that Breccia adds to PostgreSQL's.
//!
//! None of its words is reserved. Each has its special meaning only where the tokens after it rule
//! out a name, so every valid statement of PostgreSQL keeps its meaning.

use breccia_postgres_values::Result;

use super::ast::{Item, Join, Kind, Matching, Node, Source, StarChanges};
use super::operators::Precedence;
use super::parser::Parser;
use super::queries::CLAUSES;
use super::{Token, TokenKind};
use crate::tree::JoinKind;

/// The symbols that can follow an alias, besides those that can follow a select list.
const AFTER_ALIAS: &[&str] = &[
    ",",
    "join",
    "cross",
    "natural",
    "inner",
    "left",
    "right",
    "full",
    "using",
    "tablesample",
    "with",
];

/// The depth of the queries that replace an `asof join`.
const ASOF_LEVELS: usize = 20;

impl Parser<'_> {
    /// Whether the next word continues the query, although it could be an alias by itself.
    pub(super) fn is_at_extension(&self) -> bool {
        self.is_at_qualify() || self.is_at_asof_join() || is_match_condition(self.rest())
    }

    fn is_at_qualify(&self) -> bool {
        let [word, next, rest @ ..] = self.rest() else { return false };
        word.symbol() == "qualify"
            && match next.symbol() {
                "(" => !after_names(rest).is_some_and(ends_alias),
                "left" | "right" => self.ahead(2) == "(",
                "." | "::" => false,
                _ => !ends_alias(std::slice::from_ref(next)),
            }
    }

    pub(super) fn qualify(&mut self) -> Result<Option<Node>> {
        if !self.eat("qualify") {
            return Ok(None);
        }
        let condition = self.expr()?;
        // The clauses before it become a subquery.
        self.grow(5)?;
        Ok(Some(condition))
    }

    /// Consumes `group by all`, unless keys follow it.
    pub(super) fn eat_group_by_all(&mut self) -> bool {
        let start = self.index;
        if !self.eat("group by all") {
            return false;
        }
        let end = self.index;
        let mut is_complete = self.token().is_none() || CLAUSES.contains(&self.peek());
        if self.is_at_qualify() {
            // Here, the word can also be a column that an operator follows.
            self.advance();
            is_complete = self.precedence() == Precedence::Lowest && self.peek() != "[";
        }
        self.index = if is_complete { end } else { start };
        is_complete
    }

    /// Without `match_condition`, `asof` is the alias of the left side of an inner join.
    pub(super) fn is_at_asof_join(&self) -> bool {
        if self.peek() != "asof" || self.ahead(1) != "join" {
            return false;
        }
        let mut rest = self.rest().get(2..).unwrap_or_default();
        let mut depth = 0_usize;
        while let Some((token, after)) = rest.split_first() {
            match token.symbol() {
                "(" => depth += 1,
                ")" if depth > 0 => depth -= 1,
                ")" | "," | "join" | "on" | "using" if depth == 0 => return false,
                _ => {}
            }
            if depth == 0 && is_match_condition(after) {
                return true;
            }
            rest = after;
        }
        false
    }

    pub(super) fn asof_join(&mut self, left: Source) -> Result<Box<Join>> {
        self.expect("asof join")?;
        let right = self.single_source()?;
        self.expect("match_condition (")?;
        let nearest = Some(self.expr()?);
        self.expect(")")?;
        let matching = if self.eat("using") {
            self.using()?
        } else {
            self.expr_after("on")?.map_or(Matching::Cross, Matching::On)
        };
        self.grow(ASOF_LEVELS)?;
        Ok(Box::new(Join { kind: JoinKind::Left, left, right, matching, nearest }))
    }

    /// Reads `exclude` and `replace`, if `node` is a star.
    pub(super) fn star_changes(&mut self, node: Node) -> Result<Node> {
        let Kind::Star(table) = &*node.kind else { return Ok(node) };
        let mut excluded = Vec::new();
        if self.peek() == "exclude" && !ends_alias(self.rest().get(1..).unwrap_or_default()) {
            self.advance();
            excluded = if self.peek() == "(" {
                self.enclosed_list(Self::name)?
            } else {
                vec![self.name()?]
            };
        }
        let mut replaced = Vec::new();
        if self.ahead(1) == "(" && self.eat("replace") {
            replaced = self.enclosed_list(|parser| {
                let node = parser.expr()?;
                parser.expect("as")?;
                Ok(Item { node, alias: Some(parser.label()?) })
            })?;
        }
        if excluded.is_empty() && replaced.is_empty() {
            return Ok(node);
        }
        let changes = StarChanges { table: table.clone(), excluded, replaced };
        Ok(Kind::ChangedStar(Box::new(changes)).at(node.position))
    }

    /// Reads the rest of a `try_cast` after its opening parenthesis.
    pub(super) fn try_cast(&mut self) -> Result<Kind> {
        let operand = self.expr()?;
        self.expect("as")?;
        let ty = self.type_name()?;
        self.expect(")")?;
        Ok(Kind::TryCast(operand, ty))
    }
}

/// Whether the tokens start as those after an alias do.
fn ends_alias(tokens: &[Token]) -> bool {
    let next = tokens.first().map(Token::symbol);
    next.is_none_or(|symbol| CLAUSES.contains(&symbol) || AFTER_ALIAS.contains(&symbol))
}

fn is_match_condition(tokens: &[Token]) -> bool {
    let [word, open, rest @ ..] = tokens else { return false };
    word.symbol() == "match_condition" && open.symbol() == "(" && after_names(rest).is_none()
}

/// Skips a list of names and its closing parenthesis, if the tokens start with those.
fn after_names(mut tokens: &[Token]) -> Option<&[Token]> {
    while let [name, separator, rest @ ..] = tokens
        && matches!(name.kind, TokenKind::Word | TokenKind::Quoted)
    {
        match separator.symbol() {
            "," => tokens = rest,
            ")" => return Some(rest),
            _ => break,
        }
    }
    None
}
