//! The identity of the caller behind a node handle, and the permission checks.
//!
//! Permissions are checked once, on the node that receives a request. Forwarded requests and log
//! entries have already been authorized. Every check uses the latest cluster state, so a revocation
//! takes effect on each node as soon as that node has applied it.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use breccia_meta::ClusterState;
use breccia_types::access::{Denial, Keys, PasswordHash, TokenId};
use breccia_types::kv::KvWrite;
use breccia_types::redis::{Database, KeyPrefixes};
use breccia_types::sql_name::is_namespace;
use breccia_types::strings::StringWrite;
use breccia_types::table::live_name;
use breccia_types::{AccessMode, Grant, RequestError, Right, ShardId, Table, Timestamp, User};
use bytes::Bytes;

use crate::access::audit::Author;
use crate::handles::AccessHandle;
use crate::node::Node;

/// The caller on whose behalf a node handle makes requests.
#[derive(Debug, Clone, Default)]
pub enum Identity {
    /// The process itself, or the owner of its data directory. This identity has full access.
    #[default]
    Internal,
    /// A client that has not signed in.
    Anonymous,
    /// A user who has signed in.
    User(Arc<SignedIn>),
}

/// A user who has signed in.
#[derive(Debug)]
pub struct SignedIn {
    pub(crate) user: String,
    pub(crate) by: Proof,
    pub(crate) from: Option<IpAddr>,
    /// When the browser's session expires, if the user has resumed one.
    pub(crate) session: Option<Timestamp>,
}

/// The credential with which a user signed in. The session ends when it is no longer valid.
#[derive(Debug)]
pub(crate) enum Proof {
    Token(TokenId),
    Password(PasswordHash),
}

impl Identity {
    /// The identity as the audit log records it.
    pub(crate) fn author(&self) -> Author {
        let from = if let Self::User(signed_in) = self { signed_in.from } else { None };
        Author { user: self.to_string(), from }
    }

    /// Returns the user's name, if the caller is a signed-in user.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(signed_in) => Some(&signed_in.user),
            Self::Internal | Self::Anonymous => None,
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "(owner)",
            Self::Anonymous => "(anonymous)",
            Self::User(signed_in) => &signed_in.user,
        })
    }
}

impl SignedIn {
    /// Returns the user's current record, if the credential is still valid and the user is enabled.
    pub(crate) fn user_in<'s>(&self, state: &'s ClusterState, now: Timestamp) -> Option<&'s User> {
        let user = state.users.get(&self.user)?;
        let still_counts = match &self.by {
            Proof::Token(id) => user
                .tokens
                .iter()
                .any(|token| token.id == *id && token.expires_at.is_none_or(|end| now < end)),
            Proof::Password(hash) => user.password.as_ref() == Some(hash),
        };
        let has_ended = self.session.is_some_and(|end| end <= now || user.has_ended_session(end));
        (still_counts && !has_ended && !user.is_disabled).then_some(user)
    }
}

impl Node {
    /// Returns a handle to the same node that rejects requests unless `identity` has permission for
    /// them.
    #[must_use]
    pub fn asked_by(&self, identity: Identity) -> Self {
        Self { identity, ..self.clone() }
    }

    /// Returns the identity on whose behalf this handle makes requests.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }
}

impl AccessHandle {
    /// Checks that the caller has a permission, in any scope.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`] or [`RequestError::NotPermitted`].
    pub fn check_right(&self, right: Right) -> Result<(), RequestError> {
        self.judge(&[right], None)
    }

    /// Checks that the caller is signed in, if the cluster requires that.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`].
    pub fn check_signed_in(&self) -> Result<(), RequestError> {
        self.judge(&[], None)
    }

    /// Checks that the caller has a permission on all keys of the table or service with this name.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right`], or [`RequestError::KeysNotPermitted`].
    pub fn check_right_on(&self, right: Right, name: &str) -> Result<(), RequestError> {
        self.judge(&[right], Some((name, Keys::ALL)))
    }

