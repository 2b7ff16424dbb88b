//! Users and their permissions.

mod denial;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::denial::Denial;
use crate::digest::SecretDigest;
use crate::error::RequestError;
use crate::limits::{ENDED_SESSIONS_MAX, GRANTS_MAX, TOKENS_MAX, USER_NAME_BYTES_MAX, USERS_MAX};
use crate::redis::{Database, RedisRules};
use crate::reduce::KeyRange;
use crate::sql_name::{SqlName, is_namespace, is_qualified};
use crate::table::{REDIS_TABLE, live_name};
use crate::time::Timestamp;

/// A permission that can be granted to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// Read rows, and call the read-only methods of services.
    Read,
    /// Write rows, and call any method of a service.
    Write,
    /// Create, describe and drop tables, and deploy functions.
    Manage,
    /// View the status of the cluster.
    Observe,
    /// Operate the cluster, for example to drain nodes or finish an upgrade. Implies `Observe`.
    Operate,
    /// Manage users and their permissions. Implies all other permissions.
    Admin,
}

/// Whether a cluster authenticates its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessMode {
    /// Permissions apply only to signed-in users, and nodes need no certificates.
    #[default]
    Open,
    /// Like `Open`, but nodes use TLS. This mode is for the transition to `Required`.
    Mixed,
    /// Every client must sign in.
    Required,
}

/// A permission and its scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The permission.
    pub right: Right,
    /// The table or service that the permission applies to, or `None` for all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// Restricts the permission to keys with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// The public identifier of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenId(u64);

/// The stored form of a token, which an application signs in with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The token's id.
    pub id: TokenId,
    /// The digest of the token's secret.
    pub digest: SecretDigest,
    /// When the token was created.
    pub created_at: Timestamp,
    /// When the token expires, or `None` if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// The stored form of a password: a slow hash with its salt and cost parameters.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// A user, with their credentials and permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's permissions.
    pub grants: Vec<Grant>,
    /// The user's rules for Redis channels and commands.
    #[serde(default, skip_serializing_if = "RedisRules::is_empty")]
    pub redis: RedisRules,
    /// The tokens that applications can sign in with.
    pub tokens: Vec<Token>,
    /// The latest sessions that were signed out, in ascending order. A session is identified by
    /// the microsecond at which it expires.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended_sessions: Vec<Timestamp>,
    /// The password hash, or `None` if password login is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// Whether the user is disabled. A disabled user is signed out and cannot sign in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disabled: bool,
    /// The users whose permissions this user has too, including those of their own groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The permissions of those groups, which are computed and not stored.
    #[serde(skip)]
    pub inherited: Vec<Grant>,
    /// The settings with which the user's PostgreSQL connections start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// An idempotent change to a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum UserChange {
    /// Grants a permission.
    Grant {
        /// The permission to grant.
        grant: Grant,
    },
    /// Revokes a permission.
    Revoke {
        /// The permission to revoke, exactly as it was granted.
        grant: Grant,
    },
    /// Replaces the user's rules for Redis channels and commands.
    SetRedisRules {
        /// The new rules.
        rules: RedisRules,
    },
    /// Adds a token that the user can sign in with.
    AddToken {
        /// The token.
        token: Token,
    },
    /// Revokes a token.
    RemoveToken {
        /// The token's id.
        id: TokenId,
    },
    /// Ends a session of the user.
    EndSession {
        /// When the session would have expired.
        expires_at: Timestamp,
    },
    /// Replaces or removes the user's password.
    SetPassword {
        /// The new password hash, or `None` to disable password login.
        password: Option<PasswordHash>,
    },
    /// Disables or enables the user.
    SetDisabled {
        /// Whether to disable the user.
        is_disabled: bool,
    },
    /// Adds the user to a group, or removes the user from it.
    SetMember {
        /// The name of the user who serves as the group.
        group: String,
        /// Whether the user is a member afterward.
        is_member: bool,
    },
    /// Sets or removes a setting of the user's PostgreSQL connections.
    SetSetting {
        /// The name of the setting.
        name: String,
        /// The value, or `None` for the default.
        value: Option<String>,
    },
}

