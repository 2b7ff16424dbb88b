//! Manages the users of the cluster and their permissions.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_types::access::{PasswordHash, Token, TokenId, check_user_name};
use breccia_types::digest::SecretDigest;
use breccia_types::{AccessMode, Grant, RequestError, Right, Timestamp, User, UserChange};
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};

use crate::access::identity::Identity;
use crate::access::sign_in::{TOKEN_BEGINS, check_length, hash, verify};
use crate::base::meta::unexpected;
use crate::base::reasons::Reasons;
use crate::handles::AccessHandle;
use crate::node::Node;

/// How long to wait for all nodes to have a new CA.
const CA_WITHIN: Duration = Duration::from_secs(20);

/// A newly created token. Its secret cannot be retrieved again.
pub struct NewToken {
    /// The token's id.
    pub id: TokenId,
    /// The secret with which a client signs in.
    pub secret: String,
    /// When the token expires; `None` if it never does.
    pub expires_at: Option<Timestamp>,
}

impl AccessHandle {
    /// Returns the current record of this handle's user; `None` if the caller is not a signed-in
    /// user.
    #[must_use]
    pub fn signed_in(&self) -> Option<User> {
        let Identity::User(signed_in) = self.node.identity() else { return None };
        let state = self.node.inner.shared.view.state()?;
        signed_in.user_in(&state, self.node.inner.shared.clock.now()).cloned()
    }

    /// Whether the caller may see sizes, versions and other details of the cluster. Unlike
    /// [`AccessHandle::check_right`], it records no denial in the audit log.
    #[must_use]
    pub fn may_observe(&self) -> bool {
        self.reasons() == Reasons::Shown && self.check_signed_in().is_ok()
    }

    /// Returns a handle with the permissions of `worker`, whose errors reveal no more than this
    /// caller may learn.
    #[must_use]
    pub fn reporting_for(&self, worker: &Node) -> Node {
        Node { hides_reasons: self.reasons() == Reasons::Hidden, ..worker.clone() }
    }

    /// Returns what the caller may learn about the failures of nodes and shards.
    pub(crate) fn reasons(&self) -> Reasons {
        if self.node.hides_reasons {
            return Reasons::Hidden;
        }
        let Identity::User(signed_in) = self.node.identity() else { return Reasons::Shown };
        let state = self.node.inner.shared.view.present();
        let user = state.as_ref().and_then(|state| state.users.get(&signed_in.user));
        if user.is_some_and(|user| user.has(Right::Observe)) {
            Reasons::Shown
        } else {
            Reasons::Hidden
        }
    }

    /// Whether credentials are ignored, because the cluster is open and has no users.
    #[must_use]
    pub fn ignores_credentials(&self) -> bool {
        let state = self.node.inner.shared.view.present();
        state.as_ref().is_none_or(|it| it.access == AccessMode::Open && it.users.is_empty())
    }

    /// Whether this node knows a user with this name.
    #[must_use]
    pub fn knows_user(&self, name: &str) -> bool {
        self.node.inner.shared.view.state().is_some_and(|state| state.users.contains_key(name))
    }

    /// Returns the cluster's security mode, which determines whether clients must sign in.
    #[must_use]
    pub fn access_mode(&self) -> AccessMode {
        self.node.inner.shared.view.present().as_ref().map(|state| state.access).unwrap_or_default()
    }

