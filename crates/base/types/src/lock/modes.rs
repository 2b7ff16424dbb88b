//! The modes in which transactions lock rows and tables, and their conflicts.

/// How a transaction locks a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RowMode {
    /// `for key share`.
    KeyShare,
    /// `for share`.
    Share,
    /// `for no key update`.
    NoKeyUpdate,
    /// `for update`.
    Update,
    /// An update that keeps the row's key and unique values.
    Write,
    /// A deletion, or any other update.
    Delete,
    /// An insert, which waits only for transactions that have written its key.
    Insert,
    /// An insert that updates the row if it exists.
    Upsert,
}

/// A mode of `lock table`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "these are PostgreSQL's modes")]
pub enum TableMode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

/// A set of [`TableMode`]s, with one bit for each position in [`TableMode::ALL`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableModes(pub u8);

impl RowMode {
    /// All modes, in the order of their declaration.
    pub const ALL: [Self; 8] = [
        Self::KeyShare,
        Self::Share,
        Self::NoKeyUpdate,
        Self::Update,
        Self::Write,
        Self::Delete,
        Self::Insert,
        Self::Upsert,
    ];

    /// Whether a request in this mode must wait for another transaction that holds `held`. Only
    /// inserts wait for an insert, because no other statement can find its row.
    #[must_use]
    pub fn waits_for(self, held: Self) -> bool {
        self.strength().zip(held.strength()).is_some_and(|(own, other)| own + other >= 3)
            || (matches!(self, Self::Insert | Self::Upsert) && held.writes())
    }

    /// Whether the holder of this mode needs no further lock for `wanted`.
    #[must_use]
    pub fn covers(self, wanted: Self) -> bool {
        let inserts = |mode| matches!(mode, Self::Insert | Self::Upsert);
        self.strength() >= wanted.strength()
            && (self.writes() || !wanted.writes())
            && (inserts(self) || !inserts(wanted))
    }

    /// The lock on the row's table that this mode implies.
    #[must_use]
    pub const fn of_table(self) -> TableMode {
        if self.writes() { TableMode::RowExclusive } else { TableMode::RowShare }
    }

    const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Delete | Self::Insert | Self::Upsert)
    }

    const fn strength(self) -> Option<u8> {
        match self {
            Self::Insert => None,
            Self::KeyShare => Some(0),
            Self::Share => Some(1),
            Self::NoKeyUpdate | Self::Write | Self::Upsert => Some(2),
            Self::Update | Self::Delete => Some(3),
        }
    }
}

impl TableMode {
    /// All modes, in the order of their declaration.
    pub const ALL: [Self; 8] = [
        Self::AccessShare,
        Self::RowShare,
        Self::RowExclusive,
        Self::ShareUpdateExclusive,
        Self::Share,
        Self::ShareRowExclusive,
        Self::Exclusive,
        Self::AccessExclusive,
    ];

    /// Whether statements take this mode by themselves. No two such modes conflict.
    #[must_use]
    pub const fn is_weak(self) -> bool {
        matches!(self, Self::AccessShare | Self::RowShare | Self::RowExclusive)
    }

    /// Whether two transactions exclude each other in these modes.
    #[must_use]
    pub const fn conflicts_with(self, other: Self) -> bool {
        TableModes(0).with(other).exclude(self)
    }
}

impl TableModes {
    /// Returns the set with one more mode.
    #[must_use]
    pub const fn with(self, mode: TableMode) -> Self {
        Self(self.0 | 1 << mode as u8)
    }

    /// Whether the set has a mode.
    #[must_use]
    pub const fn contains(self, mode: TableMode) -> bool {
        self.with(mode).0 == self.0
    }

    /// Whether any of these modes conflicts with `mode`.
    #[must_use]
    pub const fn exclude(self, mode: TableMode) -> bool {
        let conflicting = match mode {
            TableMode::AccessShare => 0b1000_0000,
            TableMode::RowShare => 0b1100_0000,
            TableMode::RowExclusive => 0b1111_0000,
            TableMode::ShareUpdateExclusive => 0b1111_1000,
            TableMode::Share => 0b1110_1100,
            TableMode::ShareRowExclusive => 0b1111_1100,
            TableMode::Exclusive => 0b1111_1110,
            TableMode::AccessExclusive => 0b1111_1111,
        };
        self.0 & conflicting != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_conflicts_of_tables_are_symmetric() {
        for (a, b) in TableMode::ALL.into_iter().flat_map(|a| TableMode::ALL.map(|b| (a, b))) {
            assert_eq!(a.conflicts_with(b), b.conflicts_with(a), "{a:?}, {b:?}");
        }
    }

    #[test]
    fn a_mode_excludes_whatever_the_modes_that_it_covers_do() {
        for (held, wanted) in RowMode::ALL.into_iter().flat_map(|a| RowMode::ALL.map(|b| (a, b))) {
            for other in RowMode::ALL.into_iter().filter(|_| held.covers(wanted)) {
                assert!(other.waits_for(held) || !other.waits_for(wanted), "{held:?}, {other:?}");
                assert!(held.waits_for(other) || !wanted.waits_for(other), "{held:?}, {other:?}");
            }
        }
    }
}
