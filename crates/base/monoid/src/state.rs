//! The interface of decoded states, and the errors of decoding and merging.

use std::io;

use thiserror::Error;

use crate::monoid::Monoid;
use crate::operand::OperandError;
use crate::presented::Presented;

/// A decoded state, without its tag; it starts as the identity.
///
/// The output of `encode`, called the body, depends only on the operands, and not on their order or
/// grouping.
pub(crate) trait State {
    /// Adds a text operand. After an error, the state is unchanged.
    fn add(&mut self, text: &[u8]) -> Result<(), OperandError>;

    /// Merges an encoded body. After an error, the state must be discarded.
    fn absorb(&mut self, body: &[u8]) -> Result<(), StateError>;

    /// Appends the body.
    fn encode(&self, out: &mut Vec<u8>);

    /// Returns the human-readable value of the state.
    fn present(&self) -> Presented;
}

/// The reason why bytes are not a valid encoded state.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StateError {
    /// The bytes end too early.
    #[error("the state is truncated")]
    Truncated,
    /// Bytes follow the end of the state.
    #[error("{bytes} unexpected bytes follow the end of the state")]
    Trailing {
        /// The number of extra bytes.
        bytes: usize,
    },
    /// This build does not support the version of the format.
    #[error("the state has unknown format version {version}")]
    UnknownVersion {
        /// The version found.
        version: u8,
    },
    /// No monoid has this id.
    #[error("unknown monoid id {id}")]
    UnknownMonoid {
        /// The id found.
        id: u8,
    },
    /// A part of the state has an impossible value.
    #[error("invalid {part} in the state")]
    Invalid {
        /// A description of the part.
        part: &'static str,
    },
    /// The containers of a bitmap are malformed.
    #[error("invalid bitmap in the state")]
    Bitmap {
        /// The error from the bitmap decoder.
        source: io::Error,
    },
}

/// The reason why states cannot be merged or presented.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MergeError {
    /// There are no states, so the monoid and its identity are unknown.
    #[error("no states to merge")]
    Nothing,
    /// The states belong to different monoids, or have different parameters.
    #[error("cannot merge a state of the monoid {found} with a state of {expected}")]
    Mismatch {
        /// The monoid expected.
        expected: Monoid,
        /// The monoid that a state names.
        found: Monoid,
    },
    /// The bytes are not a valid state.
    #[error(transparent)]
    State {
        /// The problem with the bytes.
        #[from]
        source: StateError,
    },
}
