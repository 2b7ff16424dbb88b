//! Recognizes the statements that may take the short path.
//!
//! The grammar is a small subset of SQL, read from the tokens of the full parser. A syntax tree has
//! dozens of optional clauses, and overlooking one would change a result; here, any token that is
//! not expected ends the attempt.

use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::{
    Keyword, RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_IDENTIFIER, RESERVED_FOR_TABLE_ALIAS,
};
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer, Whitespace};

use super::condition::{Comparison, Condition, Test};
use super::selection::SortKey;
use crate::limits::{SHORT_COLUMNS_MAX, SHORT_DEPTH_MAX, SHORT_TESTS_MAX};
use crate::parameter::Parameter;

/// A statement with this comment takes the full path.
const OPT_OUT: &str = "no_short_path";

/// Keywords that are not reserved, but that the full parser does not always read as names.
const SPECIAL_WORDS: &str = "all and any array as between case current_catalog current_date \
    current_time current_timestamp current_user distinct false in is lambda like localtime \
    localtimestamp not null or session_user some table true unnest user";

/// A `select` of plain columns from one table. It refers to columns by their index in `columns`.
#[derive(Debug, Default)]
pub(super) struct Select {
    pub(super) is_explain: bool,
    pub(super) table: String,
    /// The distinct columns that the statement names.
    pub(super) columns: Vec<String>,
    /// Empty for `*`.
    pub(super) items: Vec<Item>,
    /// The conditions that a row must all meet.
    pub(super) filter: Vec<Condition<Operand>>,
    pub(super) order: Vec<SortKey>,
    pub(super) limit: Option<Operand>,
    pub(super) offset: Option<Operand>,
    /// The index of the parameter for each placeholder.
    pub(super) placeholders: Vec<usize>,
}

/// A column of the result.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) column: usize,
    pub(super) name: String,
}

/// A value that is the same for all rows.
#[derive(Debug, Clone)]
pub(super) enum Operand {
    Literal(Parameter),
    /// The parameter with this index.
    Placeholder(usize),
    Now,
}

impl Select {
    /// Returns `None` for any other statement, whether or not it is valid.
    pub(super) fn parse(sql: &str) -> Option<Self> {
        let mut tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize().ok()?;
        let opts_out = |token: &Token| match token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) => text.trim() == OPT_OUT,
            _ => false,
        };
        if tokens.iter().any(opts_out) {
            return None;
        }
        tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
        Parser { rest: &tokens, ..Parser::default() }.statement()
    }

    fn column_index(&mut self, name: &str) -> usize {
        self.columns.iter().position(|known| known == name).unwrap_or_else(|| {
            self.columns.push(name.to_owned());
            self.columns.len() - 1
        })
    }

    /// Appends a column to the result, under its own name.
    pub(super) fn add_item(&mut self, name: &str) {
        let column = self.column_index(name);
        self.items.push(Item { column, name: name.to_owned() });
    }
}

#[derive(Default)]
struct Parser<'t> {
    rest: &'t [Token],
    select: Select,
    /// The names before the dots of qualified columns.
    qualifiers: Vec<String>,
    question_marks: usize,
    tests: usize,
}

impl<'t> Parser<'t> {
    fn statement(mut self) -> Option<Select> {
        self.select.is_explain = self.take_word("explain");
        if self.select.is_explain {
            self.take_word("analyze");
        }
        self.expect_word("select")?;
        if !self.take(&Token::Mul) {
            self.select.items = self.list(Self::item)?;
        }
        self.expect_word("from")?;
        self.select.table = self.table_name()?;
        let alias = if self.take_word("as") { Some(self.table_name()?) } else { self.table_name() };
        if self.take_word("where") {
            self.select.filter = self.disjunction(0)?.into_conjuncts();
        }
        if self.take_word("order") {
            self.expect_word("by")?;
            self.select.order = self.list(Self::sort_key)?;
        }
        if self.take_word("limit") {
            self.select.limit = Some(self.operand()?);
        }
        if self.take_word("offset") {
            self.select.offset = Some(self.operand()?);
        }
        self.take(&Token::SemiColon);
        let relation = alias.as_ref().unwrap_or(&self.select.table);
        let is_valid = self.rest.is_empty()
            && self.qualifiers.iter().all(|qualifier| qualifier == relation)
            && [0, self.select.placeholders.len()].contains(&self.question_marks);
        is_valid.then_some(self.select)
    }

