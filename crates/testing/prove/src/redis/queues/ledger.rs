//! The record of one queue's pushes and pops, and its check against the final lists.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use anyhow::{Result, bail, ensure};

/// The most lost elements that an error names.
const NAMED_MAX: usize = 10;

/// The outcomes of all requests to one queue.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) pushes: BTreeMap<Element, Effect>,
    pub(super) deliveries: Vec<Delivery>,
    pub(super) unknown_pops: Vec<Pop>,
}

/// An element of a queue, which is pushed at most once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Element(pub(super) String);

/// What a client knows about the effect of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Acknowledged,
    Rejected,
    Unknown,
}

/// An element that a consumer received.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) element: Element,
    pub(super) pop: Pop,
    /// The removal of the element from the lists: by `LREM` after `BLMOVE`, or by the pop itself.
    pub(super) removal: Effect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pop {
    Rpop,
    Brpop,
    Blmove,
}

impl Ledger {
    /// Checks the record against the final queue and processing list, and returns a summary.
    pub(super) fn check(&self, waiting: &[Element], processing: &[Element]) -> Result<String> {
        let mut delivered = HashMap::new();
        for Delivery { element, removal, .. } in &self.deliveries {
            self.check_origin(element)?;
            ensure!(delivered.insert(element, *removal).is_none(), "{element} was delivered twice");
        }
        let mut listed = HashSet::new();
        for element in waiting.iter().chain(processing) {
            self.check_origin(element)?;
            ensure!(listed.insert(element), "{element} is in the lists twice");
        }
        if let Some(element) = waiting.iter().find(|element| delivered.contains_key(element)) {
            bail!("{element} was delivered, but is still in the queue");
        }
        for Delivery { element, removal, .. } in &self.deliveries {
            match (removal, listed.contains(element)) {
                (Effect::Acknowledged, true) => {
                    bail!("{element} was removed, but is in the processing list");
                }
                (Effect::Rejected, false) => {
                    bail!("{element} left the processing list, although its LREM was rejected");
                }
                _ => {}
            }
        }
        let acknowledged = self.pushes.iter().filter(|(_, push)| **push == Effect::Acknowledged);
        let missing: Vec<&str> = acknowledged
            .filter(|(element, _)| !delivered.contains_key(element) && !listed.contains(element))
            .map(|(element, _)| element.0.as_str())
            .collect();
        // A BLMOVE leaves its element in the processing list, whatever became of its response.
        let excused = self.unknown_pops.iter().filter(|pop| **pop != Pop::Blmove).count();
        ensure!(
            missing.len() <= excused,
            "{} acknowledged elements are missing, but pops with an unknown outcome account for at \
             most {excused}; they include {}",
            missing.len(),
            missing.get(..NAMED_MAX).unwrap_or(&missing).join(", ")
        );
        Ok(format!(
            "{} elements were delivered, {} remain, and {} went to the {excused} pops with an \
             unknown outcome",
            delivered.len(),
            listed.len(),
            missing.len()
        ))
    }

    fn check_origin(&self, element: &Element) -> Result<()> {
        match self.pushes.get(element) {
            None => bail!("{element} appeared, but was never sent"),
            Some(Effect::Rejected) => bail!("{element} appeared, but its push was rejected"),
            Some(Effect::Acknowledged | Effect::Unknown) => Ok(()),
        }
    }

    /// Checks that a push was acknowledged, and that each of these commands consumed an element.
    pub(super) fn check_progress(&self, pops: &[Pop]) -> Result<()> {
        let has_pushed = self.pushes.values().any(|push| *push == Effect::Acknowledged);
        ensure!(has_pushed, "no push was acknowledged");
        for pop in pops {
            let mut deliveries = self.deliveries.iter().filter(|delivery| delivery.pop == *pop);
            let has_consumed = deliveries.any(|delivery| delivery.removal == Effect::Acknowledged);
            ensure!(has_consumed, "no element was consumed with {}", pop.name());
        }
        Ok(())
    }
}

