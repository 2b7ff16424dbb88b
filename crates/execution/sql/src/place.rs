//! Finds the location in a query of an error that does not carry one.

use datafusion::common::Span;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

/// Finds the first item in the query that the message names: a quoted name, a column, a function or
/// an operator. If the query ends unexpectedly, returns its last token.
pub(crate) fn named_in(message: &str, sql: &str) -> Option<Span> {
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location().ok()?;
    let tokens: Vec<_> =
        tokens.into_iter().filter(|token| !matches!(token.token, Token::Whitespace(_))).collect();
    let found = if message.contains("single SQL statement") {
        tokens.iter().skip_while(|token| token.token != Token::SemiColon).nth(1)
    } else if message.contains("found: EOF") {
        tokens.last()
    } else {
        let quoted = message.split('\'').skip(1).step_by(2);
        let mut quoted = quoted.filter_map(|named| tokens.iter().find(|token| is(token, named)));
        let words = || message.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let function = || {
            words().find_map(|named| {
                let calls = tokens
                    .windows(2)
                    .filter(|pair| matches!(pair, [_, TokenWithSpan { token: Token::LParen, .. }]));
                calls.filter_map(|pair| pair.first()).find(|token| is(token, named))
            })
        };
        let operator = || {
            let is_capital = |word: &&str| word.len() > 1 && !word.contains(char::is_lowercase);
            words()
                .filter(is_capital)
                .find_map(|named| tokens.iter().find(|token| is(token, named)))
        };
        let column = || {
            let (_, named) = message.split_once("No field named ")?;
            let named = named.split_whitespace().next()?;
            let named = named.trim_end_matches(['.', ',']).replace('"', "");
            tokens.iter().find(|token| is(token, &named))
        };
        let symbol = || {
            let is_symbol = |word: &&str| word.chars().all(|sign| "+-*/%<>=!|&^~".contains(sign));
            message
                .split_whitespace()
                .filter(is_symbol)
                .find_map(|named| tokens.iter().find(|token| token.token.to_string() == named))
        };
        let named = quoted.next().or_else(column).or_else(function);
        named.or_else(operator).or_else(symbol)
    };
    Span::try_from_sqlparser_span(found?.span)
}

/// Whether a token matches a name from a message, which may be qualified with a table.
fn is(token: &TokenWithSpan, named: &str) -> bool {
    match &token.token {
        Token::Word(word) => {
            let column = named.rsplit('.').next().unwrap_or(named);
            word.value.eq_ignore_ascii_case(column)
        }
        Token::SingleQuotedString(text) => text == named,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_where_the_query_has_what_it_names() {
        for (message, sql, column) in [
            ("Function 'sum' failed to match", "select sum(carrier) from flights", Some(8)),
            ("non-boolean predicate 'flights.origin'", "select 1 from f where origin", Some(23)),
            ("Cannot cast string 'abc' to value", "select 1 where 2 > 'abc'", Some(20)),
            ("upper expects 1 arguments", "select upper(1, 2)", Some(8)),
            ("coerce Int64 and Utf8 in LIKE expression", "select 1 like 'x'", Some(10)),
            ("only supports a single SQL statement", "select 1; select 2", Some(11)),
            ("Expected: an expression, found: EOF", "select 1 from f where", Some(17)),
            (
                "No field named nope. Valid fields are f.a.",
                "select a from f order by nope",
                Some(26),
            ),
            ("No field named f.\"Nope\".", "select f.\"Nope\" from f", Some(10)),
            ("Cannot coerce arithmetic expression Int64 + Utf8", "select 1 + 'x'", Some(10)),
            ("for comparison operation Int64 > Interval", "select 1 > interval '1 day'", Some(10)),
            ("something else", "select 1", None),
        ] {
            let place = named_in(message, sql).map(|span| span.start.column);
            assert_eq!(place, column, "{message}");
        }
    }
}