    /// Like [`AccessHandle::check_right_on`], for a service or a function, which is in no schema.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right`].
    #[doc(hidden)]
    pub fn check_right_on_code(&self, right: Right, name: &str) -> Result<(), RequestError> {
        self.check_right_on(right, name)?;
        match self.signed_in() {
            Some(user) if !without_namespaces(&user).may(right, name, Keys::ALL) => {
                Err(RequestError::NotPermitted {
                    user: user.name,
                    right,
                    table: Some(name.to_owned()),
                })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_keys(
        &self,
        right: Right,
        table: &Table,
        keys: Keys<'_>,
    ) -> Result<(), RequestError> {
        self.judge(&[right], Some((&table.name, keys)))
    }

    /// Checks that the caller may write these rows. A write that reveals the previous value also
    /// needs the `read` permission.
    pub(crate) fn check_write(&self, table: &Table, write: &KvWrite) -> Result<(), RequestError> {
        if matches!(self.node.identity, Identity::Internal) {
            return Ok(());
        }
        let check = |right, keys| self.check_keys(right, table, keys);
        match write {
            KvWrite::Put { key, .. } | KvWrite::Delete { key, .. } | KvWrite::Merge { key, .. } => {
                check(Right::Write, Keys::One(key))
            }
            KvWrite::CompareAndSet { key, .. } => {
                self.judge(&[Right::Write, Right::Read], Some((&table.name, Keys::One(key))))
            }
            KvWrite::DeleteRange { from, to, .. } => {
                let (from, to) = (Some(from.as_ref()), to.as_deref());
                check(Right::Write, Keys::Range { prefix: b"", from, to })
            }
            KvWrite::Batch(writes) => {
                writes.iter().try_for_each(|write| self.check_write(table, write))
            }
            KvWrite::Conditional { condition, write } => {
                if let Some(key) = write.key().filter(|_| condition.has_tags()) {
                    check(Right::Read, Keys::One(key))?;
                }
                self.check_write(table, write)
            }
            KvWrite::DropTable { .. } => check(Right::Manage, Keys::ALL),
        }
    }

    /// Checks that the caller may perform a write to Redis strings.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right`].
    pub fn check_strings(&self, write: &StringWrite) -> Result<(), RequestError> {
        if matches!(self.node.identity, Identity::Internal) {
            return Ok(());
        }
        if let StringWrite::Commands(list) = write {
            return self.key_prefixes(list.database).map(drop);
        }
        let table = self.node.redis_table();
        let rights: &[Right] =
            if write.tells_values() { &[Right::Write, Right::Read] } else { &[Right::Write] };
        for right in rights {
            if write.first_key().is_none() {
                self.check_keys(*right, table, Keys::ALL)?;
            }
            write.keys().try_for_each(|key| self.check_keys(*right, table, Keys::One(key)))?;
        }
        Ok(())
    }

    /// Checks that the caller may read the Redis string with this key.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right`].
    pub fn check_string(&self, key: &[u8]) -> Result<(), RequestError> {
        self.check_keys(Right::Read, self.node.redis_table(), Keys::One(key))
    }

    /// Checks that the caller has a permission on one key of a Redis database, or on all its keys.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right_on`].
    #[doc(hidden)]
    pub fn check_redis_key(
        &self,
        right: Right,
        database: Database,
        key: Option<&[u8]>,
    ) -> Result<(), RequestError> {
        self.judge(&[right], Some((database.name(), key.map_or(Keys::ALL, Keys::One))))
    }

    /// Returns the keys of a Redis database that the caller may access, or `None` if it may access
    /// all of them. Command lists carry these prefixes, because scripts choose keys as they run.
    ///
    /// # Errors
    /// As [`AccessHandle::check_right_on`], if the caller may access no key of the database.
    #[doc(hidden)]
    pub fn key_prefixes(&self, database: Database) -> Result<Option<KeyPrefixes>, RequestError> {
        let state = self.node.inner.shared.view.present();
        let user = match (&self.node.identity, state.as_ref()) {
            (Identity::User(signed_in), Some(state))
                if !self.node.inner.shared.view.is_outdated(state) =>
            {
                signed_in.user_in(state, self.node.inner.shared.clock.now())
            }
            _ => None,
        };
        let prefixes = user.map(|user| {
            let of = |right, database: Database| -> Vec<Bytes> {
                let prefixes = user.prefixes(right, database.name()).into_iter();
                prefixes.map(|prefix| Bytes::copy_from_slice(prefix.as_bytes())).collect()
            };
            let publish = of(Right::Write, Database::SPREAD);
            KeyPrefixes {
                read: of(Right::Read, database),
                write: of(Right::Write, database),
                publish,
            }
        });
        match prefixes {
            Some(prefixes) if !prefixes.read.is_empty() || !prefixes.write.is_empty() => {
                let KeyPrefixes { read, write, publish } = &prefixes;
                let cover_all =
                    [read, write, publish].iter().all(|it| it.iter().any(Bytes::is_empty));
                Ok((!cover_all).then_some(prefixes))
            }
            // The caller is not subject to permissions, or is rejected.
            _ => self
                .judge(&[Right::Read, Right::Write], Some((database.name(), Keys::ALL)))
                .map(|()| None),
        }
    }

    /// Whether the caller may know that a table exists.
    pub(crate) fn sees(&self, table: &str) -> bool {
        let Identity::User(signed_in) = &self.node.identity else { return true };
        let state = self.node.inner.shared.view.state();
        state.is_none_or(|state| {
            let user = signed_in.user_in(&state, self.node.inner.shared.clock.now());
            user.is_some_and(|user| user.sees(table))
        })
    }

    /// Whether the caller may read a key of a table or service. Unlike a check, this records no
    /// denial in the audit log.
    pub(crate) fn sees_key(&self, table: &str, key: &[u8]) -> bool {
        match &self.node.identity {
            Identity::User(_) => {
                // Only a table can be in a schema.
                let is_table = self.node.inner.shared.view.table(table).is_ok();
                self.may_read(table, Keys::One(key))
                    && (is_table
                        || self.signed_in().is_some_and(|user| {
                            without_namespaces(&user).may(Right::Read, table, Keys::One(key))
                        }))
            }
            _ => self.check_signed_in().is_ok(),
        }
    }

    /// Whether a check of the `read` permission on some keys of a table would succeed. Records no
    /// denial in the audit log.
    #[doc(hidden)]
    #[must_use]
    pub fn may_read(&self, table: &str, keys: Keys<'_>) -> bool {
        self.may(Right::Read, table, keys)
    }

    /// Like [`Self::may_read`], for any right on a table.
    #[doc(hidden)]
    #[must_use]
    pub fn may(&self, right: Right, table: &str, keys: Keys<'_>) -> bool {
        let shared = &self.node.inner.shared;
        let state = shared.view.present();
        let state = state.as_ref().filter(|state| !shared.view.is_outdated(state));
        match &self.node.identity {
            Identity::Internal => true,
            Identity::Anonymous => state.is_some_and(|state| state.access != AccessMode::Required),
            Identity::User(signed_in) => state.is_some_and(|state| {
                let user = signed_in.user_in(state, shared.clock.now());
                user.is_some_and(|user| user_for(state, user, table).may(right, table, keys))
            }),
        }
    }

    /// Rejects a caller who is not signed in where that is required, or is missing one of `rights`.
    /// The copies of a table have its permissions, and also need `manage`.
    fn judge(&self, rights: &[Right], on: Option<(&str, Keys<'_>)>) -> Result<(), RequestError> {
        if matches!(self.node.identity, Identity::Internal) {
            return Ok(());
        }
        if let Some((copy, keys)) = on
            && let Some(live) = live_name(copy)
        {
            self.judge(rights, Some((live, keys)))?;
            return match self.judge(&[Right::Manage], Some((live, Keys::ALL))) {
                Err(RequestError::NotPermitted { user, right, .. }) => {
                    Err(RequestError::NotPermitted { user, right, table: Some(copy.to_owned()) })
                }
                judged => judged,
            };
        }
        let only_observes = matches!(rights, [] | [Right::Observe]);
        let state = self.node.inner.shared.view.present();
        let Some(state) = state.as_ref() else {
            let reason = "this node has not received the cluster state yet; try again".to_owned();
            return match only_observes {
                true => Ok(()),
                false => Err(RequestError::ShardUnavailable { shard: ShardId::META, reason }),
            };
        };
        if self.node.inner.shared.view.is_outdated(state) && !only_observes {
            let reason =
                "this node cannot keep its permissions up to date; use another node".to_owned();
            return Err(RequestError::ShardUnavailable { shard: ShardId::META, reason });
        }
        let user = match &self.node.identity {
            Identity::Anonymous if state.access != AccessMode::Required => return Ok(()),
            Identity::User(signed_in) => {
                signed_in.user_in(state, self.node.inner.shared.clock.now())
            }
            Identity::Internal | Identity::Anonymous => None,
        };
        let Some(user) = user else {
            let reason = match self.node.identity.user() {
                Some(name) => format!("{name} has been signed out; sign in again"),
                None => "this cluster requires authentication: send a token, or sign in with a \
                         user name and password; `breccia token USER` creates a token"
                    .to_owned(),
            };
            return Err(RequestError::Unauthenticated { reason });
        };
        let is_missing = |right: &Right| match on {
            Some((table, keys)) => !user_for(state, user, table).may(*right, table, keys),
            None => !user.has(*right),
        };
        let Some(right) = rights.iter().copied().find(is_missing) else { return Ok(()) };
        let table = on.map(|(table, _)| table.to_owned());
        let action =
            table.as_ref().map_or_else(|| right.to_string(), |on| format!("{right} {on:.200}"));
        self.node.inner.cluster.audit.refused(self.node.identity.author(), action);
        // `manage` has no prefixes, and the keys of a user who cannot see the table are not known
        // yet.
        let on = on.filter(|(table, _)| right != Right::Manage && user.sees(table));
        Err(match on.and_then(|(table, keys)| Denial::of(user, rights, table, keys)) {
            Some(denial) => RequestError::KeysNotPermitted(Box::new(denial)),
            None => RequestError::NotPermitted { user: user.name.clone(), right, table },
        })
    }
}

/// Returns the user whose grants apply to a table. That of a service is in no schema.
fn user_for<'u>(state: &ClusterState, user: &'u User, table: &str) -> Cow<'u, User> {
    let is_of_service =
        || state.tables.get(table).is_some_and(|it| state.owners.contains_key(&it.id));
    if user.all_grants().any(is_on_namespace) && is_of_service() {
        Cow::Owned(without_namespaces(user))
    } else {
        Cow::Borrowed(user)
    }
}

fn without_namespaces(user: &User) -> User {
    let grants = user.all_grants().filter(|grant| !is_on_namespace(grant)).cloned().collect();
    User { grants, ..User::new(user.name.clone()) }
}

fn is_on_namespace(grant: &Grant) -> bool {
    grant.on.as_deref().is_some_and(is_namespace)
}
