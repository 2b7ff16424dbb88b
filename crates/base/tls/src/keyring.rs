//! The certificate authorities that a cluster trusts.

use std::fmt;
use std::sync::Arc;

use breccia_types::{Authorities, AuthorityId, ClusterId};
use serde::{Deserialize, Serialize};

use crate::authority::{Authority, KeyError, Stored};

/// The private keys of a cluster. Any process that has them can act as one of its nodes.
///
/// The serialized form is secret; the `Debug` output is not.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "StoredKeyring", into = "StoredKeyring")]
pub struct Keyring {
    cluster: ClusterId,
    /// The CA that signs certificates, which is always in `authorities`.
    signing: AuthorityId,
    /// The CAs, oldest first; never empty.
    authorities: Vec<Arc<Authority>>,
}

#[derive(Clone, Serialize, Deserialize)]
struct StoredKeyring {
    format: u32,
    cluster: ClusterId,
    signing: AuthorityId,
    authorities: Vec<Stored>,
}

const FORMAT: u32 = 1;

impl Keyring {
    /// Creates the keys for a new cluster, or for one that had none.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn new(cluster: ClusterId) -> Result<Self, KeyError> {
        let authority = Authority::new(None)?;
        Ok(Self { cluster, signing: authority.id, authorities: vec![Arc::new(authority)] })
    }

    /// Returns a copy with an additional new CA, which is intended to replace the others.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn with_successor(&self) -> Result<Self, KeyError> {
        let next = Authority::new(self.authorities.last().map(Arc::as_ref))?;
        let mut extended = self.clone();
        extended.authorities.push(Arc::new(next));
        Ok(extended)
    }

    /// Builds the keyring that the cluster has agreed on from this keyring and `other`. Returns
    /// `None` if a required CA is in neither.
    #[must_use]
    pub fn agreed(&self, other: Option<&Self>, on: &Authorities) -> Option<Self> {
        let known =
            || self.authorities.iter().chain(other.into_iter().flat_map(|o| &o.authorities));
        let found = |id: &AuthorityId| known().find(|authority| authority.id == *id).cloned();
        let authorities: Vec<_> = on.trusted.iter().map(found).collect::<Option<_>>()?;
        let signing = authorities.iter().find(|authority| authority.id == on.signing)?.id;
        Some(Self { cluster: self.cluster, signing, authorities })
    }

    /// Returns a copy without the CAs that the agreed ones have replaced.
    #[must_use]
    pub fn without_replaced(&self, on: &Authorities) -> Self {
        let is_replaced = |authority: &&Arc<Authority>| !on.trusted.contains(&authority.id);
        let authorities = self.authorities.iter().skip_while(is_replaced).cloned().collect();
        Self { cluster: self.cluster, signing: on.signing, authorities }
    }

    /// Whether both CAs are in this keyring, and `one` was created before `than`.
    #[must_use]
    pub fn is_older(&self, one: AuthorityId, than: AuthorityId) -> bool {
        self.ids().into_iter().skip_while(|id| *id != one).skip(1).any(|id| id == than)
    }

    /// The cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The authority that signs.
    #[must_use]
    pub const fn signing(&self) -> AuthorityId {
        self.signing
    }

    /// The ids of all CAs, oldest first.
    #[must_use]
    pub fn ids(&self) -> Vec<AuthorityId> {
        self.authorities.iter().map(|authority| authority.id).collect()
    }

    /// The CA certificates that clients should trust, in PEM format. They are not secret.
    #[must_use]
    pub fn certificates(&self) -> String {
        self.authorities.iter().map(|authority| authority.pem()).collect()
    }

    pub(crate) fn authorities(&self) -> impl Iterator<Item = &Authority> {
        self.authorities.iter().map(Arc::as_ref)
    }

    pub(crate) fn signer(&self) -> Result<&Authority, KeyError> {
        let signer = self.authorities().find(|authority| authority.id == self.signing);
        signer.ok_or(KeyError::Damaged { reason: "the signing key is missing" })
    }
}

