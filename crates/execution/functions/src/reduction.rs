//! Reduce functions as reductions: the request that is sent to every shard, and how partial results
//! are combined on the way back.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use breccia_shard::reduce::{AnyReduce, ReduceError, Reductions, Rows};
use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::reduce::Misfits;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Function, FunctionKind, ReductionId, RequestError, Table, TableKind};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::modules::Modules;
use crate::service::{FunctionVersion, presented};
use crate::{Batch, FunctionError, Reducer};

/// The id of this reduction.
pub const REDUCTION_ID: ReductionId = ReductionId::new(5);

const FORMAT: u8 = 1;

/// Adds the reduction that runs functions to `reductions`. `modules` is the node's cache of
/// compiled modules.
#[must_use]
pub fn with_functions(reductions: Reductions, modules: Arc<Modules>) -> Reductions {
    reductions.with_decoder(REDUCTION_ID, move |request| {
        let (request, modules) = (Request::decode(request)?, Arc::clone(&modules));
        Ok(Box::new(ByFunction { request, modules }))
    })
}

/// The request: `format u8 | head, JSON | argument`.
pub(crate) struct Request {
    head: Head,
    arg: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Head {
    function: FunctionVersion,
    /// The table's kind, as its name.
    kind: String,
}

impl Request {
    /// The reduction of a table's rows by a function.
    ///
    /// # Errors
    /// [`RequestError::WrongFunctionKind`].
    pub(crate) fn new(
        function: &Function,
        table: &Table,
        arg: Bytes,
    ) -> Result<Self, RequestError> {
        if function.kind != FunctionKind::Reduce {
            let (name, kind) = (function.name.clone(), function.kind);
            let needed = FunctionKind::Reduce;
            return Err(RequestError::WrongFunctionKind { name, kind, needed });
        }
        let kind = table.options.kind.to_string();
        Ok(Self { head: Head { function: function.into(), kind }, arg })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        let mut to = Writer::new(&mut out);
        // Serialization cannot fail, because all map keys are strings.
        to.put_bytes(&serde_json::to_vec(&self.head).unwrap_or_default());
        to.put_bytes(&self.arg);
        out.into()
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, FORMAT)?;
        let at = from.position();
        let head = serde_json::from_slice(&from.take_bytes()?)
            .map_err(|_| DecodeError::OutOfRange { at })?;
        let arg = from.take_bytes()?;
        from.finish()?;
        Ok(Self { head, arg })
    }
}

/// A reduction by a function. A partial is a state, as the function writes it.
struct ByFunction {
    request: Request,
    modules: Arc<Modules>,
}

impl ByFunction {
    fn reducer(&self) -> Result<Reducer, ReduceError> {
        let function = &self.request.head.function;
        let module = self.modules.load(function).map_err(ReduceError::Stated)?;
        let reducer = module.reducer(&function.limits, self.request.arg.clone());
        reducer.map_err(|error| self.stated(&error))
    }

    fn stated(&self, error: &FunctionError) -> ReduceError {
        ReduceError::Stated(self.request.head.function.failed(error))
    }
}

impl AnyReduce for ByFunction {
    fn name(&self) -> &'static str {
        "function"
    }

    /// User-defined code may be slow.
    fn combines_at_once(&self) -> bool {
        false
    }

    fn partial_bytes(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError> {
        let mut steps = Steps {
            by: self,
            reducer: self.reducer()?,
            state: Bytes::new(),
            misfits: rows.misfits(),
            deadline: rows.stop().deadline,
            skipped: 0,
        };
        let mut batch = Batch::default();
        let mut failure = None;
        let kind: TableKind = self
            .request
            .head
            .kind
            .parse()
            .map_err(|error| ReduceError::Stated(RequestError::from(error)))?;
        rows.visit_shown_while(|row| {
            let value = presented(&kind, row.value).map_err(|error| self.stated(&error));
            let stepped = value.and_then(|value| {
                batch.push(row.key, &value);
                if batch.is_full() {
                    steps.add(&batch)?;
                    batch.clear();
                }
                Ok(())
            });
            failure = stepped.err();
            Ok(if failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if let Some(error) = failure {
            return Err(error);
        }
        if !batch.is_empty() || steps.state.is_empty() {
            steps.add(&batch)?;
        }
        rows.count_skipped(steps.skipped);
        bounded(steps.state)
    }

    fn combine_bytes(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError> {
        let combined = self.reducer()?.combine(&left, &right);
        bounded(combined.map_err(|error| self.stated(&error))?)
    }

    fn present_bytes(&self, whole: Bytes) -> Result<String, ReduceError> {
        let shown = self.reducer()?.present(&whole).map_err(|error| self.stated(&error))?;
        let text = String::from_utf8_lossy(&shown);
        Ok(match serde_json::from_str::<serde::de::IgnoredAny>(&text) {
            Ok(_) => text.into_owned(),
            Err(_) => serde_json::Value::String(text.into_owned()).to_string(),
        })
    }
}

/// The state of a function over the rows of one shard.
struct Steps<'b> {
    by: &'b ByFunction,
    reducer: Reducer,
    state: Bytes,
    misfits: Misfits,
    deadline: Instant,
    skipped: u64,
}

impl Steps<'_> {
    /// Adds rows to the state. If the function fails, it gets them again one by one, which
    /// identifies the rows at fault.
    fn add(&mut self, batch: &Batch) -> Result<(), ReduceError> {
        if self.step(batch)?.is_none() {
            return Ok(());
        }
        let mut single = Batch::default();
        // No row is at fault if the function also fails without one.
        if let Some(error) = self.step(&single)? {
            return Err(self.by.stated(&error));
        }
        for (key, value) in batch.rows() {
            if Instant::now() >= self.deadline {
                return Err(ReduceError::Late);
            }
            single.clear();
            single.push(key, value);
            let Some(error) = self.step(&single)? else { continue };
            if self.misfits == Misfits::Refuse {
                let reason = self.by.request.head.function.failed(&error).to_string();
                return Err(ReduceError::Unfit { key: Bytes::copy_from_slice(key), reason });
            }
            self.skipped += 1;
        }
        Ok(())
    }

    /// Calls the function once. Returns its error if a row can have caused it.
    fn step(&mut self, batch: &Batch) -> Result<Option<FunctionError>, ReduceError> {
        match self.reducer.step(&self.state, batch) {
            Ok(state) => {
                self.state = state;
                Ok(None)
            }
            Err(error @ (FunctionError::Failed { .. } | FunctionError::Trapped { .. })) => {
                // An instance that failed may be in any state.
                self.reducer = self.by.reducer()?;
                Ok(Some(error))
            }
            Err(error) => Err(self.by.stated(&error)),
        }
    }
}

fn bounded(state: Bytes) -> Result<Bytes, ReduceError> {
    match state.len() <= REDUCE_STATE_BYTES_MAX {
        true => Ok(state),
        false => Err(ReduceError::TooLarge { bytes: state.len() }),
    }
}
