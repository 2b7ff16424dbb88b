//! Limits how deeply a query may nest.
//!
//! Planning and execution recurse over expressions and operators, and a stack overflow aborts the
//! process. A query that nests too deeply is therefore rejected before it is parsed, based on its
//! tokens alone.

use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

use crate::error::SqlError;
use crate::limits::{CONNECTIVES_MAX, JOINS_MAX};

/// The maximum number of operators and parentheses around and before the innermost part of an
/// expression.
const DEPTH_MAX: usize = 400;
/// The maximum number of selects in a query. Each one can add a level to the plan.
const SELECTS_MAX: usize = 64;

/// Rejects a query that nests too deeply, or has too many parts that can nest.
pub(crate) fn check(sql: &str) -> Result<(), SqlError> {
    // The parser reports tokenizer errors, along with their location.
    let Ok(tokens) = Tokenizer::new(&GenericDialect {}, sql).tokenize() else { return Ok(()) };
    check_numbers(&tokens)?;
    let mut nesting = Nesting {
        levels: vec![Level::default()],
        depth: 0,
        selects: 0,
        joins: 0,
        unions: 0,
        connectives: 0,
        last: Keyword::NoKeyword,
    };
    tokens.iter().try_for_each(|token| nesting.take(token))
}

/// Rejects `1_000`, which the parser would read as `1` with the alias `_000`.
fn check_numbers(tokens: &[Token]) -> Result<(), SqlError> {
    for pair in tokens.windows(2) {
        if let [Token::Number(digits, _), Token::Word(rest)] = pair
            && rest.quote_style.is_none()
            && rest.value.starts_with('_')
        {
            let reason = format!("write the number {digits}{rest} without underscores");
            return Err(SqlError::Invalid { reason, line: None, column: None });
        }
    }
    Ok(())
}

struct Nesting {
    /// The levels of parentheses around this place.
    levels: Vec<Level>,
    /// The sum of their operators.
    depth: usize,
    selects: usize,
    joins: usize,
    /// Unions, intersections and differences.
    unions: usize,
    /// ANDs and ORs.
    connectives: usize,
    /// The word before this place; `IS` also before the `DISTINCT` of a comparison.
    last: Keyword,
}

/// The state of one level of parentheses.
#[derive(Default)]
struct Level {
    /// Operators before this place in the expression.
    operators: usize,
    /// Whether this is among the tables of a `FROM`, where a comma joins.
    is_from: bool,
}

