//! The registry of reductions, which nodes look up by id and run on encoded data.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::wire::DecodeError;
use breccia_types::{ReductionId, TableId};
use bytes::Bytes;

use super::{Count, CountExpiring, MergeStates, Operands, Reduce, ReduceError, Rows};
use crate::executor::Executor;

/// A reduction whose inputs and outputs are bytes prefixed with the version of their encoding.
pub trait AnyReduce: Send + Sync {
    /// See [`Reduce::NAME`].
    fn name(&self) -> &'static str;

    /// See [`Reduce::combines_at_once`].
    fn combines_at_once(&self) -> bool;

    /// See [`Reduce::is_brief`].
    #[doc(hidden)]
    fn is_brief(&self) -> bool {
        false
    }

    /// See [`Reduce::reads_previous_copy`].
    #[doc(hidden)]
    fn reads_previous_copy(&self, _table: TableId) -> bool {
        false
    }

    /// The executor of a reduction that must not run on the node's shared threads.
    #[doc(hidden)]
    fn executor(&self) -> Option<Executor> {
        None
    }

    /// Runs [`Reduce::partial`] and encodes the result.
    ///
    /// # Errors
    /// The errors of [`Reduce::partial`], and [`ReduceError::TooLarge`].
    fn partial_bytes(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError>;

    /// Runs [`Reduce::combine`] on encoded partials.
    ///
    /// # Errors
    /// The errors of [`Reduce::combine`], [`ReduceError::Malformed`] and [`ReduceError::TooLarge`].
    fn combine_bytes(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError>;

    /// Runs [`Reduce::present`] on an encoded partial.
    ///
    /// # Errors
    /// The errors of [`Reduce::present`], and [`ReduceError::Malformed`].
    fn present_bytes(&self, whole: Bytes) -> Result<String, ReduceError>;
}

impl<R: Reduce> AnyReduce for R {
    fn name(&self) -> &'static str {
        R::NAME
    }

    fn combines_at_once(&self) -> bool {
        Reduce::combines_at_once(self)
    }

    fn is_brief(&self) -> bool {
        Reduce::is_brief(self)
    }

    fn reads_previous_copy(&self, table: TableId) -> bool {
        Reduce::reads_previous_copy(self, table)
    }

    fn partial_bytes(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError> {
        let partial = self.partial(rows)?;
        bounded(versioned(R::VERSION, &self.encode_partial(&partial)))
    }

    fn combine_bytes(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError> {
        let (left, right) = (decode_partial(self, left)?, decode_partial(self, right)?);
        let both = self.combine(left, right)?;
        bounded(versioned(R::VERSION, &self.encode_partial(&both)))
    }

    fn present_bytes(&self, whole: Bytes) -> Result<String, ReduceError> {
        self.present(&decode_partial(self, whole)?)
    }
}

/// Encodes a request for [`Reductions::decode`].
pub fn encode_request<R: Reduce>(request: &R) -> Bytes {
    versioned(R::VERSION, &request.encode())
}

/// Decodes a partial that nodes have returned.
///
/// # Errors
/// [`ReduceError::Malformed`] or [`ReduceError::Partial`].
pub fn decode_partial<R: Reduce>(reduction: &R, bytes: Bytes) -> Result<R::Partial, ReduceError> {
    reduction.decode_partial(unversioned(R::VERSION, bytes)?)
}

type Decode = Arc<dyn Fn(Bytes) -> Result<Box<dyn AnyReduce>, ReduceError> + Send + Sync>;

/// The reductions of a node, by id. All nodes of a cluster should have the same reductions.
#[derive(Clone)]
pub struct Reductions(Arc<BTreeMap<ReductionId, Decode>>);

impl Default for Reductions {
    /// The built-in reductions: [`Count`], [`CountExpiring`], [`Operands`] and [`MergeStates`].
    fn default() -> Self {
        let counts = Self(Arc::default()).with::<Count>().with::<CountExpiring>();
        counts.with::<Operands>().with::<MergeStates>()
    }
}

impl Reductions {
    /// Adds a reduction. If two have the same id, the later one wins.
    #[must_use]
    pub fn with<R: Reduce>(self) -> Self {
        self.with_decoder(R::ID, |bytes| {
            let request = unversioned(R::VERSION, bytes)?;
            Ok(Box::new(R::decode(request)?))
        })
    }

    /// Adds a reduction whose decoder needs more than the request, such as state that is shared
    /// within this node.
    #[must_use]
    pub fn with_decoder(
        self,
        id: ReductionId,
        decode: impl Fn(Bytes) -> Result<Box<dyn AnyReduce>, ReduceError> + Send + Sync + 'static,
    ) -> Self {
        let mut reductions = self.0.as_ref().clone();
        reductions.insert(id, Arc::new(decode));
        Self(Arc::new(reductions))
    }

    /// Decodes a request into its reduction.
    ///
    /// # Errors
    /// [`ReduceError::Unknown`] or [`ReduceError::Malformed`].
    pub fn decode(
        &self,
        id: ReductionId,
        request: Bytes,
    ) -> Result<Box<dyn AnyReduce>, ReduceError> {
        let decode = self.0.get(&id).ok_or(ReduceError::Unknown { id })?;
        decode(request)
    }
}

fn versioned(version: u8, bytes: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(bytes.len() + 1);
    out.push(version);
    out.extend_from_slice(bytes);
    out.into()
}

/// Strips the version byte from an encoding, and checks that it equals `known`.
///
/// # Errors
/// [`DecodeError`].
pub fn unversioned(known: u8, bytes: Bytes) -> Result<Bytes, DecodeError> {
    match bytes.first() {
        Some(version) if *version == known => Ok(bytes.slice(1..)),
        Some(version) => Err(DecodeError::UnknownVersion { version: *version }),
        None => Err(DecodeError::Truncated { at: 0, needed: 1 }),
    }
}

fn bounded(bytes: Bytes) -> Result<Bytes, ReduceError> {
    match bytes.len() <= REDUCE_STATE_BYTES_MAX {
        true => Ok(bytes),
        false => Err(ReduceError::TooLarge { bytes: bytes.len() }),
    }
}
