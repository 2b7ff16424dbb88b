//! Signs clients in with a token or a password, and limits the guessing of passwords.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use breccia_types::RequestError;
use breccia_types::access::{PasswordHash, TokenId};
use breccia_types::digest::{SecretDigest, thirty_two_bytes};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use crate::access::audit::Author;
use crate::access::identity::{Identity, Proof, SignedIn};
use crate::access::scram::Verifier;
use crate::handles::AccessHandle;

/// The prefix of every token, by which people and secret scanners can recognize one.
pub(super) const TOKEN_BEGINS: &str = "brc_";
/// The maximum number of concurrent password checks. Each takes a core and 19 MiB for tens of
/// milliseconds.
const CHECKED_AT_ONCE: usize = 2;
/// The duration of a failed sign-in. It is longer than a check, so that it does not reveal whether
/// the user exists.
const FAILURE_TAKES: Duration = Duration::from_millis(200);
/// How many wrong passwords are checked per user and address, and how long the lockout then lasts.
const FAILURES_MAX: u32 = 10;
const FAILURES_PAUSE: Duration = Duration::from_secs(60);
/// The maximum number of entries in each password cache. A full cache is cleared.
const REMEMBERED_MAX: usize = 10_000;
/// The shortest and the longest password.
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;

/// This node's caches of correct passwords and failed attempts.
pub(crate) struct Passwords {
    pub(super) turns: Arc<Semaphore>,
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

impl AccessHandle {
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
            self.conclude(signed_in, (named, from), began).await
        })
    }

    /// Returns the verifier with which a user can sign in by SCRAM. A user with tokens has none,
    /// because the exchange could not accept those.
    #[doc(hidden)]
    #[must_use]
    pub fn scram_verifier(&self, user: &str) -> Option<Verifier> {
        let state = self.node.inner.shared.view.state()?;
        let user = state.users.get(user).filter(|user| user.tokens.is_empty())?;
        Verifier::parse(&user.password.as_ref()?.0)
    }

    /// Verifies a client's proof of a SCRAM exchange. Also returns the node's signature of it.
    ///
    /// # Errors
    /// As [`AccessHandle::sign_in`].
    #[doc(hidden)]
    pub async fn sign_in_by_proof(
        &self,
        guesser: (String, Option<IpAddr>),
        exchange: &[u8],
        proof: &[u8],
    ) -> Result<(Identity, [u8; 32]), RequestError> {
        let began = tokio::time::Instant::now();
        let state = self.node.inner.shared.view.known_state()?;
        let user = state.users.get(&guesser.0).filter(|user| !user.is_disabled);
        let hash = user.and_then(|user| user.password.clone());
        let passwords = &self.node.inner.cluster.passwords;
        let mut signature = None;
        let signed_in = passwords.check_pause(&guesser).map(|()| {
            signature = Verifier::parse(&hash.as_ref()?.0)?.countersign(exchange, proof);
            passwords.note(guesser.clone(), signature.is_some(), [0; 32]);
            let by = Proof::Password(hash.filter(|_| signature.is_some())?);
            Some(SignedIn { user: guesser.0.clone(), by, from: None, session: None })
        });
        let identity = self.conclude(signed_in, (Some(guesser.0), guesser.1), began).await?;
        Ok((identity, signature.unwrap_or_default()))
    }

    /// Returns the verifier for a password that is set with SQL, which may already be one.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a password that is too short or too long.
    #[doc(hidden)]
    pub async fn scram_hash(&self, password: String) -> Result<PasswordHash, RequestError> {
        if Verifier::parse(&password).is_some() {
            return Ok(PasswordHash(password));
        }
        check_length(&password)?;
        let hashing = tokio::task::spawn_blocking(move || Verifier::of(&password).to_hash());
        hashing.await.map_err(RequestError::internal)
    }

    /// Records and delays a failure.
    async fn conclude(
        &self,
        signed_in: Result<Option<SignedIn>, RequestError>,
        (named, from): (Option<String>, Option<IpAddr>),
        began: tokio::time::Instant,
    ) -> Result<Identity, RequestError> {
        let wrong = "the user name, password or token is wrong or no longer valid";
        let wrong = || RequestError::Unauthenticated { reason: wrong.to_owned() };
        let signed_in = signed_in.and_then(|signed_in| signed_in.ok_or_else(wrong));
        if matches!(signed_in, Err(RequestError::Unauthenticated { .. }))
            && !self.ignores_credentials()
        {
            // Do not log an unknown user name: it may be a secret entered in the wrong field.
            let user = named.filter(|name| self.knows_user(name));
            let user = user.unwrap_or_else(|| Identity::Anonymous.to_string());
            self.node.inner.cluster.audit.refused(Author { user, from }, "sign in".to_owned());
            tokio::time::sleep_until(began + FAILURE_TAKES).await;
        }
        signed_in.map(|signed_in| Identity::User(Arc::new(SignedIn { from, ..signed_in })))
    }

    fn by_token(&self, id: TokenId, digest: &SecretDigest, name: Option<&str>) -> Option<SignedIn> {
        let state = self.node.inner.shared.view.state()?;
        let user = state.tokens.get(&id)?;
        let token = user.tokens.iter().find(|token| token.id == id)?;
        // Both are digests, so the duration of the comparison reveals nothing about the secret.
        let is_right = token.digest == *digest && name.is_none_or(|name| name == user.name);
        let signed_in =
            SignedIn { user: user.name.clone(), by: Proof::Token(id), from: None, session: None };
        let now = self.node.inner.shared.clock.now();
        signed_in.user_in(&state, now).filter(|_| is_right)?;
        self.node.inner.cluster.token_uses.note(id, now);
        Some(signed_in)
    }

    async fn by_password(
        &self,
        guesser: Guesser,
        password: String,
    ) -> Result<Option<SignedIn>, RequestError> {
        let (state, name) = (self.node.inner.shared.view.state(), guesser.0.clone());
        let user = state.as_ref().and_then(|state| state.users.get(&name));
        let known = user.filter(|user| !user.is_disabled).and_then(|user| user.password.clone());
        let passwords = &self.node.inner.cluster.passwords;
        let Some(hash) = known.filter(|_| PASSWORD_BYTES.contains(&password.len())) else {
            return Ok(None);
        };
        let remembered = passwords.remembered(&hash, &password);
        let signed_in =
            SignedIn { user: name, by: Proof::Password(hash.clone()), from: None, session: None };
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
        let node = self.node.clone();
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

pub(super) fn check_length(password: &str) -> Result<(), RequestError> {
    if PASSWORD_BYTES.contains(&password.len()) {
        return Ok(());
    }
    let reason = "it must be 8 to 1024 bytes long".to_owned();
    Err(RequestError::InvalidArgument { argument: "password", reason })
}

pub(super) fn verify(hash: &PasswordHash, password: &str) -> bool {
    if let Some(verifier) = Verifier::parse(&hash.0) {
        return verifier.accepts(password);
    }
    Argon2::default().verify_password(password.as_bytes(), hash.0.as_str()).is_ok()
}

pub(super) fn hash(password: &str) -> Result<PasswordHash, RequestError> {
    let salt: [u8; 16] = rand::random();
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    Ok(PasswordHash(hash.map_err(RequestError::internal)?.to_string()))
}
