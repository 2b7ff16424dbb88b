//! Who may do what: the users of a cluster, and their rights.

mod denial;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::denial::Denial;
use crate::digest::SecretDigest;
use crate::error::RequestError;
use crate::limits::{GRANTS_MAX, TOKENS_MAX, USER_NAME_BYTES_MAX};
use crate::reduce::KeyRange;
use crate::time::Timestamp;

/// What a user may be allowed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// To read rows, and to call methods of services that only read.
    Read,
    /// To write rows, and to call any method of a service.
    Write,
    /// To create, describe and drop tables, and to deploy functions.
    Manage,
    /// To see how the cluster stands.
    Observe,
    /// To change how it runs: to drain nodes, to finish an upgrade.
    Operate,
    /// To change who may do what, and all of the above.
    Admin,
}

/// Whether a cluster asks who its clients are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessMode {
    /// It does not: everybody may do everything.
    #[default]
    Open,
    /// Only users who sign in are bound by their rights: a passage from open to required.
    Mixed,
    /// Nobody does anything without signing in.
    Required,
}

/// A right, and where it counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The right.
    pub right: Right,
    /// The table or service that it is for; all if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// Only for keys that begin so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// Names a token. It is no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenId(u64);

/// What a program signs in with, as the cluster keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Its name.
    pub id: TokenId,
    /// Of its secret.
    pub digest: SecretDigest,
    /// When it was made.
    pub created_at: Timestamp,
    /// When it ends; never if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// A password as the cluster keeps it: a slow hash, with its salt and costs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// Who may sign in, and what they may do then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// What the user may do.
    pub grants: Vec<Grant>,
    /// What programs sign in with.
    pub tokens: Vec<Token>,
    /// What people sign in with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// Whether the user cannot sign in for now, and is signed out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disabled: bool,
}

/// A change of a user. Made twice it is made once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum UserChange {
    /// Gives a right.
    Grant {
        /// The right.
        grant: Grant,
    },
    /// Takes a right away.
    Revoke {
        /// The right, as it was given.
        grant: Grant,
    },
    /// Lets the user sign in with a token.
    AddToken {
        /// The token.
        token: Token,
    },
    /// Ends a token.
    RemoveToken {
        /// Its name.
        id: TokenId,
    },
    /// Lets the user sign in with a password, and with no other from then on.
    SetPassword {
        /// The password; none if `None`.
        password: Option<PasswordHash>,
    },
    /// Keeps the user from signing in, or lets them again.
    SetDisabled {
        /// Whether they cannot.
        is_disabled: bool,
    },
}

/// The keys that a request is about.
#[derive(Debug, Clone, Copy)]
pub enum Keys<'k> {
    /// One.
    One(&'k [u8]),
    /// A range.
    Range {
        /// Only keys that start so.
        prefix: &'k [u8],
        /// The smallest, included.
        from: Option<&'k [u8]>,
        /// The end, excluded.
        to: Option<&'k [u8]>,
    },
}

impl Right {
    /// All of them, the least first.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Manage, Self::Observe, Self::Operate, Self::Admin];

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Manage => "manage",
            Self::Observe => "observe",
            Self::Operate => "operate",
            Self::Admin => "admin",
        }
    }

    /// Whether it may be given for one table.
    #[must_use]
    pub const fn is_of_tables(self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::Manage)
    }

    /// Whether whoever has it has another one, too.
    const fn implies(self, other: Self) -> bool {
        match self {
            Self::Admin => true,
            Self::Operate => matches!(other, Self::Operate | Self::Observe),
            _ => self as u8 == other as u8,
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Right {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        Self::ALL.into_iter().find(|right| right.name() == text).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            invalid("right", format!("{text:?} is none of {names}"))
        })
    }
}

impl AccessMode {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Mixed => "mixed",
            Self::Required => "required",
        }
    }
}

impl fmt::Display for AccessMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for AccessMode {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        let modes = [Self::Open, Self::Mixed, Self::Required];
        let found = modes.into_iter().find(|mode| mode.name() == text);
        found.ok_or_else(|| invalid("mode", format!("{text:?} is none of open, mixed, required")))
    }
}

