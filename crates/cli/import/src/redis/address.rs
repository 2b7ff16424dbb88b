//! The URL of a Redis server: `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`.

use std::fmt;

use breccia_command::exit::Failure;
use percent_encoding::percent_decode_str;

const PORT_DEFAULT: u16 = 6379;

/// A database of a Redis server, and how to sign in. It is displayed without the credentials.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: u32,
    pub(super) uses_tls: bool,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
}

/// Splits a Redis URL into whether it requires TLS and the part after its scheme.
pub(super) fn split_scheme(url: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    match scheme.to_ascii_lowercase().as_str() {
        "redis" | "valkey" => Some((false, rest)),
        "rediss" | "valkeys" => Some((true, rest)),
        _ => None,
    }
}

impl Address {
    /// Parses a URL. Errors quote no part of it, because any part may be a misplaced password.
    pub(super) fn parse(url: &str) -> Result<Self, Failure> {
        let invalid = |part: &str| {
            Failure::usage(format!(
                "the Redis URL has an invalid {part}: use \
                 redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss://… for TLS"
            ))
        };
        let (uses_tls, rest) = split_scheme(url).ok_or_else(|| invalid("scheme"))?;
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // Like redis-cli, take a single word for the password.
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let (endpoint, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match endpoint.rsplit_once(':').filter(|_| !endpoint.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid("port"))?),
            None => (endpoint, PORT_DEFAULT),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(bracketed) if !bracketed.is_empty() => bracketed,
            _ if host.is_empty() || host.contains([':', '?', '#', '[']) => {
                return Err(invalid("host"));
            }
            _ => host,
        };
        let database = match database {
            "" => 0,
            number => number.parse().map_err(|_| invalid("database number"))?,
        };
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let (host, user, password) = (host.to_owned(), decoded(user), decoded(password));
        Ok(Self { host, port, database, uses_tls, user, password })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, database, .. } = self;
        let scheme = if self.uses_tls { "rediss" } else { "redis" };
        match host.contains(':') {
            true => write!(f, "{scheme}://[{host}]:{port}/{database}"),
            false => write!(f, "{scheme}://{host}:{port}/{database}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_credentials() {
        for (url, shown, user, password) in [
            ("redis://old", "redis://old:6379/0", None, None),
            ("rediss://:secret@old:7000/3", "rediss://old:7000/3", None, Some("secret")),
            ("valkey://secret@[::1]/", "redis://[::1]:6379/0", None, Some("secret")),
            ("redis://ann:a%25/@:b@[::1]:1", "redis://[::1]:1/0", Some("ann"), Some("a%/@:b")),
        ] {
            let address = Address::parse(url).expect(url);
            assert_eq!(address.to_string(), shown);
            assert_eq!(address.user.as_deref(), user.map(str::as_bytes));
            assert_eq!(address.password.as_deref(), password.map(str::as_bytes));
        }
    }

    #[test]
    fn an_invalid_url_is_not_quoted() {
        for rest in
            ["", "ann:secret", "old/secret", "old?password=secret", ":secret@", "a:secret:1"]
        {
            let error = Address::parse(&format!("redis://{rest}")).err().expect(rest);
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
