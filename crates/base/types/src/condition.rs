//! Conditions on the state of a row, which its shard evaluates together with a write.

/// A digest of a row's value, version and expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowTag(pub [u8; 16]);

/// The state of a row, as far as a condition depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    /// The row does not exist.
    Absent,
    /// The row exists. A row of a monoid table has no tag.
    Present(Option<RowTag>),
}

/// A set of states of an existing row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowPattern {
    /// Every existing row.
    Any,
    /// A row that has one of these tags.
    Tags(Vec<RowTag>),
}

impl RowPattern {
    /// Whether a row is in the set. An absent row never is.
    #[must_use]
    pub fn matches(&self, state: RowState) -> bool {
        match (self, state) {
            (_, RowState::Absent) => false,
            (Self::Any, RowState::Present(_)) => true,
            (Self::Tags(tags), RowState::Present(tag)) => tag.is_some_and(|it| tags.contains(&it)),
        }
    }
}

/// The condition of a [`KvWrite::Conditional`](crate::kv::KvWrite::Conditional).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The pattern that the row must match.
    pub required: Option<RowPattern>,
    /// The pattern that the row must not match.
    pub forbidden: Option<RowPattern>,
}

impl Condition {
    /// The condition that the row does not exist.
    pub const ABSENT: Self = Self { required: None, forbidden: Some(RowPattern::Any) };

    /// Whether a row satisfies the condition.
    #[must_use]
    pub fn holds(&self, state: RowState) -> bool {
        self.required.as_ref().is_none_or(|pattern| pattern.matches(state))
            && self.forbidden.as_ref().is_none_or(|pattern| !pattern.matches(state))
    }

    /// Whether the outcome depends on the row's contents, and not only on its existence.
    #[must_use]
    pub const fn has_tags(&self) -> bool {
        matches!(self.required, Some(RowPattern::Tags(_)))
            || matches!(self.forbidden, Some(RowPattern::Tags(_)))
    }
}