    fn item(&mut self) -> Option<Item> {
        let column = self.column()?;
        let name = if self.take_word("as") {
            self.name()?
        } else {
            self.select.columns.get(column)?.clone()
        };
        Some(Item { column, name })
    }

    fn sort_key(&mut self) -> Option<SortKey> {
        let column = match self.rest {
            [Token::Number(position, false), rest @ ..] => {
                self.rest = rest;
                self.select.items.get(position.parse::<usize>().ok()?.checked_sub(1)?)?.column
            }
            [_, Token::Period, ..] => self.column()?,
            _ => {
                let name = self.name()?;
                let item = self.select.items.iter().find(|item| item.name == name);
                item.map(|item| item.column).unwrap_or_else(|| self.select.column_index(&name))
            }
        };
        let is_descending = !self.take_word("asc") && self.take_word("desc");
        let mut nulls_first = is_descending;
        if self.take_word("nulls") {
            nulls_first = self.take_word("first");
            if !nulls_first {
                self.expect_word("last")?;
            }
        }
        Some(SortKey { column, is_descending, nulls_first })
    }

    fn disjunction(&mut self, depth: usize) -> Option<Condition<Operand>> {
        let mut parts = vec![self.conjunction(depth)?];
        while self.take_word("or") {
            parts.push(self.conjunction(depth)?);
        }
        if parts.len() == 1 { parts.pop() } else { Some(Condition::Any(parts)) }
    }

    fn conjunction(&mut self, depth: usize) -> Option<Condition<Operand>> {
        let mut parts = self.term(depth)?.into_conjuncts();
        while self.take_word("and") {
            parts.extend(self.term(depth)?.into_conjuncts());
        }
        if parts.len() == 1 { parts.pop() } else { Some(Condition::All(parts)) }
    }

    fn term(&mut self, depth: usize) -> Option<Condition<Operand>> {
        self.tests += 1;
        if self.tests > SHORT_TESTS_MAX || depth > SHORT_DEPTH_MAX {
            return None;
        }
        if self.take(&Token::LParen) {
            if matches!(self.rest, [_, Token::Comma, ..] | [_, Token::Period, _, Token::Comma, ..])
            {
                return self.tuples();
            }
            let inner = self.disjunction(depth + 1)?;
            return self.take(&Token::RParen).then_some(inner);
        }
        if self.take_word("not") {
            let test = Test::Compare(Comparison::Equal, typed("false", "boolean")?);
            return Some(Condition::Test(self.column()?, test));
        }
        if self.take_word("starts_with") {
            self.expect_token(&Token::LParen)?;
            let column = self.column()?;
            self.expect_token(&Token::Comma)?;
            let test = Test::StartsWith(self.operand()?);
            return self.take(&Token::RParen).then_some(Condition::Test(column, test));
        }
        if let Some(value) = self.operand() {
            let test = Test::Compare(self.comparison()?.swapped(), value);
            return Some(Condition::Test(self.column()?, test));
        }
        let column = self.column()?;
        if self.take_word("between") {
            let low = Test::Compare(Comparison::GreaterOrEqual, self.operand()?);
            self.expect_word("and")?;
            let high = Test::Compare(Comparison::LessOrEqual, self.operand()?);
            let both = [low, high].map(|test| Condition::Test(column, test));
            return Some(Condition::All(both.into()));
        }
        Some(Condition::Test(column, self.test()?))
    }

