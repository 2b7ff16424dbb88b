//! The sessions of browsers, and the last use of each token.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_tls::session;
use breccia_types::access::{PasswordHash, TokenId};
use breccia_types::{Level, RequestError, Timestamp, UserChange};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::access::identity::{Identity, Proof, SignedIn};
use crate::handles::AccessHandle;

/// The number of tokens whose last use is remembered. Beyond it, all are forgotten.
const TOKEN_USES_MAX: usize = 100_000;

/// What a session states. It names the credential, so that the session ends with it.
#[derive(Serialize, Deserialize)]
struct Claims {
    user: String,
    credential: Credential,
    expires_at_micros: i64,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum Credential {
    Token(String),
    /// The digest of the salted hash, which is of no use for guessing without the salt.
    Password([u8; 32]),
}

/// The last time at which each token signed in on this node.
#[derive(Default)]
pub(crate) struct TokenUses(Mutex<HashMap<TokenId, Timestamp>>);

impl AccessHandle {
    /// Returns a secret with which the signed-in caller can resume its identity on any node, for the
    /// duration `lasts` or until its password or token is no longer valid.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`] unless the caller is a user of a cluster that has a CA.
    pub fn begin_session(&self, lasts: Duration) -> Result<String, RequestError> {
        let reject = |reason: &str| RequestError::Unauthenticated { reason: reason.to_owned() };
        let Identity::User(signed_in) = &self.node.identity else {
            return Err(reject("a session needs a token, or a user name and a password"));
        };
        let Some(keys) = self.node.inner.cluster.keys.used() else {
            return Err(reject("sessions need the cluster's CA; run `breccia secure mixed` first"));
        };
        let claims = Claims {
            user: signed_in.user.clone(),
            credential: match &signed_in.by {
                Proof::Token(id) => Credential::Token(id.to_string()),
                Proof::Password(hash) => credential_of(hash),
            },
            expires_at_micros: self.node.clock().now().saturating_add(lasts).as_micros(),
        };
        let claims = serde_json::to_vec(&claims).map_err(RequestError::internal)?;
        session::sign(&keys, &claims).map_err(RequestError::internal)
    }

    /// Returns the identity of a secret from [`AccessHandle::begin_session`]; `None` if the session
    /// has ended or is not genuine.
    #[must_use]
    pub fn resume_session(&self, secret: &str, from: Option<IpAddr>) -> Option<Identity> {
        let claims = session::verify(&*self.node.inner.cluster.keys.used()?, secret)?;
        let Claims { user, credential, expires_at_micros } =
            serde_json::from_slice(&claims).ok()?;
        let (state, now) = (self.node.inner.shared.view.state()?, self.node.clock().now());
        let by = match &credential {
            Credential::Token(id) => Proof::Token(TokenId::parse(id)?),
            Credential::Password(_) => {
                let hash = state.users.get(&user)?.password.clone();
                Proof::Password(hash.filter(|hash| credential_of(hash) == credential)?)
            }
        };
        let session = Some(Timestamp::from_micros(expires_at_micros));
        let signed_in = SignedIn { user, by, from, session };
        signed_in.user_in(&state, now)?;
        if let Proof::Token(id) = signed_in.by {
            self.node.inner.cluster.token_uses.note(id, now);
        }
        Some(Identity::User(Arc::new(signed_in)))
    }

    /// Ends the session with this secret on every node, unless it has ended already.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] during an upgrade from a version that cannot end
    /// sessions, or any error of writing to the meta shard.
    pub fn end_session<'a>(
        &'a self,
        secret: &'a str,
        from: Option<IpAddr>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.refresh().await?;
            let Some(Identity::User(signed_in)) = self.resume_session(secret, from) else {
                return Ok(());
            };
            let Some(expires_at) = signed_in.session else { return Ok(()) };
            if self.node.inner.shared.view.known_state()?.level < Level::SAFE_DEFAULTS {
                return Err(RequestError::rejected(
                    "a session cannot be ended until the cluster's upgrade is finished; revoke its \
                     token or change its password instead",
                ));
            }
            let change = UserChange::EndSession { expires_at };
            let write = MetaWrite::ChangeUser { name: signed_in.user.clone(), change };
            let node = self.node.asked_by(Identity::User(signed_in));
            node.access().change_audited(&write).await.map(drop)
        })
    }
}

fn credential_of(hash: &PasswordHash) -> Credential {
    Credential::Password(Sha256::digest(hash.0.as_bytes()).into())
}

impl TokenUses {
    pub(crate) fn note(&self, token: TokenId, now: Timestamp) {
        let mut uses = self.0.lock();
        if uses.len() >= TOKEN_USES_MAX {
            uses.clear();
        }
        uses.insert(token, now);
    }

    /// The id of each token, with its last use in microseconds since 1970.
    pub(crate) fn list(&self) -> Vec<(String, i64)> {
        self.0.lock().iter().map(|(token, at)| (token.to_string(), at.as_micros())).collect()
    }
}
