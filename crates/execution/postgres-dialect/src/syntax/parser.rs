//! A cursor over tokens, which reads names and lists and bounds the depth of the tree.

use breccia_postgres_values::{Error, Result, SqlState, keywords};

use super::ast::{Name, Position};
use super::{DEPTH_MAX, Token, TokenKind};

pub(crate) struct Parser<'a> {
    pub(super) tokens: &'a [Token],
    pub index: usize,
    /// The index of each `?` that was read as a parameter.
    pub(super) placeholders: Vec<usize>,
    /// For each token, whether it is a parenthesis that encloses exactly a query.
    opens_query: Vec<bool>,
    /// The depth of the node that is being read.
    depth: usize,
    /// The height of the tallest finished tree below that node.
    height: usize,
}

impl<'a> Parser<'a> {
    pub(crate) fn new(tokens: &'a [Token]) -> Result<Self> {
        let opens_query = vec![false; tokens.len()];
        let placeholders = Vec::new();
        let mut parser = Self { tokens, index: 0, placeholders, opens_query, depth: 0, height: 0 };
        parser.find_queries()?;
        Ok(parser)
    }

    /// Counts the levels of another tree, in which the text will be placed.
    pub(super) fn below(self, depth: usize) -> Self {
        Self { depth, ..self }
    }

    /// Tells `((select 1) union …)` from `((select 1) + 1)` in advance, which avoids backtracking.
    fn find_queries(&mut self) -> Result<()> {
        let mut open = Vec::new();
        for (index, token) in self.tokens.iter().enumerate() {
            let found = match token.symbol() {
                "(" if open.len() > DEPTH_MAX => return Err(too_complex().at(token.position)),
                "(" => {
                    open.push(index);
                    let first = self.ahead(index + 1);
                    let is_values = first == "values" && self.ahead(index + 2) == "(";
                    (is_values || matches!(first, "select" | "with" | "table")).then_some(index)
                }
                ")" => {
                    let followers = [
                        ")",
                        "union",
                        "intersect",
                        "except",
                        "order",
                        "limit",
                        "offset",
                        "fetch",
                        "for",
                    ];
                    let inner = open.pop().filter(|inner| self.is_query_ahead(*inner));
                    open.last().copied().filter(|outer| {
                        inner == Some(outer + 1) && followers.contains(&self.ahead(index + 1))
                    })
                }
                _ => None,
            };
            if let Some(flag) = found.and_then(|index| self.opens_query.get_mut(index)) {
                *flag = true;
            }
        }
        Ok(())
    }

    pub(crate) fn is_query_ahead(&self, distance: usize) -> bool {
        self.opens_query.get(self.index + distance) == Some(&true)
    }

