//! Which keys the nodes of a cluster prove who they are by.

use serde::{Deserialize, Serialize};

use crate::digest::AuthorityId;

/// The certificate authorities that a cluster has agreed on. Each node has their private keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorities {
    /// Those whose certificates count, the newest last; never empty.
    pub trusted: Vec<AuthorityId>,
    /// The one whose certificates are shown; is among them.
    pub signing: AuthorityId,
    /// Whether nodes are refused that show no certificate.
    pub is_required: bool,
}

/// What a node says of its keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeysHeld {
    /// The authorities whose private keys it has.
    #[serde(default)]
    pub held: Vec<AuthorityId>,
    /// The one whose certificates it shows.
    #[serde(default)]
    pub shown: Option<AuthorityId>,
}

impl Authorities {
    /// Those of a cluster that begins with one.
    #[must_use]
    pub fn new(first: AuthorityId, is_required: bool) -> Self {
        Self { trusted: vec![first], signing: first, is_required }
    }

    /// Whether no step is left to take.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.is_required && self.trusted.len() == 1
    }

    /// The same with one more, which takes the place of the others once all nodes have it.
    #[must_use]
    pub fn with_successor(&self, next: AuthorityId) -> Self {
        let mut trusted = self.trusted.clone();
        trusted.push(next);
        Self { trusted, ..self.clone() }
    }

    /// The same without the newest one, if no node has that any more: whoever made it is gone. The inner
    /// `None`: there was no other.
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

    /// The next step, if all nodes are as far as this one asks: certificates are asked for; the
    /// newest authority signs; those before it do not count any more.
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
