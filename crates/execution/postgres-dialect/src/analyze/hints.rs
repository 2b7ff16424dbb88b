//! Hints for misspelled names, and for calls that the types of imported columns often rule out.

use breccia_postgres_values::{Error, Type, quote_identifier};

/// Adds a hint with the candidate that is closest to `name`, if one is close.
pub(super) fn suggest(
    error: Error,
    name: &str,
    candidates: &mut dyn Iterator<Item = &str>,
) -> Error {
    let close = candidates
        .filter(|candidate| *candidate != name && is_close(name.as_bytes(), candidate.as_bytes()));
    let Some(closest) = close.min_by_key(|candidate| !candidate.eq_ignore_ascii_case(name)) else {
        return error;
    };
    let spelling = quote_identifier(closest);
    let advice = if spelling == closest { "" } else { " This name needs its double quotes." };
    error.with_hint(format!("Did you mean {spelling}?{advice}"))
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

/// Returns the hint for a function or an operator that has no overload for these types.
pub(super) fn for_arguments(name: &str, types: &[Type]) -> &'static str {
    match (name, types) {
        ("#>" | "#>>", [Type::TEXT, _]) => {
            "Cast the text to jsonb, as in _value::jsonb #>> '{a,b}'."
        }
        ("trunc", [Type::FLOAT8, _]) => "Cast the first argument with ::numeric.",
        ("make_date" | "make_time" | "make_timestamp", _) if types.contains(&Type::INT8) => {
            "Cast the bigint arguments with ::integer."
        }
        _ => "No overload takes these types. The arguments may need explicit casts.",
    }
}
