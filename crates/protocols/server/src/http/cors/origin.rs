//! Parses the origins that an operator lists.

use std::net::Ipv6Addr;
use std::str::FromStr;

use thiserror::Error;

/// The origin of a web page, such as `https://app.example.com`, in the form that browsers send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin(pub(super) String);

/// The reason why a text is not an [`Origin`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OriginError {
    /// The text contains `*`.
    #[error("wildcards are not supported; list each origin, such as https://app.example.com")]
    Wildcard,
    /// The text stands for pages that have no origin of their own.
    #[error("local files have the origin null, which any site can use; serve the page over HTTP")]
    Opaque,
    /// The scheme is missing or unknown.
    #[error("an origin starts with http:// or https://, as in http://localhost:5173")]
    Scheme,
    /// The host is not valid.
    #[error("the host must be an IP address or an ASCII name; separate origins with commas")]
    Host,
    /// The port is not valid.
    #[error("the port must be a number from 1 to 65535")]
    Port,
    /// The text is the address of a page.
    #[error("an origin has no path or query; use {origin}, which covers all its pages")]
    Path {
        /// The origin of the page.
        origin: String,
    },
}

impl FromStr for Origin {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        let text = text.trim().to_ascii_lowercase();
        let (scheme, rest, default_port) = match text.split_once("://") {
            _ if text.contains('*') => return Err(OriginError::Wildcard),
            _ if text == "null" || text.starts_with("file:") => return Err(OriginError::Opaque),
            Some((_, rest)) if rest.contains([' ', ',', '@']) => return Err(OriginError::Host),
            Some((scheme @ "http", rest)) => (scheme, rest, 80),
            Some((scheme @ "https", rest)) => (scheme, rest, 443),
            _ => return Err(OriginError::Scheme),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().ok().filter(|port| *port > 0)),
            None => (authority, Some(default_port)),
        };
        let host = canonical_host(host).ok_or(OriginError::Host)?;
        let origin = match port.ok_or(OriginError::Port)? {
            port if port == default_port => format!("{scheme}://{host}"),
            port => format!("{scheme}://{host}:{port}"),
        };
        match path {
            "" | "/" => Ok(Self(origin)),
            _ => Err(OriginError::Path { origin }),
        }
    }
}

fn canonical_host(host: &str) -> Option<String> {
    if let Some(address) = host.strip_prefix('[') {
        return Some(format!("[{}]", address.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?));
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    host.split('.').all(is_label).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_normalized_as_browsers_send_it_or_its_mistake_is_named() {
        let path = OriginError::Path { origin: "https://a.example".to_owned() };
        for (text, expected) in [
            (" HTTPS://A.example:443/", Ok("https://a.example")),
            ("http://a.example:443", Ok("http://a.example:443")),
            ("http://[0:0::1]", Ok("http://[::1]")),
            ("http://[::1]:5173", Ok("http://[::1]:5173")),
            ("*", Err(OriginError::Wildcard)),
            ("https://*.example", Err(OriginError::Wildcard)),
            ("null", Err(OriginError::Opaque)),
            ("file:///page.html", Err(OriginError::Opaque)),
            ("", Err(OriginError::Scheme)),
            ("localhost:5173", Err(OriginError::Scheme)),
            ("htps://a.example", Err(OriginError::Scheme)),
            ("https://", Err(OriginError::Host)),
            ("https://.example", Err(OriginError::Host)),
            ("https://ü.example", Err(OriginError::Host)),
            ("https://anna:x@a.example", Err(OriginError::Host)),
            ("http://a:1 http://b:2", Err(OriginError::Host)),
            ("http://a.example:65536", Err(OriginError::Port)),
            ("https://a.example/shop?x", Err(path)),
        ] {
            assert_eq!(text.parse(), expected.map(|it| Origin(it.to_owned())), "{text}");
        }
    }
}