/// A change to the users that commits with a SQL transaction.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RoleChange {
    /// Adds the user with this name.
    Create(String),
    /// Removes the user with this name.
    Remove(String),
    /// Changes the user with this name.
    Change(String, UserChange),
}

/// The keys that a request accesses.
#[derive(Debug, Clone, Copy)]
pub enum Keys<'k> {
    /// A single key.
    One(&'k [u8]),
    /// A range of keys.
    Range {
        /// Restricts the range to keys with this prefix.
        prefix: &'k [u8],
        /// The inclusive lower bound.
        from: Option<&'k [u8]>,
        /// The exclusive upper bound.
        to: Option<&'k [u8]>,
    },
}

impl Right {
    /// All permissions, from least to most privileged.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Manage, Self::Observe, Self::Operate, Self::Admin];

    /// Returns the name of the permission, such as `read`.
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

    /// Whether the permission can be granted on a single table.
    #[must_use]
    pub const fn is_of_tables(self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::Manage)
    }

    /// Whether this permission includes `other`.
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
            invalid("right", format!("{text:?} is not one of {names}"))
        })
    }
}

impl AccessMode {
    /// Returns the name of the mode, such as `open`.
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
        found
            .ok_or_else(|| invalid("mode", format!("{text:?} is not one of open, mixed, required")))
    }
}

impl TokenId {
    /// Creates a token id from its number.
    #[must_use]
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    /// Parses 16 hexadecimal digits.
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
    /// Creates a grant that is not restricted to a table or prefix.
    #[must_use]
    pub const fn everywhere(right: Right) -> Self {
        Self { right, on: None, prefix: None }
    }

    /// Checks that the permission can be restricted to the grant's table and prefix.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`].
    pub fn check(&self) -> Result<(), RequestError> {
        let right = self.right;
        if self.on.is_some() && !right.is_of_tables() {
            let reason = format!("{right} applies to the whole cluster, not to a single table");
            return Err(invalid("right", reason));
        }
        if self.prefix.is_some() && (self.on.is_none() || right == Right::Manage) {
            let reason =
                "only read and write permissions on a named table can have a prefix".to_owned();
            return Err(invalid("prefix", reason));
        }
        Ok(())
    }

    /// Whether the grant applies to a table. A grant on `redis` applies to all Redis databases,
    /// a grant on any other table to its staged and previous copies, and a grant on a schema or a
    /// database to all that it contains.
    #[must_use]
    pub fn applies_to(&self, table: &str) -> bool {
        let table = live_name(table).unwrap_or(table);
        let applies = |own| {
            own == table
                || if Database::named(table).is_some() {
                    own == REDIS_TABLE
                } else {
                    is_namespace(own) && SqlName::of(own).contains(&SqlName::of(table))
                }
        };
        self.on.as_deref().is_none_or(applies)
    }

