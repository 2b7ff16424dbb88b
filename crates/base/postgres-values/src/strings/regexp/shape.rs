//! Proves that a regular expression matches at the same positions as in PostgreSQL.
//!
//! PostgreSQL takes the longest match, and the `regex` crate the first in the order of the pattern:
//! in `ab`, the pattern `a|ab` finds `ab` in one and `a` in the other. A [`Shape`] is built bottom
//! up, and records whether the two must agree. In doubt, it says that they do not.

/// A superset of some characters. Bit 0 stands for all beyond ASCII, because no text contains NUL.
pub(super) type Characters = u128;

/// The number of leading characters by which alternatives are told apart.
const PREFIX_LENGTH_MAX: usize = 16;

/// The number of alternatives that are compared in pairs.
const ALTERNATIVES_MAX: usize = 256;

/// Facts about the matches of a part of a pattern. The default describes an empty match.
#[derive(Clone, Default)]
pub(super) struct Shape {
    /// The number of atoms once bounds such as `{3}` are written out.
    pub(super) atoms: usize,
    length_min: usize,
    length_max: usize,
    /// The characters at the first positions of every match.
    prefix: Vec<Characters>,
    /// The characters with which a match can start.
    first: Characters,
    /// The characters with which a match can continue into a longer match.
    continuation: Characters,
    /// Whether a match may lie inside another without being extensible to the other's end. Only
    /// then can a preceding part shorten the total by taking more.
    pub(super) may_fall_short: bool,
    /// Whether the crate may prefer a match that is not the longest.
    pub(super) is_ambiguous: bool,
}

impl Shape {
    pub(super) fn character(set: Characters) -> Self {
        Self {
            atoms: 1,
            length_min: 1,
            length_max: 1,
            prefix: vec![set],
            first: set,
            ..Self::default()
        }
    }

    pub(super) fn append(&mut self, next: &Self) {
        self.atoms = self.atoms.saturating_add(next.atoms);
        let is_split_unique = self.continuation & next.first == 0;
        self.is_ambiguous |= next.is_ambiguous || (next.may_fall_short && !is_split_unique);
        self.may_fall_short |= next.may_fall_short;
        self.continuation = match next.length_min {
            _ if !is_split_unique => Characters::MAX,
            0 => self.continuation | next.first | next.continuation,
            _ => next.continuation,
        };
        if self.length_min == 0 {
            self.first |= next.first;
        }
        if self.prefix.len() == self.length_max {
            self.prefix.extend(&next.prefix);
            self.prefix.truncate(PREFIX_LENGTH_MAX);
        }
        self.length_min = self.length_min.saturating_add(next.length_min);
        self.length_max = self.length_max.saturating_add(next.length_max);
    }

    pub(super) fn alternatives(branches: &[Self]) -> Self {
        let is_ambiguous = branches.len() > ALTERNATIVES_MAX;
        let mut all = Self { length_min: usize::MAX, is_ambiguous, ..Self::default() };
        for (index, branch) in branches.iter().enumerate() {
            all.length_min = all.length_min.min(branch.length_min);
            all.length_max = all.length_max.max(branch.length_max);
            all.atoms = all.atoms.saturating_add(branch.atoms);
            all.first |= branch.first;
            all.continuation |= branch.continuation;
            all.is_ambiguous |= branch.is_ambiguous;
            for earlier in branches.iter().take(if all.is_ambiguous { 0 } else { index }) {
                if earlier.prefix.iter().zip(&branch.prefix).all(|(a, b)| a & b != 0) {
                    all.is_ambiguous |= earlier.length_min < branch.length_max;
                    all.continuation = Characters::MAX;
                }
            }
        }
        all.may_fall_short = all.length_min != all.length_max;
        if !all.may_fall_short {
            all.continuation = 0;
        }
        all
    }

    pub(super) fn repeat(&mut self, min: usize, max: usize) {
        self.atoms = self.atoms.saturating_mul(if max == usize::MAX { min.max(1) } else { max });
        let is_split_unique = max == 1 || self.continuation & self.first == 0;
        self.is_ambiguous |= max == 0 || self.length_min == 0 || !is_split_unique;
        if min != max {
            self.may_fall_short |= self.length_max != 1;
            self.continuation |= self.first;
        }
        if min == 0 {
            self.prefix.clear();
        }
        self.length_min = self.length_min.saturating_mul(min);
        self.length_max = self.length_max.saturating_mul(max);
    }
}