impl TokenId {
    /// Wraps a number.
    #[must_use]
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    /// Reads 16 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten().map(Self)
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Grant {
    /// A right everywhere.
    #[must_use]
    pub const fn everywhere(right: Right) -> Self {
        Self { right, on: None, prefix: None }
    }

    /// Checks what the types cannot say.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`].
    pub fn check(&self) -> Result<(), RequestError> {
        let right = self.right;
        if self.on.is_some() && !right.is_of_tables() {
            return Err(invalid("right", format!("{right} is for the whole cluster, not a table")));
        }
        if self.prefix.is_some() && (self.on.is_none() || right == Right::Manage) {
            let reason = "read and write alone have one, with the name of a table".to_owned();
            return Err(invalid("prefix", reason));
        }
        Ok(())
    }

    fn covers(&self, right: Right, table: &str, keys: Keys<'_>) -> bool {
        self.right.implies(right)
            && self.on.as_deref().is_none_or(|own| own == table)
            && self.prefix.as_deref().is_none_or(|prefix| keys.begin_with(prefix.as_bytes()))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.right.fmt(f)?;
        match &self.on {
            Some(table) => write!(f, " {table}")?,
            None if self.right.is_of_tables() => f.write_str(" everything")?,
            None => {}
        }
        self.prefix.as_ref().map_or(Ok(()), |prefix| write!(f, " {prefix}*"))
    }
}

impl User {
    /// A user who may do nothing yet.
    #[must_use]
    pub const fn new(name: String) -> Self {
        Self { name, grants: Vec::new(), tokens: Vec::new(), password: None, is_disabled: false }
    }

    /// Whether the user may do this with these rows of a table.
    #[must_use]
    pub fn may(&self, right: Right, table: &str, keys: Keys<'_>) -> bool {
        self.grants.iter().any(|grant| grant.covers(right, table, keys))
    }

    /// Whether the user has a right anywhere.
    #[must_use]
    pub fn has(&self, right: Right) -> bool {
        self.grants.iter().any(|grant| grant.right.implies(right))
    }

    /// Whether the user has a right of any kind on a table.
    #[must_use]
    pub fn sees(&self, table: &str) -> bool {
        let is_it = |grant: &Grant| {
            (grant.right.is_of_tables() || grant.right == Right::Admin)
                && grant.on.as_deref().is_none_or(|own| own == table)
        };
        self.grants.iter().any(is_it)
    }

    /// Whether the user can change who may do what, and always sign in to do it.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        let lasts = |token: &Token| token.expires_at.is_none();
        self.has(Right::Admin)
            && !self.is_disabled
            && (self.password.is_some() || self.tokens.iter().any(lasts))
    }

    /// Makes a change; `false` if there would be too much of something.
    #[must_use]
    pub fn change(&mut self, change: UserChange) -> bool {
        match change {
            UserChange::Grant { grant } if !self.grants.contains(&grant) => self.grants.push(grant),
            UserChange::Grant { .. } => {}
            UserChange::Revoke { grant } => self.grants.retain(|own| *own != grant),
            UserChange::AddToken { token } => {
                let counts = |own: &Token| own.expires_at.is_none_or(|end| token.created_at < end);
                self.tokens.retain(|own| own.id != token.id && counts(own));
                self.tokens.push(token);
            }
            UserChange::RemoveToken { id } => self.tokens.retain(|own| own.id != id),
            UserChange::SetPassword { password } => self.password = password,
            UserChange::SetDisabled { is_disabled } => self.is_disabled = is_disabled,
        }
        self.grants.len() <= GRANTS_MAX && self.tokens.len() <= TOKENS_MAX
    }
}

impl<'k> Keys<'k> {
    /// All keys.
    pub const ALL: Keys<'static> = Keys::Range { prefix: b"", from: None, to: None };

    /// Whether all of them begin so.
    fn begin_with(self, start: &[u8]) -> bool {
        match self {
            Self::One(key) => key.starts_with(start),
            Self::Range { prefix, from, to } => {
                prefix.starts_with(start)
                    || from.is_some_and(|from| from >= start)
                        && match end_of(start) {
                            Some(end) => to.is_some_and(|to| to <= end.as_slice()),
                            None => true,
                        }
            }
        }
    }
}

impl<'k> From<&'k KeyRange> for Keys<'k> {
    fn from(range: &'k KeyRange) -> Self {
        Self::Range { prefix: &range.prefix, from: range.from.as_deref(), to: range.to.as_deref() }
    }
}

/// The first key behind all that begin so; `None` if there is none.
fn end_of(start: &[u8]) -> Option<Vec<u8>> {
    let last = start.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = start.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}

