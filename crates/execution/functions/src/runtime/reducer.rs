//! A running instance of a reduce function.

use breccia_types::{FunctionKind, FunctionLimits};
use bytes::Bytes;

use super::abi::Batch;
use super::engine::Ticking;
use super::host::State;
use super::instance::Running;
use super::module::{COMBINE, Module, PRESENT, STEP};
use crate::FunctionError;

/// A running instance of a reduce function. All its data is in the states that it returns, so the
/// instance is replaced once its memory has grown large. A function therefore does not have to free
/// memory.
pub struct Reducer {
    module: Module,
    limits: FunctionLimits,
    arg: Bytes,
    running: Running,
}

impl Module {
    /// Instantiates a reduce function with an argument.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn reducer(&self, limits: &FunctionLimits, arg: Bytes) -> Result<Reducer, FunctionError> {
        self.check_kind(FunctionKind::Reduce)?;
        let _ticking = Ticking::start()?;
        let running = started(self, limits)?;
        Ok(Reducer { module: self.clone(), limits: *limits, arg, running })
    }
}

impl Reducer {
    /// The limits of each call.
    pub(crate) const fn limits(&self) -> &FunctionLimits {
        &self.limits
    }

    /// Whether the instance uses so much memory that the next call replaces it.
    pub(crate) fn is_swollen(&self) -> bool {
        self.running.memory_bytes() > self.limits.memory_bytes / 2
    }

    /// Adds rows to a state. The initial state is empty.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn step(&mut self, state: &[u8], rows: &Batch) -> Result<Bytes, FunctionError> {
        let arg = self.arg.clone();
        self.call(STEP, &[state, rows.encoded(), &arg])
    }

    /// Combines two states.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn combine(&mut self, left: &[u8], right: &[u8]) -> Result<Bytes, FunctionError> {
        self.call(COMBINE, &[left, right])
    }

    /// Returns the readable form of a state.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn present(&mut self, state: &[u8]) -> Result<Bytes, FunctionError> {
        self.call(PRESENT, &[state])
    }

    fn call(&mut self, entry: &str, inputs: &[&[u8]]) -> Result<Bytes, FunctionError> {
        let _ticking = Ticking::start()?;
        if self.is_swollen() {
            self.running = started(&self.module, &self.limits)?;
        }
        self.running.call(entry, inputs)
    }
}

fn started(module: &Module, limits: &FunctionLimits) -> Result<Running, FunctionError> {
    Running::start(module, State::new(FunctionKind::Reduce, *limits, 0))
}