    pub(crate) fn token(&self) -> Option<&'a Token> {
        self.tokens.get(self.index)
    }

    /// The tokens that have not been consumed.
    pub(crate) fn rest(&self) -> &'a [Token] {
        self.tokens.get(self.index..).unwrap_or_default()
    }

    /// The next keyword or symbol, or an empty string.
    pub(crate) fn peek(&self) -> &'a str {
        self.ahead(0)
    }

    pub(crate) fn ahead(&self, distance: usize) -> &'a str {
        self.tokens.get(self.index + distance).map_or("", Token::symbol)
    }

    pub(crate) fn advance(&mut self) -> &'a str {
        let symbol = self.peek();
        self.index += 1;
        symbol
    }

    pub(crate) fn position(&self) -> Position {
        Position(match (self.token(), self.tokens.last()) {
            (Some(token), _) => token.position,
            (None, Some(last)) => {
                let length =
                    last.bytes.len().saturating_sub(last.text.len()) + last.text.chars().count();
                last.position.saturating_add(u32::try_from(length).unwrap_or(0))
            }
            (None, None) => 1,
        })
    }

    /// Consumes the keywords and symbols of `phrase`, which spaces separate, if all come next.
    pub(crate) fn eat(&mut self, phrase: &str) -> bool {
        if phrase.as_bytes().first() != self.peek().as_bytes().first() {
            return false;
        }
        let mut count = 0;
        for word in phrase.split(' ') {
            if self.ahead(count) != word {
                return false;
            }
            count += 1;
        }
        self.index += count;
        true
    }

    pub(crate) fn expect(&mut self, phrase: &str) -> Result<()> {
        if self.eat(phrase) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes a token of this kind, and returns its text.
    pub(crate) fn take(&mut self, kind: TokenKind) -> Option<&'a str> {
        let token = self.token().filter(|token| token.kind == kind)?;
        self.index += 1;
        Some(&token.text)
    }

    pub(crate) fn finish(&self) -> Result<()> {
        if self.token().is_none() { Ok(()) } else { Err(self.unexpected()) }
    }

    pub(crate) fn unexpected(&self) -> Error {
        let error = match self.token() {
            Some(token) => syntax_error(format!("syntax error at or near \"{:.200}\"", token.text)),
            None => syntax_error("syntax error at end of input"),
        };
        error.at(self.position().0)
    }

    pub(crate) fn unsupported(&self, feature: &str) -> Error {
        Error::unsupported(feature).at(self.position().0)
    }

    /// The category of the next keyword. Other names count as unreserved.
    pub(super) fn category(&self) -> Option<char> {
        self.token().filter(|token| matches!(token.kind, TokenKind::Word | TokenKind::Quoted))?;
        Some(
            self.keyword()
                .and_then(|index| keywords().get(index))
                .map_or('U', |keyword| keyword.category),
        )
    }

    fn keyword(&self) -> Option<usize> {
        keywords().binary_search_by_key(&self.peek(), |keyword| keyword.word).ok()
    }

    /// Whether the next token can name a result column without `as`.
    pub(super) fn is_bare_label(&self) -> bool {
        self.category().is_some()
            && self
                .keyword()
                .and_then(|index| keywords().get(index))
                .is_none_or(|keyword| keyword.is_bare_label)
    }

    /// Whether the next token can name a table or a column.
    pub(super) fn is_identifier(&self) -> bool {
        matches!(self.category(), Some('U' | 'C'))
    }

    pub(crate) fn identifier(&mut self) -> Result<String> {
        if self.is_identifier() { self.label() } else { Err(self.unexpected()) }
    }

    /// Reads a name, which may be a reserved word.
    pub(crate) fn label(&mut self) -> Result<String> {
        let name = self.take(TokenKind::Word).or_else(|| self.take(TokenKind::Quoted));
        name.map(str::to_owned).ok_or_else(|| self.unexpected())
    }

    /// Reads a name with dots, and stops before `.*`.
    pub(crate) fn name(&mut self) -> Result<Name> {
        let mut name = Name { qualifiers: Vec::new(), last: self.label()? };
        while name.qualifiers.len() < 3 && self.ahead(1) != "*" && self.eat(".") {
            name.qualifiers.push(std::mem::replace(&mut name.last, self.label()?));
        }
        Ok(name)
    }

    /// Reads one or more items with commas between them.
    pub(crate) fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(crate) fn enclosed_list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.list(item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// Reads a subtree that starts `levels` below the current node.
    pub(super) fn nested<T>(
        &mut self,
        levels: usize,
        read: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let siblings = std::mem::take(&mut self.height);
        self.depth += levels;
        self.grow(0)?;
        let tree = read(self);
        self.depth -= levels;
        self.height = siblings.max(self.height + levels);
        tree
    }

    /// Accounts for a loop that puts new nodes above those that were already read.
    pub(super) fn grow(&mut self, levels: usize) -> Result<()> {
        self.height += levels;
        if self.depth + self.height > DEPTH_MAX {
            return Err(too_complex().at(self.position().0));
        }
        Ok(())
    }
}

pub(crate) fn syntax_error(message: impl Into<String>) -> Error {
    Error::new(SqlState::SYNTAX_ERROR, message)
}

pub(crate) fn too_complex() -> Error {
    Error::new(SqlState::STATEMENT_TOO_COMPLEX, "the statement is too complex")
        .with_hint("Use fewer nested expressions, joins or subqueries.")
}
