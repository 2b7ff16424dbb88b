//! Entity tags of rows, and the headers `If-Match` and `If-None-Match` (RFC 9110, section 13).

use std::fmt::Write;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use breccia_types::RequestError;
use breccia_types::condition::{Condition, RowPattern, RowState, RowTag};

use super::extract::invalid;
use super::problem::Problem;

const IF_MATCH: &str = "If-Match";
const IF_NONE_MATCH: &str = "If-None-Match";
const RAW_SUFFIX: &str = "-raw";
const TAG_DIGITS: usize = 32;
/// The start of the routes that evaluate preconditions.
const ROW_ROUTE: &str = "/v1/tables/{table}/rows/{key}";
/// The routes that change nothing, although their method is `POST`.
const READING_ROUTES: [&str; 6] = [
    "/v1/sql",
    "/v1/plan",
    "/v1/services/check",
    "/v1/tables/{table}/multi-get",
    "/v1/tables/{table}/reduce",
    "/v1/tables/{table}/changes",
];

/// The form in which a response carries a row. Each form has its own strong entity tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Representation {
    Json,
    Raw,
}

impl Representation {
    /// Returns the value of the header `ETag`.
    pub(super) fn etag(self, tag: RowTag) -> Option<HeaderValue> {
        let suffix = if self == Self::Raw { RAW_SUFFIX } else { "" };
        // A string without spare capacity becomes a header without another allocation.
        let mut etag = String::with_capacity(TAG_DIGITS + suffix.len() + 2);
        write!(etag, "\"{:0TAG_DIGITS$x}{suffix}\"", u128::from_be_bytes(tag.0)).ok()?;
        HeaderValue::try_from(etag).ok()
    }

    /// Returns `None` for an entity tag that no row has in this representation.
    fn row_tag(self, opaque: &str) -> Option<RowTag> {
        let digits = opaque.strip_suffix(RAW_SUFFIX).unwrap_or(opaque);
        let tag = RowTag(u128::from_str_radix(digits, 16).ok()?.to_be_bytes());
        (self.etag(tag)? == format!("\"{opaque}\"")).then_some(tag)
    }
}

/// The condition of a write. It accepts the entity tags of both representations.
pub(super) struct Precondition(pub(super) Option<Condition>);

impl<S: Send + Sync> FromRequestParts<S> for Precondition {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(Self(condition(&parts.headers, &[Representation::Json, Representation::Raw])?))
    }
}

/// Evaluates the preconditions of a read of an existing row. Returns whether the client already
/// has this representation.
pub(super) fn is_not_modified(
    headers: &HeaderMap,
    representation: Representation,
    tag: Option<RowTag>,
) -> Result<bool, Problem> {
    let Some(condition) = condition(headers, &[representation])? else { return Ok(false) };
    let state = RowState::Present(tag);
    if condition.required.is_some_and(|pattern| !pattern.matches(state)) {
        return Err(Problem::precondition_failed());
    }
    Ok(condition.forbidden.is_some_and(|pattern| pattern.matches(state)))
}

/// Rejects the preconditions of a request that would change something without evaluating them.
pub(crate) fn check_route(
    method: &Method,
    route: &str,
    headers: &HeaderMap,
) -> Result<(), RequestError> {
    if method.is_safe() || route.starts_with(ROW_ROUTE) || READING_ROUTES.contains(&route) {
        return Ok(());
    }
    reject(headers)
}

/// Rejects a request that has a precondition.
pub(super) fn reject(headers: &HeaderMap) -> Result<(), RequestError> {
    let given = [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.contains_key(*name));
    let Some(name) = given else { return Ok(()) };
    let reason = "only the routes of a single row evaluate this header, so nothing was changed; \
                  use cas in a batch, or mode=if_absent in an import";
    Err(invalid(name, reason.to_owned()))
}

fn condition(
    headers: &HeaderMap,
    representations: &[Representation],
) -> Result<Option<Condition>, RequestError> {
    if !headers.contains_key(header::IF_MATCH) && !headers.contains_key(header::IF_NONE_MATCH) {
        return Ok(None);
    }
    let required = pattern(headers, IF_MATCH, representations)?;
    let forbidden = pattern(headers, IF_NONE_MATCH, representations)?;
    Ok(Some(Condition { required, forbidden }))
}

/// Parses all lines of a header, which are together either `*` or a list of entity tags.
fn pattern(
    headers: &HeaderMap,
    name: &'static str,
    representations: &[Representation],
) -> Result<Option<RowPattern>, RequestError> {
    let lines: Vec<_> =
        headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    if lines.is_empty() {
        return Ok(None);
    }
    let list = lines.join(",");
    if list.trim_ascii() == "*" {
        return Ok(Some(RowPattern::Any));
    }
    let malformed = || {
        let reason = "it must be *, or values of the header ETag with their double quotes, \
                      separated by commas";
        invalid(name, reason.to_owned())
    };
    let mut tags = Vec::new();
    let mut rest = list.as_str();
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        if rest.is_empty() {
            return Ok(Some(RowPattern::Tags(tags)));
        }
        let weak = rest.strip_prefix("W/");
        let quoted = weak.unwrap_or(rest).strip_prefix('"').ok_or_else(malformed)?;
        let (opaque, after) = quoted.split_once('"').ok_or_else(malformed)?;
        rest = after.trim_ascii_start();
        if !rest.is_empty() && !rest.starts_with(',') {
            return Err(malformed());
        }
        // No row has this tag, so a write that is meant to create a row would overwrite it.
        if opaque == "*" {
            return Err(invalid(name, "write the * without quotes".to_owned()));
        }
        // If-Match uses the strong comparison, in which a weak tag matches nothing.
        if weak.is_none() || name == IF_NONE_MATCH {
            tags.extend(representations.iter().find_map(|it| it.row_tag(opaque)));
        }
    }
}
