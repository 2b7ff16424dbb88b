//! The cookie that holds the session of a browser.
//!
//! The cookie counts only together with the header `breccia-session`. A page of another origin
//! cannot send that header without a CORS preflight, and the node never approves the header, even
//! for a listed origin.

use std::time::Duration;

use axum::http::{HeaderMap, header};

/// The prefix makes browsers accept the cookie only from this host, and only over a secure channel.
const COOKIE: &str = "__Host-breccia-session";
pub(crate) const HEADER: &str = "breccia-session";
/// The lifetime of a session.
pub(crate) const LASTS: Duration = Duration::from_secs(12 * 60 * 60);

/// The value of `Set-Cookie` for a session.
pub(crate) fn cookie(secret: &str, lasts: Duration) -> String {
    let seconds = lasts.as_secs();
    format!("{COOKIE}={secret}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict")
}

/// Whether a request comes from a page that handles sign-in itself.
pub(super) fn is_used(headers: &HeaderMap) -> bool {
    headers.contains_key(HEADER)
}

/// The secret of the request's session, if it has one.
pub(super) fn secret(headers: &HeaderMap) -> Option<&str> {
    secret_in_cookie(headers).filter(|_| is_used(headers))
}

/// The secret in the request's cookie, even if it does not authenticate the request.
pub(crate) fn secret_in_cookie(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let mut cookies = lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(';'));
    cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='))
}
