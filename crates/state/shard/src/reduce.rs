//! Reductions: functions that run on every shard, and whose results are combined on the way back.
//!
//! To define a reduction, implement [`Reduce`] for its decoded request. Nodes look a reduction up
//! by id in their [`Reductions`] and use it as an [`AnyReduce`], whose inputs and outputs are bytes
//! prefixed with the version of their encoding.

mod aggregate;
mod count;
mod expiring;
mod merge;
mod operands;
mod registry;
mod rows;

use breccia_store::StoreError;
use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::wire::DecodeError;
use breccia_types::{ReductionId, RequestError, TableId};
use bytes::Bytes;
use thiserror::Error;

pub use aggregate::encode_aggregate;
pub use breccia_redis::members_scan::Member as CollectionMember;
pub use count::Count;
pub use expiring::CountExpiring;
pub use merge::MergeStates;
pub use operands::Operands;
pub use registry::{AnyReduce, Reductions, decode_partial, encode_request, unversioned};
pub use rows::{Misfit, Pause, Rows, Sight, Stop};

/// A reduction of a table's rows. A value of the type is a request with all its parameters.
///
/// `combine` must be associative and commutative. Results are combined on each node and again on
/// the way to the caller, in an order and grouping that depend on the cluster's topology.
pub trait Reduce: Send + Sync + Sized + 'static {
    /// The id that identifies the reduction between nodes. Ids below 1,000 are reserved for
    /// Breccia.
    const ID: ReductionId;
    /// The human-readable name of the reduction.
    const NAME: &'static str;
    /// The version of the encoding of both requests and partials. Any other version is rejected.
    const VERSION: u8 = 1;

    /// The result for the rows of one or more shards.
    type Partial: Send;

    /// Encodes the request.
    fn encode(&self) -> Vec<u8>;

    /// Decodes a request that [`Reduce::encode`] encoded.
    ///
    /// # Errors
    /// [`DecodeError`].
    fn decode(request: Bytes) -> Result<Self, DecodeError>;

    /// Reduces the rows of one shard. Runs on a thread that may block. [`Rows::visit`] returns an
    /// error when the caller stops waiting.
    ///
    /// # Errors
    /// Any error of [`Rows::visit`], or [`ReduceError::Partial`]. The shard then counts as not
    /// reduced.
    fn partial(&self, rows: &mut Rows<'_>) -> Result<Self::Partial, ReduceError>;

    /// Combines two partials.
    ///
    /// # Errors
    /// [`ReduceError::Partial`] if the partials are incompatible.
    fn combine(
        &self,
        left: Self::Partial,
        right: Self::Partial,
    ) -> Result<Self::Partial, ReduceError>;

    /// Whether combining two small partials is fast enough for a thread that must not block.
    fn combines_at_once(&self) -> bool {
        true
    }

    /// Whether the reduction reads so few rows that it should not queue behind scans.
    #[doc(hidden)]
    fn is_brief(&self) -> bool {
        false
    }

    /// Whether the caller named this table as a previous copy. Otherwise, a shard rejects the
    /// reduction of a replaced table, because the caller takes it for the live one.
    #[doc(hidden)]
    fn reads_previous_copy(&self, _table: TableId) -> bool {
        false
    }

    /// Encodes a partial.
    fn encode_partial(&self, partial: &Self::Partial) -> Vec<u8>;

    /// Decodes a partial that [`Reduce::encode_partial`] encoded.
    ///
    /// # Errors
    /// [`ReduceError::Malformed`] or [`ReduceError::Partial`].
    fn decode_partial(&self, partial: Bytes) -> Result<Self::Partial, ReduceError>;

    /// Formats the final result as JSON text. The default is `null`.
    ///
    /// # Errors
    /// [`ReduceError::Partial`].
    fn present(&self, _whole: &Self::Partial) -> Result<String, ReduceError> {
        Ok("null".to_owned())
    }
}

/// Why a reduction failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReduceError {
    /// This node does not have the reduction.
    #[error("this node does not have {id}; it may be running an older version")]
    Unknown {
        /// The requested reduction.
        id: ReductionId,
    },
    /// The request or a partial cannot be decoded.
    #[error("cannot decode the request or a partial result of a reduction")]
    Malformed(#[from] DecodeError),
    /// A partial is not valid for this reduction.
    #[error("invalid partial result: {reason}")]
    Partial {
        /// The reason why the partial is invalid.
        reason: String,
    },
    /// The result is too large.
    #[error(
        "the result has {bytes} bytes, but the limit is {REDUCE_STATE_BYTES_MAX}; \
         reduce fewer rows at a time, or use a reduction with a smaller result"
    )]
    TooLarge {
        /// The size of the result, in bytes.
        bytes: usize,
    },
    /// A row does not fit the reduction, and the caller has not asked to skip such rows.
    #[error("the row {key:?} has no operand: {reason}")]
    Unfit {
        /// The row's key.
        key: Bytes,
        /// The reason why the row has no operand.
        reason: String,
    },
    /// The reduction failed on a row, for example because of a division by zero.
    #[error("{reason}")]
    Refused {
        /// The cause of the failure.
        reason: String,
    },
    /// An error that is returned to the caller unchanged.
    #[error(transparent)]
    Stated(RequestError),
    /// The caller has stopped waiting.
    #[error("the reduction was canceled")]
    Stopped,
    /// The deadline has passed.
    #[error("the deadline passed")]
    Late,
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<ReduceError> for RequestError {
    fn from(error: ReduceError) -> Self {
        let invalid = |reason| Self::InvalidArgument { argument: "reduction", reason };
        match error {
            ReduceError::Unfit { key, reason } => {
                Self::UnfitRow { key: String::from_utf8_lossy(&key).into_owned(), reason }
            }
            ReduceError::Unknown { .. } | ReduceError::TooLarge { .. } => {
                invalid(error.to_string())
            }
            ReduceError::Stated(error) => error,
            ReduceError::Refused { reason } => Self::InvalidQuery { reason },
            ReduceError::Malformed(source) => invalid(format!("it cannot be decoded: {source}")),
            ReduceError::Stopped | ReduceError::Late => Self::DeadlineExceeded,
            ReduceError::Store(error) => Self::Storage { reason: error.to_string() },
            ReduceError::Partial { .. } => Self::Internal { reason: error.to_string() },
        }
    }
}

#[cfg(test)]
mod tests;
