//! Serves the files of the web console, which are compiled into the binary.
//!
//! The files need no credentials. The console gets all its data from the REST routes.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use breccia_types::id::digest;

use super::app::App;

const INDEX: &str = "index.html";

/// The page may load only its own files, call only its own origin, and never turn text into markup.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    // Browsers check the ETag each time, so that an upgrade takes effect at once.
    (header::CACHE_CONTROL, "no-cache"),
];

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../console/", $name)))),*]
    };
}

/// The name and the content of each file.
const FILES: &[(&str, &str)] = files![
    "index.html",
    "style.css",
    "icon.svg",
    "app.js",
    "api.js",
    "dom.js",
    "format.js",
    "json.js",
    "timestamps.js",
    "chart.js",
    "values.js",
    "permissions.js",
    "sign-in.js",
    "pages/overview.js",
    "pages/traffic.js",
    "pages/cluster.js",
    "pages/tables.js",
    "pages/following.js",
    "pages/definition.js",
    "pages/copies.js",
    "pages/feed.js",
    "pages/search.js",
    "pages/rows.js",
    "pages/row.js",
    "pages/query.js",
    "pages/completion.js",
    "pages/movement.js",
    "pages/backups.js",
    "pages/activity.js",
    "pages/users.js",
    "pages/services.js",
    "pages/calls.js",
];

pub(super) fn router() -> Router {
    FILES.iter().fold(Router::new().route("/console", get(redirect)), |router, (name, content)| {
        let tag = hex::encode(digest(content.as_bytes()));
        let path = format!("/console/{}", if *name == INDEX { "" } else { name });
        let respond = move |headers: HeaderMap| {
            std::future::ready(file(&headers, name, format!("\"{tag}\""), content))
        };
        router.route(&path, get(respond))
    })
}

/// Redirects to the console with a relative address, which also works below a proxy's path.
pub(super) async fn redirect() -> Redirect {
    Redirect::temporary("console/")
}

/// Whether a request for `/` comes from a browser, and the program has no page of its own.
pub(super) fn replaces_welcome(app: &App, headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT).and_then(|accepted| accepted.to_str().ok());
    app.page.is_none() && accepted.is_some_and(|accepted| accepted.contains("text/html"))
}

/// Whether a request is for one of the console's files, or is redirected to them.
pub(super) fn is_public(app: &App, request: &Request) -> bool {
    match request.uri().path() {
        "/" => replaces_welcome(app, request.headers()),
        "/console" | "/console/" => true,
        path => {
            path.strip_prefix("/console/").is_some_and(|name| FILES.iter().any(|it| it.0 == name))
        }
    }
}

fn file(request: &HeaderMap, name: &str, tag: String, content: &'static str) -> Response {
    let is_known = request.get(header::IF_NONE_MATCH).is_some_and(|known| known == &tag);
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let own = [(header::ETAG, tag), (header::CONTENT_TYPE, media_type.to_owned())];
    let (status, body) =
        if is_known { (StatusCode::NOT_MODIFIED, "") } else { (StatusCode::OK, content) };
    (status, HEADERS, own, body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_is_small_and_never_parses_text_as_markup() {
        assert!(FILES.iter().map(|(_, content)| content.len()).sum::<usize>() < 150 << 10);
        for (name, content) in FILES {
            for sink in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write"] {
                assert!(!content.contains(sink), "{name} uses {sink}");
            }
        }
    }
}
