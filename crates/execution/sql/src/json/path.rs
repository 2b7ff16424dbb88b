//! Paths that select one value of a JSON document, such as `$.items[0].price`.

use breccia_types::json::Scanner;
use breccia_types::json::member;
use datafusion::common::{Result, exec_err};

use super::arrays::items;

/// One step from a value to one of its parts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Member(String),
    /// An item of an array. The first is 0, and the last is -1.
    Item(i64),
    /// A member of an object, or an item of an array, as in a JSON pointer.
    Either(String),
}

/// Whether text has the form of a JSONPath, rather than of a name such as `$ref`.
pub(super) fn is_json_path(text: &str) -> bool {
    text.strip_prefix('$').is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Parses a JSONPath that has only names and indexes.
pub(super) fn parse(text: &str) -> Result<Vec<Step>> {
    let mut rest = text.strip_prefix('$').unwrap_or(text);
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let Some((step, after)) = first_step(rest) else {
            return exec_err!(
                "the JSON path '{text:.80}' is not supported; use only names and indexes, as in \
                 '$.items[0].price', and unnest(json_text_array(value, path)) for all items"
            );
        };
        steps.push(step);
        rest = after;
    }
    Ok(steps)
}

fn first_step(path: &str) -> Option<(Step, &str)> {
    for (open, close) in [(".\"", "\""), ("[\"", "\"]"), ("['", "']")] {
        if let Some(quoted) = path.strip_prefix(open) {
            let (name, rest) = quoted.split_once(close)?;
            return (!name.contains('\\')).then(|| (Step::Member(name.to_owned()), rest));
        }
    }
    if let Some(path) = path.strip_prefix('.') {
        let (name, rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
        return (!matches!(name, "" | "*" | "**")).then(|| (Step::Member(name.to_owned()), rest));
    }
    let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
    // SQLite and DuckDB write the last item as `[#-1]`.
    let index = index.strip_prefix('#').filter(|it| it.starts_with('-')).unwrap_or(index);
    Some((Step::Item(index.parse().ok()?), rest))
}

/// Returns the source text of the value at a path, if the document is valid.
pub(super) fn value_at<'j>(document: &'j str, path: &[Step]) -> Option<&'j str> {
    let mut json = Scanner::new(document.as_bytes()).ok()?;
    let root = json.raw().ok()?;
    json.end().ok()?;
    path.iter().try_fold(root, |parent, step| match step {
        Step::Item(index) => {
            let mut index = *index;
            if index < 0 {
                index += i64::try_from(items(parent)?.count()).ok()?;
            }
            items(parent)?.nth(usize::try_from(index).ok()?)
        }
        Step::Either(index) if parent.starts_with('[') => items(parent)?.nth(index.parse().ok()?),
        Step::Member(name) | Step::Either(name) => member(parent, name).ok()?,
    })
}
