//! Aliases for the names that version 0.1.0 used.

#![expect(non_upper_case_globals, reason = "they are aliases of enum variants")]

pub use crate::{ReadMode as Trust, VoteReason as Why};

#[doc(hidden)]
impl Why {
    pub const Would: Self = Self::PreVote;
    pub const Silence: Self = Self::ElectionTimeout;
    pub const TakeOver: Self = Self::Transfer;
}

#[doc(hidden)]
impl Trust {
    pub const Nothing: Self = Self::Strict;
}
