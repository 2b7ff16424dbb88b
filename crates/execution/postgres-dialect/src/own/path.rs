//! Paths that select one value of a JSON document, such as `$.items[0].price`.

use std::borrow::Cow;

use breccia_postgres_values::{Error, Result};
use breccia_types::json::{Scanner, Value, find, member};
use breccia_types::reduce::FieldPath;

/// The path of `json_text` and its family: dot-separated names, a JSON pointer, or a JSONPath. An
/// empty path means the whole document. Nothing is found in a document that is not valid.
#[derive(Debug)]
pub struct Path {
    names: Vec<String>,
    /// The steps of a JSONPath. If a document has a member such as `$`, `names` apply instead.
    json_path: Option<Result<Vec<Step>>>,
}

impl Path {
    /// Parses a path.
    pub fn parse(text: &str) -> Result<Self> {
        let names = if text.is_empty() { Vec::new() } else { names_of(text)? };
        Ok(Self { names, json_path: is_json_path(text).then(|| parse(text)) })
    }

    /// Returns the value at the path.
    pub fn value<'j>(&self, document: &'j str) -> Result<Option<Value<'j>>> {
        Ok(self.start(document)?.and_then(|(json, names)| find(json.as_bytes(), names).ok()?))
    }

    /// Returns the string, number or boolean at the path as text.
    pub fn text<'j>(&self, document: &'j str) -> Result<Option<Cow<'j, str>>> {
        Ok(match self.value(document)? {
            Some(Value::Text(text)) => text.unescaped().ok(),
            Some(Value::Number(number)) => number.canonical(),
            Some(Value::Boolean(truth)) => Some(if truth { "true" } else { "false" }.into()),
            // A column of mixed types holds text without quotes, which is not valid JSON.
            None if self.names.is_empty() => Some(document.into()),
            _ => None,
        })
    }

    /// Returns the source text of each item of the array at the path.
    pub fn items<'j>(
        &self,
        document: &'j str,
    ) -> Result<Option<impl Iterator<Item = &'j str> + use<'j>>> {
        let found = self.start(document)?.and_then(|(json, names)| value_at(json, &either(names)));
        Ok(found.and_then(items))
    }

    /// Follows any JSONPath. Returns the value that it reaches, and the names that remain.
    fn start<'j>(&self, document: &'j str) -> Result<Option<(&'j str, &[String])>> {
        let first = self.names.get(..1).unwrap_or_default();
        // Most documents have no name with a `$`, and need only one scan.
        let has_name =
            || document.contains(['$', '\\']) && value_at(document, &either(first)).is_some();
        let Some(steps) = self.json_path.as_ref().filter(|_| !has_name()) else {
            return Ok(Some((document, &self.names)));
        };
        let steps = steps.as_ref().map_err(Clone::clone)?;
        Ok(value_at(document, steps).map(|json| (json, [].as_slice())))
    }
}

fn names_of(text: &str) -> Result<Vec<String>> {
    let path = text.parse::<FieldPath>().map_err(|it| Error::invalid_parameter(it.to_string()))?;
    Ok(path.steps().to_vec())
}

fn either(names: &[String]) -> Vec<Step> {
    names.iter().cloned().map(Step::Either).collect()
}

/// Parses the text on the right of `->` or `->>`: a JSONPath, a JSON pointer, or else one name.
pub fn steps_of(key: &str) -> Result<Vec<Step>> {
    if is_json_path(key) {
        return parse(key);
    }
    Ok(if key.starts_with('/') { either(&names_of(key)?) } else { vec![Step::Member(key.into())] })
}

/// One step from a value to one of its parts.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// A member of an object.
    Member(String),
    /// An item of an array. The first is 0, and the last is -1.
    Item(i64),
    /// A member of an object, or an item of an array, as in a JSON pointer.
    Either(String),
}

/// Whether text has the form of a JSONPath, rather than of a name such as `$ref`.
fn is_json_path(text: &str) -> bool {
    text.strip_prefix('$').is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Parses a JSONPath that has only names and indexes.
fn parse(text: &str) -> Result<Vec<Step>> {
    let mut rest = text.strip_prefix('$').unwrap_or(text);
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let Some((step, after)) = first_step(rest) else {
            return Err(Error::invalid_parameter(format!(
                "the JSON path '{text:.80}' is not supported; use only names and indexes, as in \
                 '$.items[0].price', and unnest(json_text_array(value, path)) for all items"
            )));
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
pub fn value_at<'j>(document: &'j str, path: &[Step]) -> Option<&'j str> {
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

/// Returns the source text of each item, if valid JSON is an array.
fn items(array: &str) -> Option<impl Iterator<Item = &str>> {
    let mut json = Scanner::of_text(array);
    let mut rest = json.open_array().ok()?;
    Some(std::iter::from_fn(move || json.has_next(&mut rest).ok()?.then(|| json.raw().ok())?))
}
