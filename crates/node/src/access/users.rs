//! The users of the cluster: signing in, and managing users and their permissions.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use argon2::password_hash::{PasswordHash as Phc, SaltString};
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use breccia_service::meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_types::access::{PasswordHash, Token, TokenId, check_user_name};
use breccia_types::digest::{SecretDigest, thirty_two_bytes};
use breccia_types::{AccessMode, Grant, Level, RequestError, Right, Timestamp, User, UserChange};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use crate::access::audit::Author;
use crate::access::identity::{Identity, Proof, SignedIn};
use crate::cluster::meta::unexpected;
use crate::node::Node;

/// The prefix of every token, by which people and secret scanners can recognize one.
const TOKEN_BEGINS: &str = "brc_";
/// The maximum number of concurrent password checks. Each takes a core and 19 MiB for tens of
/// milliseconds.
const CHECKED_AT_ONCE: usize = 2;
/// The duration of a failed sign-in. It is longer than a check, so that it does not reveal whether
/// the user exists.
const FAILURE_TAKES: Duration = Duration::from_millis(200);
/// How many wrong passwords are checked per user and address, and how long the lockout then lasts.
const FAILURES_MAX: u32 = 10;
const FAILURES_PAUSE: Duration = Duration::from_secs(60);
/// How long to wait for all nodes to have a new CA.
const CA_WITHIN: Duration = Duration::from_secs(20);
/// The maximum number of entries in each password cache. A full cache is cleared.
const REMEMBERED_MAX: usize = 10_000;
/// The shortest and the longest password.
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;

/// This node's caches of correct passwords and failed attempts.
pub(crate) struct Passwords {
    turns: Arc<Semaphore>,
    /// Makes the cached digests useless outside this process.
    salt: [u8; 32],
    right: Mutex<HashSet<[u8; 32]>>,
    wrong: Mutex<HashMap<Guesser, (u32, Instant)>>,
}

/// A user name and the client's address. Lockouts are per address, so that an attacker cannot lock
/// the user out.
type Guesser = (String, Option<IpAddr>);

impl Default for Passwords {
    fn default() -> Self {
        let turns = Arc::new(Semaphore::new(CHECKED_AT_ONCE));
        Self { turns, salt: rand::random(), right: Mutex::default(), wrong: Mutex::default() }
    }
}

/// The credentials with which a client signs in.
#[derive(Clone)]
pub struct Credentials {
    /// The user's name, which is optional with a token.
    pub user: Option<String>,
    /// A token or a password.
    pub secret: String,
    /// The client's address, if it is known.
    pub from: Option<IpAddr>,
}

/// A newly created token. Its secret cannot be retrieved again.
pub struct NewToken {
    /// The token's id.
    pub id: TokenId,
    /// The secret with which a client signs in.
    pub secret: String,
    /// When the token expires; `None` if it never does.
    pub expires_at: Option<Timestamp>,
}