    fn covers(&self, right: Right, table: &str, keys: Keys<'_>) -> bool {
        self.right.implies(right)
            && self.applies_to(table)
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
    /// Creates a user without permissions or credentials.
    #[must_use]
    pub const fn new(name: String) -> Self {
        Self {
            name,
            grants: Vec::new(),
            redis: RedisRules { commands: Vec::new(), channels: None },
            tokens: Vec::new(),
            ended_sessions: Vec::new(),
            password: None,
            is_disabled: false,
            groups: Vec::new(),
            inherited: Vec::new(),
            settings: BTreeMap::new(),
        }
    }

    /// Returns the user's own permissions, and those of the user's groups.
    pub fn all_grants(&self) -> impl Iterator<Item = &Grant> + Clone {
        self.grants.iter().chain(&self.inherited)
    }

    /// Whether a table is temporary and the user's own. Anyone who may write can have such tables.
    fn has_temporary(&self, table: &str) -> bool {
        is_qualified(table)
            && SqlName::of(table).temporary_owner().is_some_and(|owner| owner.user == self.name)
            && (self.has(Right::Write) || self.has(Right::Manage))
    }

    /// Whether the user has the permission for these keys of the table. Any access to a staged copy
    /// also needs `manage`.
    #[must_use]
    pub fn may(&self, right: Right, table: &str, keys: Keys<'_>) -> bool {
        let has = |right, keys| self.all_grants().any(|grant| grant.covers(right, table, keys));
        has(right, keys) && (live_name(table).is_none() || has(Right::Manage, Keys::ALL))
            || right.is_of_tables() && self.has_temporary(table)
    }

    /// Returns the prefixes of the keys of the table for which the user has the permission. The
    /// empty prefix covers all keys.
    #[must_use]
    pub fn prefixes(&self, right: Right, table: &str) -> Vec<&str> {
        if right.is_of_tables() && self.has_temporary(table) {
            return vec![""];
        }
        let grants = self.all_grants();
        let covering = grants.filter(|grant| grant.right.implies(right) && grant.applies_to(table));
        covering.map(|grant| grant.prefix.as_deref().unwrap_or_default()).collect()
    }

    /// Whether the user has the permission in any scope.
    #[must_use]
    pub fn has(&self, right: Right) -> bool {
        self.all_grants().any(|grant| grant.right.implies(right))
    }

    /// Whether the user has any permission on the table.
    #[must_use]
    pub fn sees(&self, table: &str) -> bool {
        let is_it = |grant: &Grant| {
            (grant.right.is_of_tables() || grant.right == Right::Admin) && grant.applies_to(table)
        };
        self.all_grants().any(is_it) || self.has_temporary(table)
    }

    /// Whether the user is an enabled administrator with a credential that never expires, even
    /// without any group.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        let lasts = |token: &Token| token.expires_at.is_none();
        self.grants.iter().any(|grant| grant.right == Right::Admin)
            && !self.is_disabled
            && (self.password.is_some() || self.tokens.iter().any(lasts))
    }

    /// Whether the session that expires at this time was signed out. A full list has forgotten its
    /// oldest sessions, so all sessions that are older than its first one count as ended.
    #[must_use]
    pub fn has_ended_session(&self, expires_at: Timestamp) -> bool {
        match self.ended_sessions.binary_search(&expires_at) {
            Ok(_) => true,
            Err(position) => position == 0 && self.ended_sessions.len() >= ENDED_SESSIONS_MAX,
        }
    }

    /// Applies a change. Returns `false` if the user then has too many grants or tokens.
    #[must_use]
    pub fn change(&mut self, change: UserChange) -> bool {
        match change {
            UserChange::Grant { grant } if !self.grants.contains(&grant) => self.grants.push(grant),
            UserChange::Grant { .. } => {}
            UserChange::Revoke { grant } => self.grants.retain(|own| *own != grant),
            UserChange::SetRedisRules { rules } => self.redis = rules,
            UserChange::AddToken { token } => {
                let counts = |own: &Token| own.expires_at.is_none_or(|end| token.created_at < end);
                self.tokens.retain(|own| own.id != token.id && counts(own));
                self.tokens.push(token);
            }
            UserChange::RemoveToken { id } => self.tokens.retain(|own| own.id != id),
            UserChange::EndSession { expires_at } => {
                if let Err(position) = self.ended_sessions.binary_search(&expires_at) {
                    self.ended_sessions.insert(position, expires_at);
                }
                if self.ended_sessions.len() > ENDED_SESSIONS_MAX {
                    self.ended_sessions.remove(0);
                }
            }
            UserChange::SetPassword { password } => self.password = password,
            UserChange::SetDisabled { is_disabled } => self.is_disabled = is_disabled,
            UserChange::SetMember { group, is_member } => {
                self.groups.retain(|own| *own != group);
                self.groups.extend(is_member.then_some(group));
            }
            UserChange::SetSetting { name, value } => {
                self.settings.remove(&name);
                self.settings.extend(value.map(|value| (name, value)));
            }
        }
        self.grants.len() + self.groups.len() + self.settings.len() <= GRANTS_MAX
            && self.tokens.len() <= TOKENS_MAX
    }
}