impl Pop {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Rpop => "RPOP",
            Self::Brpop => "BRPOP",
            Self::Blmove => "BLMOVE",
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Acknowledged, Rejected, Unknown};
    use super::Pop::{Blmove, Brpop, Rpop};
    use super::*;

    /// The pushes of `a` and `b` were acknowledged, that of `r` was rejected, and that of `u` has
    /// an unknown outcome.
    fn ledger(deliveries: &[(char, Pop, Effect)], unknown_pops: &[Pop]) -> Ledger {
        let pushes = [('a', Acknowledged), ('b', Acknowledged), ('r', Rejected), ('u', Unknown)];
        let delivery = |&(name, pop, removal): &(char, Pop, Effect)| Delivery {
            element: Element(name.into()),
            pop,
            removal,
        };
        Ledger {
            pushes: pushes.map(|(name, push)| (Element(name.into()), push)).into(),
            deliveries: deliveries.iter().map(delivery).collect(),
            unknown_pops: unknown_pops.to_vec(),
        }
    }

    /// Each letter in `waiting` and `processing` is an element.
    fn check(ledger: &Ledger, waiting: &str, processing: &str) -> Result<String> {
        let list = |names: &str| Vec::from_iter(names.chars().map(|name| Element(name.into())));
        ledger.check(&list(waiting), &list(processing))
    }

    const A_POPPED: (char, Pop, Effect) = ('a', Rpop, Acknowledged);

    #[test]
    fn requests_with_an_unknown_outcome_may_or_may_not_take_effect() -> Result<()> {
        check(&ledger(&[A_POPPED], &[]), "b", "")?;
        check(&ledger(&[A_POPPED], &[]), "bu", "")?;
        check(&ledger(&[('u', Brpop, Acknowledged)], &[Rpop]), "ab", "")?;
        check(&ledger(&[], &[Rpop, Brpop]), "", "")?;
        check(&ledger(&[], &[Blmove]), "b", "a")?;
        check(&ledger(&[('a', Blmove, Unknown)], &[]), "b", "a")?;
        check(&ledger(&[('a', Blmove, Unknown)], &[]), "b", "")?;
        check(&ledger(&[('a', Blmove, Rejected)], &[]), "b", "a").map(drop)
    }

    #[test]
    fn each_violation_is_reported() {
        for (ledger, waiting, processing, expected) in [
            (ledger(&[A_POPPED, ('a', Blmove, Unknown)], &[]), "b", "", "a was delivered twice"),
            (ledger(&[('x', Rpop, Acknowledged)], &[]), "ab", "", "x appeared, but was never"),
            (ledger(&[('r', Rpop, Acknowledged)], &[]), "ab", "", "its push was rejected"),
            (ledger(&[], &[]), "abx", "", "x appeared, but was never"),
            (ledger(&[], &[Blmove]), "ab", "r", "its push was rejected"),
            (ledger(&[], &[]), "aab", "", "a is in the lists twice"),
            (ledger(&[], &[Blmove]), "ab", "a", "a is in the lists twice"),
            (ledger(&[('a', Blmove, Unknown)], &[]), "ab", "", "still in the queue"),
            (ledger(&[A_POPPED], &[]), "b", "a", "a was removed, but"),
            (ledger(&[('a', Blmove, Acknowledged)], &[]), "b", "a", "a was removed, but"),
            (ledger(&[('a', Blmove, Rejected)], &[]), "b", "", "its LREM was rejected"),
            (ledger(&[A_POPPED], &[]), "", "", "at most 0; they include b"),
            (ledger(&[], &[Brpop]), "", "", "at most 1; they include a, b"),
            (ledger(&[], &[Blmove]), "b", "", "at most 0; they include a"),
        ] {
            let error = check(&ledger, waiting, processing).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_run_fails_unless_every_kind_of_request_succeeded() {
        let ledger = ledger(&[A_POPPED, ('b', Blmove, Rejected)], &[Brpop]);
        assert!(ledger.check_progress(&[Rpop]).is_ok());
        assert!(ledger.check_progress(&[Rpop, Brpop]).is_err());
        assert!(ledger.check_progress(&[Rpop, Blmove]).is_err());
        assert!(Ledger::default().check_progress(&[]).is_err());
    }
}