impl Node {
    /// Verifies credentials, and returns the identity of their user.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`] if the credentials are wrong, or after too many wrong
    /// passwords.
    pub fn sign_in(
        &self,
        credentials: Credentials,
    ) -> BoxFuture<'_, Result<Identity, RequestError>> {
        Box::pin(async move {
            let Credentials { user, secret, from } = credentials;
            let (named, began) = (user.clone(), tokio::time::Instant::now());
            let signed_in = match (read_token(&secret), user) {
                (Some((id, digest)), user) => Ok(self.by_token(id, &digest, user.as_deref())),
                (None, Some(user)) => self.by_password((user, from), secret).await,
                (None, None) => Ok(None),
            };
            let wrong = "the user name, password or token is wrong or no longer valid";
            let wrong = || RequestError::Unauthenticated { reason: wrong.to_owned() };
            let signed_in = signed_in.and_then(|signed_in| signed_in.ok_or_else(wrong));
            if matches!(signed_in, Err(RequestError::Unauthenticated { .. }))
                && self.access_mode() != AccessMode::Open
            {
                // Do not log an unknown user name: it may be a secret entered in the wrong field.
                let state = self.inner.shared.view.state();
                let user = named.filter(|name| state.is_some_and(|s| s.users.contains_key(name)));
                let user = user.unwrap_or_else(|| Identity::Anonymous.to_string());
                self.inner.cluster.audit.refused(Author { user, from }, "sign in".to_owned());
                tokio::time::sleep_until(began + FAILURE_TAKES).await;
            }
            signed_in.map(|signed_in| Identity::User(Arc::new(SignedIn { from, ..signed_in })))
        })
    }

    fn by_token(&self, id: TokenId, digest: &SecretDigest, name: Option<&str>) -> Option<SignedIn> {
        let state = self.inner.shared.view.state()?;
        let user = state.tokens.get(&id)?;
        let token = user.tokens.iter().find(|token| token.id == id)?;
        // Both are digests, so the duration of the comparison reveals nothing about the secret.
        let is_right = token.digest == *digest && name.is_none_or(|name| name == user.name);
        let signed_in = SignedIn { user: user.name.clone(), by: Proof::Token(id), from: None };
        let now = self.inner.shared.clock.now();
        signed_in.user_in(&state, now).filter(|_| is_right)?;
        self.inner.cluster.token_uses.note(id, now);
        Some(signed_in)
    }

    async fn by_password(
        &self,
        guesser: Guesser,
        password: String,
    ) -> Result<Option<SignedIn>, RequestError> {
        let (state, name) = (self.inner.shared.view.state(), guesser.0.clone());
        let user = state.as_ref().and_then(|state| state.users.get(&name));
        let known = user.filter(|user| !user.is_disabled).and_then(|user| user.password.clone());
        let passwords = &self.inner.cluster.passwords;
        let Some(hash) = known.filter(|_| PASSWORD_BYTES.contains(&password.len())) else {
            return Ok(None);
        };
        let remembered = passwords.remembered(&hash, &password);
        let signed_in = SignedIn { user: name, by: Proof::Password(hash.clone()), from: None };
        // Check the lockout before the cache, which would otherwise confirm a correct guess at
        // once.
        passwords.check_pause(&guesser)?;
        if passwords.right.lock().contains(&remembered) {
            return Ok(Some(signed_in));
        }
        let closing = |_| RequestError::ShuttingDown;
        let turn = Arc::clone(&passwords.turns).acquire_owned().await.map_err(closing)?;
        // During the wait, other attempts may have caused a lockout or cached this password.
        passwords.check_pause(&guesser)?;
        if passwords.right.lock().contains(&remembered) {
            return Ok(Some(signed_in));
        }
        let node = self.clone();
        // The attempt counts, and holds its permit, even if the client stops waiting.
        let checking = tokio::task::spawn_blocking(move || {
            let is_right = verify(&hash, &password);
            node.inner.cluster.passwords.note(guesser, is_right, remembered);
            drop(turn);
            is_right
        });
        let is_right = checking.await.map_err(RequestError::internal)?;
        Ok(is_right.then_some(signed_in))
    }

    /// Returns the current record of this handle's user; `None` if the caller is not a signed-in
    /// user.
    #[must_use]
    pub fn signed_in(&self) -> Option<User> {
        let Identity::User(signed_in) = self.identity() else { return None };
        let state = self.inner.shared.view.state()?;
        signed_in.user_in(&state, self.inner.shared.clock.now()).cloned()
    }

    /// Whether the caller may see sizes, versions and other details of the cluster. Unlike
    /// [`Node::check_right`], it records no denial in the audit log.
    #[must_use]
    pub fn may_observe(&self) -> bool {
        match self.identity() {
            Identity::User(_) if self.access_mode() != AccessMode::Open => {
                self.signed_in().is_some_and(|user| user.has(Right::Observe))
            }
            _ => self.check_signed_in().is_ok(),
        }
    }

    /// Returns the cluster's security mode, which determines whether clients must sign in.
    #[must_use]
    pub fn access_mode(&self) -> AccessMode {
        self.inner.shared.view.present().as_ref().map(|state| state.access).unwrap_or_default()
    }

    /// Returns all users, sorted by name.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`], or any error of reading the meta shard.
    pub fn users(&self) -> BoxFuture<'_, Result<Vec<Arc<User>>, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.refresh().await?;
            let state = self.inner.shared.view.state();
            Ok(state.map(|state| state.users.values().cloned().collect()).unwrap_or_default())
        })
    }

    /// Creates a user without any permissions.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the name is taken or is not valid, or as
    /// [`Node::users`].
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
    /// or as [`Node::users`].
    pub fn remove_user<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.change_access(name, MetaWrite::RemoveUser { name: name.to_owned() }).await
        })
    }

    /// Grants a permission to a user or, if `is_given` is false, revokes exactly that grant.
    ///
    /// # Errors
    /// As [`Node::remove_user`].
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
    /// As [`Node::remove_user`].
    pub fn create_token<'a>(
        &'a self,
        name: &'a str,
        lasts: Option<Duration>,
    ) -> BoxFuture<'a, Result<NewToken, RequestError>> {
        Box::pin(async move {
            let (id, secret) = (TokenId::new(rand::random()), rand::random::<[u8; 32]>());
            let created_at = self.inner.shared.clock.now();
            let expires_at = lasts.map(|lasts| created_at.saturating_add(lasts));
            let digest = SecretDigest::new(Sha256::digest(secret).into());
            let token = Token { id, digest, created_at, expires_at };
            self.change_user(name, UserChange::AddToken { token }).await?;
            let secret: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
            Ok(NewToken { id, secret: format!("{TOKEN_BEGINS}{id}{secret}"), expires_at })
        })
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// As [`Node::remove_user`].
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
    /// [`Node::remove_user`].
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
    /// As [`Node::set_password`].
    pub fn hash_password<'a>(
        &'a self,
        name: &'a str,
        password: String,
    ) -> BoxFuture<'a, Result<PasswordHash, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            if !PASSWORD_BYTES.contains(&password.len()) {
                let reason = "it must be 8 to 1024 bytes long".to_owned();
                return Err(RequestError::InvalidArgument { argument: "password", reason });
            }
            let state = self.inner.shared.view.state();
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
    /// As [`Node::create_user`] and [`Node::remove_user`].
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
    /// if a node does not receive the CA in time; otherwise as [`Node::users`].
    pub fn set_access_mode(&self, mode: AccessMode) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let set = |mode| self.change_access("", MetaWrite::SetAccess { mode });
            let has_admin = self.users().await?.iter().any(|user| user.is_admin());
            let has_ca =
                |state: &ClusterState| state.authorities.as_ref().is_some_and(|it| it.is_required);
            // Without an admin, `required` is rejected, and the rejection must change nothing.
            let needs_ca = mode == AccessMode::Mixed || mode == AccessMode::Required && has_admin;
            if needs_ca && !self.inner.shared.view.state().is_some_and(|state| has_ca(&state)) {
                set(AccessMode::Mixed).await?;
                if !self.inner.shared.view.wait_until(CA_WITHIN, has_ca).await {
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
        let state = self.inner.shared.view.state();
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
        self.refresh().await?;
        if self.cluster_level() < Level::ACCESS_CONTROL {
            let reason =
                "users are not available until you run `breccia upgrade finish`".to_owned();
            return Err(refused("users", reason));
        }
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

impl Passwords {
    /// The cache key for a correct password. It is salted, so it cannot be used for guessing
    /// elsewhere.
    fn remembered(&self, hash: &PasswordHash, password: &str) -> [u8; 32] {
        let of = Sha256::new().chain_update(self.salt).chain_update(hash.0.as_bytes());
        of.chain_update([0]).chain_update(password.as_bytes()).finalize().into()
    }

    fn check_pause(&self, guesser: &Guesser) -> Result<(), RequestError> {
        let (mut wrong, name) = (self.wrong.lock(), &guesser.0);
        let Some((failures, last)) = wrong.get(guesser).copied() else { return Ok(()) };
        if last.elapsed() >= FAILURES_PAUSE {
            wrong.remove(guesser);
            return Ok(());
        }
        if failures < FAILURES_MAX {
            return Ok(());
        }
        let reason = format!("too many wrong passwords for {name:?}; try again in a minute");
        Err(RequestError::Unauthenticated { reason })
    }

    fn note(&self, guesser: Guesser, is_right: bool, remembered: [u8; 32]) {
        if is_right {
            let mut right = self.right.lock();
            if right.len() >= REMEMBERED_MAX {
                right.clear();
            }
            right.insert(remembered);
            self.wrong.lock().remove(&guesser);
            return;
        }
        let mut wrong = self.wrong.lock();
        if wrong.len() >= REMEMBERED_MAX {
            wrong.clear();
        }
        let (failures, last) = wrong.entry(guesser).or_insert((0, Instant::now()));
        (*failures, *last) = (failures.saturating_add(1), Instant::now());
    }
}

/// Parses a token into its id and the digest of its secret.
fn read_token(text: &str) -> Option<(TokenId, SecretDigest)> {
    let (id, secret) = text.strip_prefix(TOKEN_BEGINS)?.split_at_checked(16)?;
    let secret = thirty_two_bytes(secret)?;
    Some((TokenId::parse(id)?, SecretDigest::new(Sha256::digest(secret).into())))
}

fn verify(hash: &PasswordHash, password: &str) -> bool {
    let stored = Phc::new(&hash.0);
    stored
        .is_ok_and(|stored| Argon2::default().verify_password(password.as_bytes(), &stored).is_ok())
}

fn hash(password: &str) -> Result<PasswordHash, RequestError> {
    let salt =
        SaltString::encode_b64(&rand::random::<[u8; 16]>()).map_err(RequestError::internal)?;
    let hash = Argon2::default().hash_password(password.as_bytes(), &salt);
    Ok(PasswordHash(hash.map_err(RequestError::internal)?.to_string()))
}
