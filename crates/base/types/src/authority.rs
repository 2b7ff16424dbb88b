//! The certificate authorities (CAs) with which nodes authenticate each other.

use serde::{Deserialize, Serialize};

use crate::digest::AuthorityId;

/// The CAs that a cluster has agreed on. Every node has their private keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorities {
    /// The trusted CAs, oldest first. The list is never empty.
    pub trusted: Vec<AuthorityId>,
    /// The CA that signs the certificates that nodes present. It is one of the trusted CAs.
    pub signing: AuthorityId,
    /// Whether nodes without a certificate are rejected.
    pub is_required: bool,
}

/// A node's report of its CA keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeysHeld {
    /// The CAs whose private keys the node has.
    #[serde(default)]
    pub held: Vec<AuthorityId>,
    /// The CA that signed the certificate that the node presents.
    #[serde(default)]
    pub shown: Option<AuthorityId>,
}

impl Authorities {
    /// Creates the state of a cluster that has its first CA.
    #[must_use]
    pub fn new(first: AuthorityId, is_required: bool) -> Self {
        Self { trusted: vec![first], signing: first, is_required }
    }

    /// Whether certificates are required and no rotation is in progress.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.is_required && self.trusted.len() == 1
    }

    /// Returns a copy with a new CA, which replaces the others once all nodes have its key.
    #[must_use]
    pub fn with_successor(&self, next: AuthorityId) -> Self {
        let mut trusted = self.trusted.clone();
        trusted.push(next);
        Self { trusted, ..self.clone() }
    }

    /// Returns a copy without the newest CA if no node has its key, because the node that created
    /// it is gone. Returns `Some(None)` if that was the only CA, and `None` if the key is not lost.
    #[must_use]
    pub fn without_lost<'n>(
        &self,
        mut nodes: impl Iterator<Item = &'n KeysHeld>,
    ) -> Option<Option<Self>> {
        let (newest, others) = self.trusted.split_last()?;
        if nodes.any(|node| node.held.contains(newest)) {
            return None;
        }
        let signing = others.last().copied();
        Some(signing.map(|signing| Self { trusted: others.to_vec(), signing, ..self.clone() }))
    }

    /// Returns the next step, if all nodes have completed the current one. The steps are to require
    /// certificates, to sign with the newest CA, and to stop trusting the older CAs.
    #[must_use]
    pub fn next<'n>(&self, nodes: impl Iterator<Item = &'n KeysHeld> + Clone) -> Option<Self> {
        let newest = *self.trusted.last()?;
        let has_all = |node: &KeysHeld| self.trusted.iter().all(|id| node.held.contains(id));
        if !nodes.clone().all(has_all) {
            return None;
        }
        if !self.is_required {
            return Some(Self { is_required: true, ..self.clone() });
        }
        if self.signing != newest {
            return Some(Self { signing: newest, ..self.clone() });
        }
        let all_show = nodes.clone().all(|node| node.shown == Some(newest));
        (self.trusted.len() > 1 && all_show).then(|| Self::new(newest, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_replaced_step_by_step_and_each_waits_for_all_nodes() {
        let [old, new] = [1, 2].map(|byte| AuthorityId::new([byte; 32]));
        let node = |held: &[AuthorityId], shown| KeysHeld { held: held.to_vec(), shown };
        let begun = Authorities::new(old, false);
        let (without, with) = (KeysHeld::default(), node(&[old], None));
        assert_eq!(begun.next([&with, &without].into_iter()), None);
        let required = begun.next([&with, &with].into_iter()).expect("all have it");
        assert_eq!(required, Authorities::new(old, true));
        assert_eq!(required.next([&with, &with].into_iter()), None, "it is done");

        let rotating = required.with_successor(new);
        assert_eq!(
            rotating.without_lost([&with, &without].into_iter()),
            Some(Some(required.clone()))
        );
        assert_eq!(required.without_lost([&without].into_iter()), Some(None));
        assert_eq!(rotating.without_lost([&with, &node(&[old, new], None)].into_iter()), None);
        let (late, ready) = (node(&[old], Some(old)), node(&[old, new], Some(old)));
        assert_eq!(rotating.next([&ready, &late].into_iter()), None);
        let signing = rotating.next([&ready, &ready].into_iter()).expect("all have both");
        assert_eq!((signing.signing, signing.trusted.len()), (new, 2));
        let shows = node(&[old, new], Some(new));
        assert_eq!(signing.next([&shows, &ready].into_iter()), None);
        let done = signing.next([&shows, &shows].into_iter());
        assert_eq!(done, Some(Authorities::new(new, true)));
    }
}