impl UserChange {
    /// Describes the change for the audit log, without any secret.
    #[doc(hidden)]
    #[must_use]
    pub fn action(&self) -> String {
        match self {
            Self::Grant { grant } => format!("grant {grant}"),
            Self::Revoke { grant } => format!("revoke {grant}"),
            Self::SetRedisRules { rules } => {
                let channels = rules.channels.iter().flatten().map(|pattern| format!("&{pattern}"));
                let rules: Vec<_> = channels.chain(rules.commands.iter().cloned()).collect();
                format!("set Redis rules [{}]", rules.join(" "))
            }
            Self::AddToken { token } => format!("add token {}", token.id),
            Self::RemoveToken { id } => format!("remove token {id}"),
            Self::EndSession { .. } => "sign out".to_owned(),
            Self::SetPassword { password: Some(_) } => "set password".to_owned(),
            Self::SetPassword { password: None } => "remove password".to_owned(),
            Self::SetDisabled { is_disabled: true } => "disable".to_owned(),
            Self::SetDisabled { is_disabled: false } => "enable".to_owned(),
            Self::SetMember { group, is_member: true } => format!("join group {group}"),
            Self::SetMember { group, is_member: false } => format!("leave group {group}"),
            Self::SetSetting { name, .. } => format!("set {name}"),
        }
    }
}

impl RoleChange {
    /// Applies the change to all users by their names, or returns the reason why it is invalid.
    ///
    /// # Errors
    /// A user exists or is missing, or a limit is exceeded.
    pub fn apply(&self, users: &mut BTreeMap<String, User>) -> Result<(), String> {
        let missing = |name| format!("role \"{name}\" does not exist");
        match self {
            Self::Create(name) if users.contains_key(name) => {
                return Err(format!("role \"{name}\" already exists"));
            }
            Self::Create(_) if users.len() >= USERS_MAX => {
                return Err(format!("a cluster can have at most {USERS_MAX} users"));
            }
            Self::Create(name) => users.extend([(name.clone(), User::new(name.clone()))]),
            Self::Remove(name) => {
                users.remove(name).ok_or_else(|| missing(name))?;
                users.values_mut().for_each(|user| user.groups.retain(|group| group != name));
            }
            Self::Change(_, UserChange::SetMember { group, .. }) if !users.contains_key(group) => {
                return Err(missing(group));
            }
            Self::Change(name, change) => {
                if !users.get_mut(name).ok_or_else(|| missing(name))?.change(change.clone()) {
                    return Err(format!(
                        "role \"{name}\" would have more than {GRANTS_MAX} permissions; grant them \
                         on a schema or a database instead"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl<'k> Keys<'k> {
    /// All keys.
    pub const ALL: Keys<'static> = Keys::Range { prefix: b"", from: None, to: None };

    /// Whether all of the keys have this prefix.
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

/// Returns the smallest key that sorts after all keys with this prefix, if there is one.
fn end_of(start: &[u8]) -> Option<Vec<u8>> {
    let last = start.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = start.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end)
}

/// Checks a user name: a letter or digit, followed by letters, digits, `_`, `-`, `.` and `@`.
///
/// # Errors
/// [`RequestError::InvalidArgument`].
pub fn check_user_name(name: &str) -> Result<(), RequestError> {
    if name == "default" {
        let reason =
            "\"default\" is reserved for Redis clients that do not sign in; use another name"
                .to_owned();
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
        "the name {name:?} must consist of 1 to {USER_NAME_BYTES_MAX} letters, digits, '_', '-', \
         '.' or '@', and start with a letter or digit"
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
    fn an_ended_session_stays_ended_when_the_list_has_forgotten_it() {
        let mut user = User::new("u".to_owned());
        let at = Timestamp::from_micros;
        for micros in (2..600).step_by(2) {
            assert!(user.change(UserChange::EndSession { expires_at: at(micros) }));
            assert!((2..=micros).step_by(2).all(|ended| user.has_ended_session(at(ended))));
            assert!(!user.has_ended_session(at(micros - 1)));
        }
        assert_eq!(user.ended_sessions.len(), ENDED_SESSIONS_MAX);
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
