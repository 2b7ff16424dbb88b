//! Explains why a user may not access some keys, and which grant would permit it.

use std::borrow::Cow;
use std::fmt;

use super::{Grant, Keys, Right, User};

/// The longest prefix that a message suggests, in bytes. A shorter prefix permits the request too.
const PREFIX_BYTES_MAX: usize = 100;
/// The maximum number of the user's grants that a message lists.
const GRANTS_SHOWN_MAX: usize = 4;

/// A request for keys of a table that the user's grants do not cover.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Denial {
    /// The name of the user.
    pub user: String,
    /// The permissions that the user is missing for these keys; at least one.
    pub missing: Vec<Right>,
    /// The table or service.
    pub table: String,
    /// The longest printable prefix of all keys of the request. It is empty if only a grant on the
    /// whole table would permit the request.
    pub prefix: String,
    /// The first few grants that the user has on the table.
    pub held: Vec<Grant>,
    /// The number of further grants that the user has on the table.
    pub held_more: usize,
}

impl Denial {
    /// Why a user may not access these keys with all of these permissions; `None` if they may.
    #[must_use]
    pub fn of(user: &User, rights: &[Right], table: &str, keys: Keys<'_>) -> Option<Self> {
        let missing = rights.iter().copied().filter(|right| !user.may(*right, table, keys));
        let missing: Vec<Right> = missing.collect();
        if missing.is_empty() {
            return None;
        }
        let mut held = user.all_grants().filter(|grant| {
            matches!(grant.right, Right::Read | Right::Write)
                && grant.on.as_deref().is_none_or(|on| on == table)
        });
        Some(Self {
            user: user.name.clone(),
            missing,
            table: table.to_owned(),
            prefix: shared_prefix(keys).to_owned(),
            held: held.by_ref().take(GRANTS_SHOWN_MAX).cloned().collect(),
            held_more: held.count(),
        })
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, missing, table, prefix, held, held_more } = self;
        let rights: Vec<&str> = missing.iter().map(|right| right.name()).collect();
        let keys = match prefix.is_empty() {
            false => "these keys of ",
            true if held.iter().any(|grant| grant.prefix.is_some()) => "all keys of ",
            // It may be a service, which has no keys.
            true => "",
        };
        write!(f, "{user} may not {} {keys}{table:?}", rights.join(" or "))?;
        if !held.is_empty() {
            let grants: Vec<String> = held.iter().map(Grant::to_string).collect();
            write!(f, " ({user} may {}", grants.join(", "))?;
            match held_more {
                0 => f.write_str(")")?,
                more => write!(f, ", and {more} more)")?,
            }
        }
        let is_within_request = |grant: &Grant| {
            missing.contains(&grant.right)
                && grant.prefix.as_ref().is_some_and(|own| own.starts_with(prefix.as_str()))
        };
        let advice = match held.iter().any(is_within_request) {
            true => "limit the request to a permitted prefix, or an admin can allow it",
            false => "an admin can allow it",
        };
        write!(f, "; {advice}: breccia grant {user} {} {table}", rights.join(","))?;
        if prefix.is_empty() { Ok(()) } else { write!(f, " --prefix {}", shell_word(prefix)) }
    }
}

/// The longest text that all of the keys begin with and that can be typed in a command.
fn shared_prefix(keys: Keys<'_>) -> &str {
    let candidates = match keys {
        Keys::One(key) => [key, b""],
        Keys::Range { prefix, from, .. } => [prefix, from.unwrap_or_default()],
    };
    let longest = candidates.into_iter().filter_map(|candidate| {
        let bytes = candidate.get(..PREFIX_BYTES_MAX).unwrap_or(candidate);
        let text = bytes.utf8_chunks().next()?.valid().split(char::is_control).next()?;
        let mut starts = (1..=text.len()).rev().filter_map(|end| text.get(..end));
        starts.find(|start| keys.begin_with(start.as_bytes()))
    });
    longest.max_by_key(|prefix| prefix.len()).unwrap_or_default()
}

/// A text as one argument of a shell command.
fn shell_word(text: &str) -> Cow<'_, str> {
    shlex::Quoter::new().allow_nul(true).quote(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(right: Right, prefix: &str) -> Grant {
        Grant { right, on: Some("t".to_owned()), prefix: Some(prefix.to_owned()) }
    }

    fn user(grants: Vec<Grant>) -> User {
        User { grants, ..User::new("shop".to_owned()) }
    }

    fn range<'k>(prefix: &'k str, from: Option<&'k str>, to: Option<&'k str>) -> Keys<'k> {
        let (from, to) = (from.map(str::as_bytes), to.map(str::as_bytes));
        Keys::Range { prefix: prefix.as_bytes(), from, to }
    }

    #[test]
    fn the_suggested_prefix_is_the_longest_that_permits_the_request() {
        let long = "é".repeat(60);
        for (keys, expected) in [
            (Keys::One(b"shop/1"), "shop/1"),
            (Keys::One(b"shop/\xff1"), "shop/"),
            (Keys::One(b"shop/\x1b[2J"), "shop/"),
            (Keys::One(b"\0"), ""),
            (Keys::One(long.as_bytes()), &long[..PREFIX_BYTES_MAX]),
            (Keys::ALL, ""),
            (range("shop/", None, None), "shop/"),
            (range("shop/", Some("shop/7/a"), None), "shop/"),
            (range("shop/", Some("shop/7/a"), Some("shop/7/c")), "shop/7/"),
            (range("", Some("shop/"), Some("shop0")), "shop/"),
            (range("", Some("a"), Some("c")), ""),
            (range("", None, Some("c")), ""),
        ] {
            let denial = Denial::of(&user(Vec::new()), &[Right::Read], "t", keys).expect("denied");
            assert_eq!(denial.prefix, expected, "{keys:?}");
            let granted = user(vec![grant(Right::Read, expected)]);
            assert_eq!(Denial::of(&granted, &[Right::Read], "t", keys), None, "{keys:?}");
        }
    }

    #[test]
    fn the_message_names_what_the_user_has_and_the_grant_that_is_missing() {
        let shop = user(vec![grant(Right::Read, "shop/"), Grant::everywhere(Right::Observe)]);
        let message =
            |rights, keys| Denial::of(&shop, rights, "t", keys).expect("denied").to_string();
        assert_eq!(
            message(&[Right::Read], Keys::ALL),
            "shop may not read all keys of \"t\" (shop may read t shop/*); limit the request to a \
             permitted prefix, or an admin can allow it: breccia grant shop read t"
        );
        assert_eq!(
            message(&[Right::Read, Right::Write], Keys::One(b"it's $5")),
            "shop may not read or write these keys of \"t\" (shop may read t shop/*); an admin can \
             allow it: breccia grant shop read,write t --prefix \"it's \"'$5'"
        );
        let only_write = message(&[Right::Read, Right::Write], Keys::One(b"shop/1"));
        assert!(only_write.ends_with("grant shop write t --prefix shop/1"), "{only_write}");
        let many = user((0..6).map(|number| grant(Right::Read, &number.to_string())).collect());
        let denial = Denial::of(&many, &[Right::Read], "t", Keys::ALL).expect("denied");
        assert!(denial.to_string().contains("read t 3*, and 2 more)"), "{denial}");
    }
}