    /// Reads the rest of `(a, b) > (x, y)` as `a > x or a = x and b > y`.
    fn tuples(&mut self) -> Option<Condition<Operand>> {
        let columns = self.list(Self::column)?;
        self.expect_token(&Token::RParen)?;
        let last = self.comparison()?;
        let strict = match last {
            Comparison::Less | Comparison::LessOrEqual => Comparison::Less,
            Comparison::Greater | Comparison::GreaterOrEqual => Comparison::Greater,
            Comparison::Equal | Comparison::NotEqual => return None,
        };
        let values = self.operands()?;
        if values.len() != columns.len() || columns.len() > SHORT_DEPTH_MAX {
            return None;
        }
        let mut later = None;
        for (column, value) in columns.into_iter().zip(values).rev() {
            let compare = |how| Condition::Test(column, Test::Compare(how, value.clone()));
            later = Some(match later {
                None => compare(last),
                Some(later) => {
                    let tied = Condition::All(vec![compare(Comparison::Equal), later]);
                    Condition::Any(vec![compare(strict), tied])
                }
            });
        }
        later
    }

    /// Reads what follows a column. A boolean column is a test by itself.
    fn test(&mut self) -> Option<Test<Operand>> {
        if let Some(comparison) = self.comparison() {
            Some(Test::Compare(comparison, self.operand()?))
        } else if self.take_word("like") {
            self.operand().map(Test::Like)
        } else if self.take_word("in") {
            self.operands().map(Test::In)
        } else if self.take_word("not") {
            self.expect_word("in")?;
            self.operands().map(Test::NotIn)
        } else if self.take_word("is") {
            let test = if self.take_word("not") { Test::IsNotNull } else { Test::IsNull };
            self.take_word("null").then_some(test)
        } else {
            Some(Test::Compare(Comparison::Equal, typed("true", "boolean")?))
        }
    }

    fn comparison(&mut self) -> Option<Comparison> {
        let comparison = match self.rest.first()? {
            Token::Eq => Comparison::Equal,
            Token::Neq => Comparison::NotEqual,
            Token::Lt => Comparison::Less,
            Token::LtEq => Comparison::LessOrEqual,
            Token::Gt => Comparison::Greater,
            Token::GtEq => Comparison::GreaterOrEqual,
            _ => return None,
        };
        self.advance().map(|_| comparison)
    }

    fn operands(&mut self) -> Option<Vec<Operand>> {
        self.expect_token(&Token::LParen)?;
        let operands = self.list(Self::operand)?;
        self.take(&Token::RParen).then_some(operands)
    }

    /// Consumes no token unless it returns an operand.
    fn operand(&mut self) -> Option<Operand> {
        let number = |text: &str| Parameter::number(text).ok().map(Operand::Literal);
        let (operand, rest) = match self.rest {
            [Token::Placeholder(name), rest @ ..] => (self.placeholder(name)?, rest),
            [Token::SingleQuotedString(text), rest @ ..] => (typed(text, "text")?, rest),
            [Token::Number(digits, false), rest @ ..] => (number(digits)?, rest),
            [Token::Minus, Token::Number(digits, false), rest @ ..] => {
                (number(&format!("-{digits}"))?, rest)
            }
            [name, Token::LParen, Token::RParen, rest @ ..] if is_word(name, "now") => {
                (Operand::Now, rest)
            }
            [name, Token::SingleQuotedString(text), rest @ ..] => {
                let name = ["date", "timestamp"].into_iter().find(|word| is_word(name, word))?;
                (typed(text, name)?, rest)
            }
            [value, rest @ ..] => {
                let value = ["true", "false"].into_iter().find(|word| is_word(value, word))?;
                (typed(value, "boolean")?, rest)
            }
            [] => return None,
        };
        self.rest = rest;
        Some(operand)
    }

    fn placeholder(&mut self, name: &str) -> Option<Operand> {
        let number: usize = if name == "?" {
            self.question_marks += 1;
            self.question_marks
        } else {
            name.strip_prefix('$')?.parse().ok()?
        };
        let index = number.checked_sub(1)?;
        self.select.placeholders.push(index);
        Some(Operand::Placeholder(index))
    }

    fn column(&mut self) -> Option<usize> {
        let mut name = self.name()?;
        if self.take(&Token::Period) {
            self.qualifiers.push(name);
            name = self.name()?;
        }
        Some(self.select.column_index(&name))
    }

