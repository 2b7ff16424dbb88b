//! Hints for syntax errors: misspelled keywords, and the forms of other dialects.

use breccia_postgres_values::{Error, keywords};

use super::{Token, TokenKind};
use crate::analyze::hints::closest;

/// Shorter words are too similar to ordinary names.
const WORDS: &str = "select distinct from where group having qualify order limit offset join using \
    union between like case when then else insert into values update delete returning explain \
    create alter drop table index begin commit rollback";

pub(crate) const ASOF_HINT: &str = "Write a ASOF JOIN b MATCH_CONDITION (a.t >= b.t) ON a.k = b.k.";

/// Phrases between spaces, and what to write instead.
const REWRITES: &[(&str, &str)] = &[
    (" asof join ", ASOF_HINT),
    (" asof left ", ASOF_HINT),
    (" * except ( ", "To omit columns, write * EXCLUDE (name)."),
    (" order by all ", "List the columns, as in ORDER BY 1, 2."),
    (" semi join ", "Write WHERE EXISTS (SELECT …)."),
    (" anti join ", "Write WHERE NOT EXISTS (SELECT …)."),
    (" by name ", "List the columns in the same order on both sides."),
    (" ignore nulls ", "Remove the rows with nulls in a subquery, or sort them last."),
];

/// Adds a hint to a syntax error, if the tokens around its position suggest one.
pub(crate) fn add_hint(error: Error, tokens: &[Token]) -> Error {
    if error.hint().is_some() || !error.message().starts_with("syntax error at") {
        return error;
    }
    let at = tokens.partition_point(|token| Some(token.position) < error.position());
    let around = tokens.iter().take(at + 2).skip(at.saturating_sub(3)).map(Token::symbol);
    let around = format!(" {} ", Vec::from_iter(around).join(" "));
    if let Some((_, rewrite)) = REWRITES.iter().find(|(phrase, _)| around.contains(phrase)) {
        return error.with_hint(*rewrite);
    }
    // The parser may have taken the misspelled word for an alias, and failed at the next one.
    let keyword = tokens.iter().take(at + 1).rev().take(2).find_map(intended_keyword);
    match keyword {
        Some(keyword) => error.with_hint(format!("Did you mean {}?", keyword.to_uppercase())),
        None => error,
    }
}

fn intended_keyword(token: &Token) -> Option<&'static str> {
    let is_keyword = keywords().iter().any(|keyword| keyword.word == token.text);
    if token.kind != TokenKind::Word || is_keyword {
        return None;
    }
    closest(&token.text, &mut WORDS.split(' '))
}
