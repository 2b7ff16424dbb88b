//! Recognizes forms that a page of another origin submits.
//!
//! A browser sends such a POST without a CORS preflight, and adds any Basic credentials that it has
//! saved. A script can give it an arbitrary body, including a gRPC message. Every other request
//! that changes state needs a preflight, which the node approves only for listed origins, and never
//! for saved credentials.

use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};

/// The content types that need no preflight; the first stands for a missing header.
const FORM_TYPES: [&str; 4] =
    ["", "application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// Whether a browser has sent this request for a page of another origin, without a preflight.
/// Clients other than browsers send neither of the headers that reveal this.
pub(super) fn is_foreign_form(request: &Request) -> bool {
    request.method() == Method::POST && has_form_type(request.headers()) && is_foreign(request)
}

fn has_form_type(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).map(|value| value.as_bytes());
    let essence = value.and_then(|value| value.split(|byte| *byte == b';').next());
    let essence = essence.unwrap_or_default().trim_ascii();
    FORM_TYPES.iter().any(|form| essence.eq_ignore_ascii_case(form.as_bytes()))
}

fn is_foreign(request: &Request) -> bool {
    let headers = request.headers();
    // Browsers send this header only to HTTPS and loopback addresses. It remains correct behind a
    // proxy.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let own = request.uri().authority().map(|authority| authority.as_str()).or(host);
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    !origin.zip(own).is_some_and(|((_, origin), own)| origin.eq_ignore_ascii_case(own))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn only_a_post_of_another_origin_without_a_preflight_is_a_foreign_form() {
        let (foreign, own) = (("origin", "https://other.example"), ("origin", "http://db:7400"));
        let typed = |value| ("content-type", value);
        for (method, headers, expected) in [
            ("POST", &[][..], false),
            ("POST", &[typed("application/x-www-form-urlencoded")], false),
            ("POST", &[own], false),
            ("POST", &[foreign], true),
            ("POST", &[("origin", "null")], true),
            ("POST", &[("origin", "http://db:8080")], true),
            ("POST", &[foreign, typed("Text/Plain ; charset=utf-8")], true),
            ("POST", &[foreign, typed("multipart/form-data; boundary=x")], true),
            ("POST", &[foreign, typed("application/json")], false),
            ("POST", &[foreign, ("sec-fetch-site", "same-origin")], false),
            ("POST", &[("sec-fetch-site", "same-site")], true),
            ("POST", &[own, ("sec-fetch-site", "cross-site")], true),
            ("GET", &[foreign], false),
        ] {
            let request = Request::builder().method(method).header("host", "db:7400");
            let request =
                headers.iter().fold(request, |all, (name, text)| all.header(*name, *text));
            let request = request.body(Body::empty()).expect("a request");
            assert_eq!(is_foreign_form(&request), expected, "{method} {headers:?}");
        }
    }
}
