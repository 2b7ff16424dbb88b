//! A reduce function as an aggregate over groups of rows that the caller forms.

use std::sync::Arc;

use breccia_types::RequestError;
use bytes::Bytes;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::modules::Modules;
use crate::service::FunctionVersion;
use crate::{Batch, FunctionError, Reducer};

/// A version of a reduce function, to be called for any number of groups.
#[derive(Clone)]
pub struct Aggregate {
    function: FunctionVersion,
    modules: Arc<Modules>,
}

impl std::fmt::Debug for Aggregate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Aggregate").field(&self.function).finish()
    }
}

impl Aggregate {
    /// Creates an aggregate from a function and the node's cache of modules.
    #[must_use]
    pub const fn new(function: FunctionVersion, modules: Arc<Modules>) -> Self {
        Self { function, modules }
    }

    /// Adds rows, as keys and values, to a state. The state is `None` before the first row.
    ///
    /// # Errors
    /// [`RequestError::FunctionFailed`], or an error from loading the module.
    pub fn step<'r>(
        &self,
        state: Option<Bytes>,
        rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<Option<Bytes>, RequestError> {
        self.with(|reducer| {
            let (mut state, mut batch) = (state, Batch::default());
            let step = |reducer: &mut Reducer, state: &mut Option<Bytes>, batch: &Batch| {
                *state = Some(reducer.step(state.as_deref().unwrap_or_default(), batch)?);
                Ok(())
            };
            for (key, value) in rows {
                batch.push(key, value);
                if batch.is_full() {
                    step(reducer, &mut state, &batch)?;
                    batch.clear();
                }
            }
            if !batch.is_empty() {
                step(reducer, &mut state, &batch)?;
            }
            Ok(state)
        })
    }

    /// Combines two states.
    ///
    /// # Errors
    /// As [`Aggregate::step`].
    pub fn combine(&self, left: &[u8], right: &[u8]) -> Result<Bytes, RequestError> {
        self.with(|reducer| reducer.combine(left, right))
    }

    /// Returns the readable form of a state.
    ///
    /// # Errors
    /// As [`Aggregate::step`].
    pub fn present(&self, state: &[u8]) -> Result<Bytes, RequestError> {
        self.with(|reducer| reducer.present(state))
    }

    fn with<T>(
        &self,
        call: impl FnOnce(&mut Reducer) -> Result<T, FunctionError>,
    ) -> Result<T, RequestError> {
        aside(|| {
            let (digest, limits) = (self.function.digest, self.function.limits());
            let mut reducer = match self.modules.take_idle(digest, limits) {
                Some(reducer) => reducer,
                None => {
                    let module = self.modules.load(&self.function)?;
                    let started = module.reducer(limits, Bytes::new());
                    started.map_err(|error| self.function.failed(&error))?
                }
            };
            let done = call(&mut reducer).map_err(|error| self.function.failed(&error))?;
            // An instance that failed may be in any state, so it is not reused.
            self.modules.keep_idle(digest, reducer);
            Ok(done)
        })
    }
}

/// Runs a call that may be slow without blocking other tasks.
fn aside<T>(call: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(call),
        _ => call(),
    }
}
