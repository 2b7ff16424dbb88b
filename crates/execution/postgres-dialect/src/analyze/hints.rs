//! Hints for misspelled names, and for calls that the types of imported columns often rule out.

use breccia_postgres_values::{Error, Result, SqlState, Type, quote_identifier, routines};

use crate::catalog;

/// Adds a hint with the candidate that is closest to `name`, if one is close.
pub(super) fn suggest(
    error: Error,
    name: &str,
    candidates: &mut dyn Iterator<Item = &str>,
) -> Error {
    let Some(closest) = closest(name, candidates) else { return error };
    let spelling = quote_identifier(closest);
    let advice = if spelling == closest { "" } else { " This name needs its double quotes." };
    error.with_hint(format!("Did you mean {spelling}?{advice}"))
}

/// Returns the candidate that `name` most likely misspells, if any.
pub(crate) fn closest<'c>(
    name: &str,
    candidates: &mut dyn Iterator<Item = &'c str>,
) -> Option<&'c str> {
    let close = candidates
        .filter(|candidate| *candidate != name && is_close(name.as_bytes(), candidate.as_bytes()));
    close.min_by_key(|candidate| !candidate.eq_ignore_ascii_case(name))
}

/// Whether two names differ only in case and by at most one typing error.
fn is_close(mut left: &[u8], mut right: &[u8]) -> bool {
    let is_short = left.len().max(right.len()) < 3;
    while let ([a, left_rest @ ..], [b, right_rest @ ..]) = (left, right)
        && a.eq_ignore_ascii_case(b)
    {
        (left, right) = (left_rest, right_rest);
    }
    while let ([left_rest @ .., a], [right_rest @ .., b]) = (left, right)
        && a.eq_ignore_ascii_case(b)
    {
        (left, right) = (left_rest, right_rest);
    }
    match (left, right) {
        ([], []) => true,
        ([] | [_], [] | [_]) => !is_short,
        (&[a, b], _) => right.eq_ignore_ascii_case(&[b, a]),
        _ => false,
    }
}

/// Returns the hint for a function or an operator of whose name there is none.
pub(super) fn for_name(name: &str) -> String {
    let rewrite = match name {
        "count_if" => Some("count(*) FILTER (WHERE condition)"),
        "if" | "iff" => Some("CASE WHEN condition THEN a ELSE b END"),
        "ifnull" | "nvl" => Some("coalesce(a, b)"),
        "from_unixtime" => Some("to_timestamp(seconds)"),
        "make_array" => Some("ARRAY[a, b]"),
        "range" => Some("generate_series(first, last)"),
        "to_unixtime" => Some("extract(epoch FROM t)"),
        "==" => Some("a = b"),
        _ => None,
    };
    if let Some(rewrite) = rewrite {
        return format!("Write {rewrite}.");
    }
    let names = routines::all().chain(catalog::routines::all()).map(|routine| routine.name);
    let names = names.chain(["coalesce", "nullif", "greatest", "least", "cast", "trim"]);
    match closest(name, &mut names.filter(|name| name.contains(char::is_alphabetic))) {
        Some(closest) => format!("Did you mean {closest}?"),
        None => "Breccia has only some of PostgreSQL's functions and operators.".to_owned(),
    }
}

/// Rejects a function that takes a lambda elsewhere. Here, `x -> y` reads JSON.
pub(super) fn reject_lambda(name: &str) -> Result<()> {
    let rewrite = match name {
        "array_transform" => "ARRAY(SELECT x * 2 FROM unnest(list) x)",
        "array_filter" => "ARRAY(SELECT x FROM unnest(list) x WHERE x > 0)",
        "array_any_match" => "EXISTS (SELECT FROM unnest(list) x WHERE x > 0)",
        "array_first" => "(SELECT x FROM unnest(list) x WHERE x > 0 LIMIT 1)",
        _ => return Ok(()),
    };
    let error = Error::new(SqlState::UNDEFINED_FUNCTION, format!("function {name} does not exist"));
    Err(error.with_hint(format!("Instead of a lambda, write a subquery such as {rewrite}.")))
}

/// Returns the hint for a function or an operator that has no overload for these types.
pub(super) fn for_arguments(name: &str, types: &[Type]) -> &'static str {
    match (name, types) {
        ("#>" | "#>>", [Type::TEXT, _]) => {
            "Cast the text to jsonb, as in _value::jsonb #>> '{a,b}'."
        }
        ("sha256", [Type::TEXT]) => "Write encode(sha256(convert_to(x, 'UTF8')), 'hex').",
        ("sum" | "avg", [Type::TEXT]) => {
            "Cast the text to a number. In a monoid table, use _number."
        }
        ("trunc", [Type::FLOAT8, _]) => "Cast the first argument with ::numeric.",
        ("make_date" | "make_time" | "make_timestamp", _) if types.contains(&Type::INT8) => {
            "Cast the bigint arguments with ::integer."
        }
        _ => "No overload takes these types. The arguments may need explicit casts.",
    }
}