impl TryFrom<StoredKeyring> for Keyring {
    type Error = KeyError;

    fn try_from(stored: StoredKeyring) -> Result<Self, KeyError> {
        if stored.format != FORMAT {
            return Err(KeyError::Damaged { reason: "unsupported format version" });
        }
        let authorities = stored.authorities.into_iter();
        let authorities = authorities.map(|stored| Authority::try_from(stored).map(Arc::new));
        let (cluster, signing) = (stored.cluster, stored.signing);
        let keyring =
            Self { cluster, signing, authorities: authorities.collect::<Result<_, _>>()? };
        keyring.signer()?;
        Ok(keyring)
    }
}

impl From<Keyring> for StoredKeyring {
    fn from(keyring: Keyring) -> Self {
        let authorities = keyring.authorities().map(Authority::store).collect();
        Self { format: FORMAT, cluster: keyring.cluster, signing: keyring.signing, authorities }
    }
}

impl PartialEq for Keyring {
    fn eq(&self, other: &Self) -> bool {
        (self.cluster, self.signing, self.ids()) == (other.cluster, other.signing, other.ids())
    }
}

impl Eq for Keyring {}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring")
            .field("cluster", &self.cluster)
            .field("signing", &self.signing)
            .field("authorities", &self.authorities)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorities(trusted: Vec<AuthorityId>, signing: AuthorityId) -> Authorities {
        Authorities { trusted, signing, is_required: true }
    }

    #[test]
    fn a_keyring_is_kept_whole_and_shown_without_its_secrets() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let keyring = keyring.with_successor().expect("keys");
        let stored = serde_json::to_string(&keyring).expect("serializes");
        let again: Keyring = serde_json::from_str(&stored).expect("reads");
        assert_eq!(again, keyring);
        let secrets = |keyring: &Keyring| {
            let of = |authority: &Authority| authority.secret(b"test").expect("a secret");
            keyring.authorities().map(of).collect::<Vec<_>>()
        };
        assert_eq!(secrets(&again), secrets(&keyring));
        let shown = format!("{keyring:?}");
        let secret = keyring.authorities().map(|authority| authority.store());
        for secret in secret {
            let key = serde_json::to_value(&secret).expect("serializes")["key"].to_string();
            assert!(stored.contains(&key) && !shown.contains(key.trim_matches('"')), "{shown}");
        }
    }

    #[test]
    fn what_was_agreed_on_is_taken_from_both_keyrings_or_not_at_all() {
        let old = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let new = old.with_successor().expect("keys");
        let ids = new.ids();
        let both = authorities(ids.clone(), ids[0]);
        assert_eq!(old.agreed(None, &both), None);
        assert_eq!(old.agreed(Some(&new), &both), Some(new.clone()));
        let last = new.agreed(None, &authorities(vec![ids[1]], ids[1])).expect("it is there");
        assert_eq!((last.ids(), last.signing()), (vec![ids[1]], ids[1]));
        assert_eq!(new.agreed(None, &authorities(vec![ids[1]], ids[0])), None, "signs untrusted");
        assert_eq!(new.without_replaced(&authorities(vec![ids[1]], ids[1])), last);
        let unagreed = new.without_replaced(&authorities(vec![ids[0]], ids[0]));
        assert_eq!(unagreed.ids(), ids, "the next one is kept until it is agreed on");
    }

    #[test]
    fn a_damaged_file_is_told_by_its_fault() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let stored = serde_json::to_string(&keyring).expect("serializes");
        for (from, to, told) in [
            (r#""format":1"#, r#""format":2"#, "unsupported format version"),
            (r#""key":""#, r#""key":"?"#, "not valid base64"),
            (r#""key":""#, r#""key":"AAAA"#, "cannot use the keys"),
        ] {
            let error = serde_json::from_str::<Keyring>(&stored.replace(from, to));
            let error = error.expect_err("damaged").to_string();
            assert!(error.contains(told), "{error}");
        }
    }
}