    /// Returns all users, sorted by name.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`], or any error of reading the meta shard.
    pub fn users(&self) -> BoxFuture<'_, Result<Vec<Arc<User>>, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.node.refresh().await?;
            let state = self.node.inner.shared.view.state();
            Ok(state.map(|state| state.users.values().cloned().collect()).unwrap_or_default())
        })
    }

    /// Returns the users that the caller may know: all for an administrator or while clients need
    /// not sign in, and otherwise the caller and the caller's groups.
    #[doc(hidden)]
    #[must_use]
    pub fn known_users(&self) -> Vec<Arc<User>> {
        let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
        let caller = self.signed_in().filter(|user| !user.has(Right::Admin));
        let is_known = |user: &&Arc<User>| {
            caller.as_ref().is_none_or(|it| it.name == user.name || it.groups.contains(&user.name))
        };
        state.users.values().filter(is_known).cloned().collect()
    }

    /// Creates a user without any permissions.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the name is taken or is not valid, or as
    /// [`AccessHandle::users`].
    pub fn create_user<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            check_user_name(name)?;
            self.change_access(name, MetaWrite::CreateUser { name: name.to_owned() }).await
        })
    }

    /// Removes a user, which ends the user's sessions on every node.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such user or no other admin would remain,
    /// or as [`AccessHandle::users`].
    pub fn remove_user<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.change_access(name, MetaWrite::RemoveUser { name: name.to_owned() }).await
        })
    }

    /// Grants a permission to a user or, if `is_given` is false, revokes exactly that grant.
    ///
    /// # Errors
    /// As [`AccessHandle::remove_user`].
    pub fn set_grant<'a>(
        &'a self,
        name: &'a str,
        grant: Grant,
        is_given: bool,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            grant.check()?;
            let change = match is_given {
                true => UserChange::Grant { grant },
                false => UserChange::Revoke { grant },
            };
            self.change_user(name, change).await
        })
    }

    /// Creates a token for a user. The token expires after `lasts`, or never if that is `None`.
    ///
    /// # Errors
    /// As [`AccessHandle::remove_user`].
    pub fn create_token<'a>(
        &'a self,
        name: &'a str,
        lasts: Option<Duration>,
    ) -> BoxFuture<'a, Result<NewToken, RequestError>> {
        Box::pin(async move {
            let (id, secret) = (TokenId::new(rand::random()), rand::random::<[u8; 32]>());
            let created_at = self.node.inner.shared.clock.now();
            let expires_at = lasts.map(|lasts| created_at.saturating_add(lasts));
            let digest = SecretDigest::new(Sha256::digest(secret).into());
            let token = Token { id, digest, created_at, expires_at };
            self.change_user(name, UserChange::AddToken { token }).await?;
            let secret = hex::encode(secret);
            Ok(NewToken { id, secret: format!("{TOKEN_BEGINS}{id}{secret}"), expires_at })
        })
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// As [`AccessHandle::remove_user`].
    pub fn remove_token<'a>(
        &'a self,
        name: &'a str,
        id: TokenId,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.change_user(name, UserChange::RemoveToken { id }).await })
    }

    /// Sets or removes a user's password. Sessions that signed in with the previous password end.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the password is too short or too long, or as
    /// [`AccessHandle::remove_user`].
    pub fn set_password<'a>(
        &'a self,
        name: &'a str,
        password: Option<String>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let password = match password {
                Some(password) => Some(self.hash_password(name, password).await?),
                None => None,
            };
            self.change_user(name, UserChange::SetPassword { password }).await
        })
    }

    /// Hashes a password for storage. If it is already the user's password, returns the existing
    /// hash.
    ///
    /// # Errors
    /// As [`AccessHandle::set_password`].
    pub fn hash_password<'a>(
        &'a self,
        name: &'a str,
        password: String,
    ) -> BoxFuture<'a, Result<PasswordHash, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            check_length(&password)?;
            let state = self.node.inner.shared.view.state();
            let present = state.and_then(|state| state.users.get(name)?.password.clone());
            let hashing = tokio::task::spawn_blocking(move || {
                let same = present.filter(|present| verify(present, &password));
                same.map_or_else(|| hash(&password), Ok)
            });
            hashing.await.map_err(RequestError::internal)?
        })
    }

    /// Applies changes to a user atomically, and creates the user first if necessary.
    ///
    /// # Errors
    /// As [`AccessHandle::create_user`] and [`AccessHandle::remove_user`].
    pub fn set_user<'a>(
        &'a self,
        name: &'a str,
        changes: Vec<UserChange>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            check_user_name(name)?;
            for change in &changes {
                if let UserChange::Grant { grant } = change {
                    grant.check()?;
                }
            }
            self.change_access(name, MetaWrite::SetUser { name: name.to_owned(), changes }).await
        })
    }

    /// Sets the cluster's security mode. For any mode but `open`, the cluster first gets a CA. It
    /// is in `mixed` mode until every node has the CA, because any node could join until then.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the mode is `required` and no admin could sign in, or
    /// if a node does not receive the CA in time; otherwise as [`AccessHandle::users`].
    pub fn set_access_mode(&self, mode: AccessMode) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let set = |mode| self.change_access("", MetaWrite::SetAccess { mode });
            let has_admin = self.users().await?.iter().any(|user| user.is_admin());
            let has_ca =
                |state: &ClusterState| state.authorities.as_ref().is_some_and(|it| it.is_required);
            // Without an admin, `required` is rejected, and the rejection must change nothing.
            let needs_ca = mode == AccessMode::Mixed || mode == AccessMode::Required && has_admin;
            if needs_ca && !self.node.inner.shared.view.state().is_some_and(|state| has_ca(&state))
            {
                set(AccessMode::Mixed).await?;
                if !self.node.inner.shared.view.wait_until(CA_WITHIN, has_ca).await {
                    let reason = "not every node has the CA yet, so the cluster is in `mixed` mode \
                                  and does not restrict access; start or drain the nodes that are \
                                  down, and then retry";
                    return Err(RequestError::InvalidArgument {
                        argument: "access",
                        reason: reason.to_owned(),
                    });
                }
            }
            set(mode).await
        })
    }

    async fn change_user(&self, name: &str, change: UserChange) -> Result<(), RequestError> {
        self.change_access(name, MetaWrite::ChangeUser { name: name.to_owned(), change }).await
    }

    /// Rejects the revocation of a grant or token that the user does not have, which is likely a
    /// mistake.
    fn check_given(&self, write: &MetaWrite) -> Result<(), RequestError> {
        let MetaWrite::ChangeUser { name, change } = write else { return Ok(()) };
        let state = self.node.inner.shared.view.state();
        let Some(user) = state.as_ref().and_then(|state| state.users.get(name)) else {
            return Ok(());
        };
        let (argument, given) = match change {
            UserChange::Revoke { grant } if !user.grants.contains(grant) => {
                ("grant", user.grants.iter().map(ToString::to_string).collect::<Vec<_>>())
            }
            UserChange::RemoveToken { id } if user.tokens.iter().all(|token| token.id != *id) => {
                ("token", user.tokens.iter().map(|token| token.id.to_string()).collect())
            }
            _ => return Ok(()),
        };
        let given = if given.is_empty() { "none".to_owned() } else { given.join(", ") };
        let reason = format!("{name} has no such {argument}; existing {argument}s: {given}");
        Err(RequestError::InvalidArgument { argument, reason })
    }

    async fn change_access(&self, name: &str, write: MetaWrite) -> Result<(), RequestError> {
        self.check_right(Right::Admin)?;
        let refused = |argument, reason: String| RequestError::InvalidArgument { argument, reason };
        self.node.refresh().await?;
        self.check_given(&write)?;
        let reply = self.change_audited(&write).await?;
        let MetaReply::Refused { refusal } = &reply else { return Ok(()) };
        Err(match refusal {
            MetaRefusal::UnknownUser => refused(
                "user",
                format!(
                    "{name:?} does not exist; create the user with `breccia user create {name}`"
                ),
            ),
            MetaRefusal::UserExists => refused("user", format!("{name:?} already exists")),
            MetaRefusal::TooManyUsers => refused(
                "user",
                "there are too many users, or this user has too many permissions or tokens"
                    .to_owned(),
            ),
            MetaRefusal::NoAdmin => refused(
                "access",
                "no admin would be able to sign in; first make another user an admin, with a \
                 password or a token that does not expire (`breccia grant USER admin`, `breccia \
                 token USER`)"
                    .to_owned(),
            ),
            _ => unexpected(&reply),
        })
    }
}