    fn table_name(&mut self) -> Option<String> {
        match self.rest.first()? {
            Token::Word(word) if RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword) => None,
            _ => self.name(),
        }
    }

    /// Consumes no token unless it returns a name.
    fn name(&mut self) -> Option<String> {
        let Token::Word(word) = self.rest.first()? else { return None };
        if self.select.columns.len() > SHORT_COLUMNS_MAX {
            return None;
        }
        let name = match word.quote_style {
            Some('"') => word.value.clone(),
            None if word.value.is_ascii() => word.value.to_ascii_lowercase(),
            _ => return None,
        };
        let is_special = word.keyword != Keyword::NoKeyword
            && (RESERVED_FOR_COLUMN_ALIAS.contains(&word.keyword)
                || RESERVED_FOR_IDENTIFIER.contains(&word.keyword)
                || SPECIAL_WORDS.split(' ').any(|special| special == name));
        // DataFusion takes a name that starts with `@` for a variable.
        if is_special || name.is_empty() || name.starts_with('@') {
            return None;
        }
        self.advance().map(|_| name)
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(&Token::Comma) {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn expect_word(&mut self, word: &str) -> Option<()> {
        self.take_word(word).then_some(())
    }

    fn expect_token(&mut self, token: &Token) -> Option<()> {
        self.take(token).then_some(())
    }

    fn take_word(&mut self, word: &str) -> bool {
        self.rest.first().is_some_and(|next| is_word(next, word)) && self.advance().is_some()
    }

    fn take(&mut self, token: &Token) -> bool {
        self.rest.first() == Some(token) && self.advance().is_some()
    }

    fn advance(&mut self) -> Option<&'t Token> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(first)
    }
}

fn is_word(token: &Token, expected: &str) -> bool {
    let Token::Word(word) = token else { return false };
    word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected)
}

fn typed(text: &str, type_name: &str) -> Option<Operand> {
    Parameter::typed(Some(text), type_name).ok().map(Operand::Literal)
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use datafusion::sql::sqlparser::ast::Expr;
    use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;
    use datafusion::sql::sqlparser::parser::Parser as FullParser;

    use super::*;
    use crate::walk::visit_expressions;

    #[test]
    fn anything_beyond_the_grammar_is_left_to_the_full_parser() {
        let deep = format!("select a from t where {}a{}", "(".repeat(5_000), ")".repeat(5_000));
        for sql in [
            "select a from t /* no_short_path */",
            "select distinct a from t",
            "select * exclude (a) from t",
            "select u.a from t",
            "select t.a from t u",
            "select a from t, u",
            "select a from t group by a",
            "select a from t where a = 1 + 1",
            "select a from t where a = 1_000",
            "select a from t where a = b",
            "select a from t where not a = 1",
            "select a from t where a = 1 is null",
            "select a from t where a like 'x%' escape 'x'",
            "select a from t where a = ? and b = $1",
            "select a from t where a = $0",
            "select a from t order by 2",
            "select a from t limit 1, 2",
            "select a from t; select a from t",
            &deep,
        ] {
            assert!(Select::parse(sql).is_none(), "{sql:.80}");
        }
    }

    #[test]
    fn a_keyword_is_a_name_only_if_the_full_parser_agrees() {
        let agrees = |sql: &str, names: usize| {
            let Ok(parsed) = FullParser::parse_sql(&GenericDialect {}, sql) else { return false };
            let mut found = 0;
            let _ = visit_expressions(&parsed[0], |expr| {
                found += usize::from(matches!(expr, Expr::Identifier(_)));
                ControlFlow::<()>::Continue(())
            });
            found == names && parsed[0].to_string() == sql
        };
        let mut wrong = Vec::new();
        for (pattern, names) in [
            ("SELECT #, # FROM t WHERE # IN (1) AND 1 < # AND # = 'a' ORDER BY # DESC, #", 7),
            ("SELECT a AS # FROM # # WHERE a", 2),
        ] {
            let texts = ALL_KEYWORDS.iter().map(|word| pattern.replace('#', &word.to_lowercase()));
            wrong.extend(texts.filter(|sql| Select::parse(sql).is_some() && !agrees(sql, names)));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
