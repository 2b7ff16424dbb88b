//! The texts of expressions in plans. Each text can be an operand without further parentheses.

use crate::ddl::printer::{Columns, Printer};
use crate::tree::Expr;

/// The number of a list's items that a plan shows.
pub const ITEMS_MAX: usize = 10;
/// A computed column stands for its whole expression, so texts could grow exponentially.
const TEXT_BYTES_MAX: usize = 1_000;

/// Writes an expression. `name_of` returns the text of a column or a subquery.
pub(crate) fn expression(expr: &Expr, name_of: &dyn Fn(&Expr) -> Option<String>) -> String {
    let printer = Printer { columns: Columns::Plan(name_of), is_pretty: false };
    printer.print(expr).map_or_else(|_| "…".to_owned(), clipped)
}

/// Shortens a text that is too long to be read.
#[must_use]
pub fn clipped(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
    text
}

/// Joins conditions with `and`, if there are any.
#[must_use]
pub fn conjunction(mut conditions: Vec<String>) -> Option<String> {
    if conditions.len() > 1 {
        return Some(clipped(format!("({})", conditions.join(" AND "))));
    }
    conditions.pop()
}

/// Writes a sort key, with the options that are not the default.
#[must_use]
pub fn sort_key(key: &str, is_descending: bool, nulls_first: bool) -> String {
    let options = match (is_descending, nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, false) => " DESC NULLS LAST",
        (true, true) => " DESC",
    };
    format!("{key}{options}")
}

/// Writes the call of an aggregate function.
#[must_use]
pub fn aggregate(
    name: &str,
    is_distinct: bool,
    arguments: &[String],
    filter: Option<String>,
) -> String {
    let distinct = if is_distinct { "DISTINCT " } else { "" };
    let arguments = if arguments.is_empty() { "*".to_owned() } else { arguments.join(", ") };
    let filter = filter.map(|condition| format!(" FILTER (WHERE {condition})"));
    clipped(format!("{name}({distinct}{arguments}){}", filter.unwrap_or_default()))
}

/// Writes a call over a window, without its frame.
#[must_use]
pub fn window(call: &str, partition_by: &[String], order_by: &[String]) -> String {
    let clauses = [("PARTITION BY", partition_by), ("ORDER BY", order_by)].into_iter();
    let clauses = clauses.filter(|(_, keys)| !keys.is_empty());
    let clauses = Vec::from_iter(clauses.map(|(name, keys)| format!("{name} {}", keys.join(", "))));
    clipped(format!("{call} OVER ({})", clauses.join(" ")))
}