impl Nesting {
    fn take(&mut self, token: &Token) -> Result<(), SqlError> {
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => self.open(),
            Token::RParen | Token::RBracket | Token::RBrace => self.close(),
            Token::Comma => {
                self.joins += usize::from(self.levels.last().is_some_and(|level| level.is_from));
                self.begin();
            }
            Token::SemiColon => self.begin(),
            Token::Word(word) => self.word(word.keyword),
            Token::Whitespace(_)
            | Token::Number(..)
            | Token::SingleQuotedString(_)
            | Token::DoubleQuotedString(_)
            | Token::EOF => {}
            _ => self.operator(),
        }
        let reason = if self.depth > DEPTH_MAX {
            format!(
                "the query nests too deeply: an expression may have at most {DEPTH_MAX} operators \
                 and parentheses; use IN (...) for a long list of alternatives"
            )
        } else if self.selects > SELECTS_MAX || self.joins.max(self.unions) > JOINS_MAX {
            format!(
                "a query may have at most {SELECTS_MAX} selects, {JOINS_MAX} joins and {JOINS_MAX} unions"
            )
        } else if self.connectives > CONNECTIVES_MAX {
            format!(
                "a query may have at most {CONNECTIVES_MAX} ANDs and ORs; use IN (...) or a join \
                 for a long list of alternatives"
            )
        } else {
            return Ok(());
        };
        Err(SqlError::Invalid { reason, line: None, column: None })
    }

    fn word(&mut self, keyword: Keyword) {
        match keyword {
            // `a IS DISTINCT FROM b`
            Keyword::DISTINCT if matches!(self.last, Keyword::IS | Keyword::NOT) => {
                self.last = Keyword::IS;
                return self.operator();
            }
            Keyword::FROM if self.last == Keyword::IS => self.operator(),
            Keyword::NoKeyword => {}
            Keyword::AND | Keyword::OR => {
                self.connectives += 1;
                self.operator();
            }
            Keyword::CASE => self.open(),
            Keyword::END => self.close(),
            Keyword::SELECT => {
                self.selects += 1;
                self.begin_clause(false);
            }
            Keyword::JOIN => {
                self.joins += 1;
                self.begin();
            }
            Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT | Keyword::MINUS => {
                self.unions += 1;
                self.begin_clause(false);
            }
            Keyword::FROM => self.begin_clause(true),
            Keyword::WHERE
            | Keyword::GROUP
            | Keyword::HAVING
            | Keyword::ORDER
            | Keyword::LIMIT
            | Keyword::VALUES => self.begin_clause(false),
            Keyword::WHEN | Keyword::THEN | Keyword::ELSE | Keyword::ON => self.begin(),
            _ => self.operator(),
        }
        self.last = keyword;
    }

    fn operator(&mut self) {
        if let Some(level) = self.levels.last_mut() {
            level.operators += 1;
            self.depth += 1;
        }
    }

    fn open(&mut self) {
        self.operator();
        self.levels.push(Level::default());
    }

    fn close(&mut self) {
        if self.levels.len() > 1 {
            self.depth -= self.levels.pop().unwrap_or_default().operators;
        }
    }

    /// Another expression begins at this level.
    fn begin(&mut self) {
        if let Some(level) = self.levels.last_mut() {
            self.depth -= std::mem::take(&mut level.operators);
        }
    }

    /// Another clause begins at this level.
    fn begin_clause(&mut self, is_from: bool) {
        self.begin();
        if let Some(level) = self.levels.last_mut() {
            level.is_from = is_from;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_flat_may_be_long_and_what_nests_may_not() {
        let many = |text: &str, count: usize, between: &str| vec![text; count].join(between);
        let hundred = format!("({})", many("a", 100, " and "));
        for flat in [
            format!("select 1 from t where {}", many(&hundred, 25, " and ")),
            format!("select a from t where a in ({})", many("1", 5_000, ", ")),
            format!("select {} from t", many("a + 1", 1_000, ", ")),
            format!("select case {} end from t", many("when a = 1 then 2", 500, " ")),
            format!("select {}", many("1", DEPTH_MAX, " + ")),
            format!("select a from (values {}) as t, u where a in (1)", many("(1)", 500, ", ")),
            many("select 1", 64, " union all "),
            many("select 1 from t join u on true", 40, " union all "),
            format!("select {} from t", many("a is distinct from b", 70, ", ")),
        ] {
            assert_eq!(check(&flat), Ok(()), "{flat:.80}");
        }
        for deep in [
            format!("select 1 from t where {}", many(&hundred, 26, " and ")),
            format!("select {}", many("1", DEPTH_MAX + 2, " + ")),
            format!("select {}1{}", many("(", 401, ""), many(")", 401, "")),
            format!("select {} 1", many("-", 401, " ")),
            format!("select {} true", many("not", 401, " ")),
            format!("select 1{}", many("::int", 401, "")),
            format!("select {}1{}", many("case when true then ", 401, ""), many(" end", 401, "")),
            many("select 1", 65, " union all "),
            many("values (1)", 66, " except all "),
            format!("select 1 from {}", many("t", 66, ", ")),
            format!("select distinct * from {}", many("t", 66, ", ")),
            format!("select 1 from t {}", many("join t on true", 65, " ")),
        ] {
            assert!(matches!(check(&deep), Err(SqlError::Invalid { .. })), "{deep:.80}");
        }
    }
}