/// Checks the name of a user: letters, digits, and `_`, `-`, `.` and `@` behind the first.
///
/// # Errors
/// [`RequestError::InvalidArgument`].
pub fn check_user_name(name: &str) -> Result<(), RequestError> {
    if name == "default" {
        let reason = "Redis calls clients so that do not sign in: use another name".to_owned();
        return Err(invalid("user", reason));
    }
    let goes_on = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '@');
    if name.len() <= USER_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(goes_on)
    {
        return Ok(());
    }
    let reason = format!(
        "{name:?} is no user's name: a letter or digit, then letters, digits, _, -, . and @, at \
         most {USER_NAME_BYTES_MAX} in all"
    );
    Err(invalid("user", reason))
}

const fn invalid(argument: &'static str, reason: String) -> RequestError {
    RequestError::InvalidArgument { argument, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(right: Right, table: &str, prefix: Option<&str>) -> Grant {
        Grant { right, on: Some(table.to_owned()), prefix: prefix.map(str::to_owned) }
    }

    fn range<'k>(prefix: &'k str, from: Option<&'k str>, to: Option<&'k str>) -> Keys<'k> {
        let (from, to) = (from.map(str::as_bytes), to.map(str::as_bytes));
        Keys::Range { prefix: prefix.as_bytes(), from, to }
    }

    #[test]
    fn a_right_counts_for_its_table_and_its_keys_alone() {
        let mut user = User::new("shop".to_owned());
        user.grants = vec![on(Right::Read, "redis", Some("shop/7/")), on(Right::Write, "o", None)];
        for (right, table, keys, may) in [
            (Right::Read, "redis", Keys::One(b"shop/7/cart"), true),
            (Right::Read, "redis", Keys::One(b"shop/7"), false),
            (Right::Read, "redis", Keys::One(b"shop/70/cart"), false),
            (Right::Read, "redis", Keys::ALL, false),
            (Right::Read, "redis", range("shop/7/", None, None), true),
            (Right::Read, "redis", range("shop/7/a", None, None), true),
            (Right::Read, "redis", range("shop/", None, None), false),
            (Right::Read, "redis", range("", Some("shop/7/a"), Some("shop/7/b")), true),
            (Right::Read, "redis", range("", Some("shop/7/a"), Some("shop/70")), true),
            (Right::Read, "redis", range("", Some("shop/7/a"), Some("shop/71")), false),
            (Right::Read, "redis", range("", Some("shop/7/a"), None), false),
            (Right::Read, "redis", range("", Some("shop/6"), Some("shop/7/b")), false),
            (Right::Write, "redis", Keys::One(b"shop/7/cart"), false),
            (Right::Read, "o", Keys::One(b"1"), false),
            (Right::Write, "o", Keys::ALL, true),
            (Right::Manage, "o", Keys::ALL, false),
        ] {
            assert_eq!(user.may(right, table, keys), may, "{right} {table} {keys:?}");
        }
        assert!(user.has(Right::Read) && !user.has(Right::Observe) && !user.sees("x"));
        assert!(user.sees("o") && user.sees("redis"));
    }

    #[test]
    fn who_operates_observes_and_an_admin_may_do_everything() {
        let with = |right| {
            let mut user = User::new("u".to_owned());
            user.grants = vec![Grant::everywhere(right)];
            user
        };
        assert!(Right::ALL.iter().all(|right| with(Right::Admin).may(*right, "t", Keys::ALL)));
        assert!(with(Right::Operate).has(Right::Observe) && !with(Right::Operate).has(Right::Read));
        assert!(!with(Right::Write).has(Right::Read) && !with(Right::Manage).has(Right::Write));
    }

    #[test]
    fn what_cannot_be_given_is_refused() {
        for (grant, is_valid) in [
            (on(Right::Read, "t", Some("a")), true),
            (Grant::everywhere(Right::Write), true),
            (on(Right::Observe, "t", None), false),
            (on(Right::Manage, "t", Some("a")), false),
            (Grant { prefix: Some("a".to_owned()), ..Grant::everywhere(Right::Read) }, false),
        ] {
            assert_eq!(grant.check().is_ok(), is_valid, "{grant}");
        }
        for (name, is_valid) in
            [("anna@example.org", true), ("7", true), ("", false), ("-a", false), ("a b", false)]
        {
            assert_eq!(check_user_name(name).is_ok(), is_valid, "{name:?}");
        }
    }

    #[test]
    fn the_end_of_a_prefix_is_the_first_key_behind_it() {
        for (start, end) in
            [(&b"a"[..], Some(&b"b"[..])), (b"a\xff", Some(b"b")), (b"\xff\xff", None), (b"", None)]
        {
            assert_eq!(end_of(start).as_deref(), end, "{start:?}");
        }
    }
}
