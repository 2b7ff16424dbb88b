//! What a pending call carries besides its request, from feature level 13 on.
//!
//! ```text
//! flags    u8, 1: the call is lenient, 2: a context follows
//! context  flag [trace] | flag [step] | flag [error] | results: count, each service | method | response
//! step     workflow | index | whether it is an undo | whether it is handled | response size limit
//! ```

use std::sync::Arc;

use breccia_types::Trace;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::envelope::Rejection;

const LENIENT: u8 = 1;
const HAS_CONTEXT: u8 = 2;

/// The circumstances of a pending call. A plain send without a trace has none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallContext {
    /// The trace of the request that caused the call.
    pub trace: Option<Trace>,
    /// The call's place in a workflow of its home.
    pub step: Option<StepRef>,
    /// The rejection that caused an `or_else` call or an undo.
    pub error: Option<Rejection>,
    /// The responses of the earlier steps that the call's function can read.
    pub results: Vec<StepResponse>,
}

/// Links a pending call to its [workflow](super::workflow).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepRef {
    /// The number of the workflow, which is unique within its home.
    pub workflow: u64,
    /// The position of the step in the workflow.
    pub index: usize,
    /// Whether the call is the undo of that step.
    pub is_undo: bool,
    /// Whether the workflow handles a rejection of the call, which otherwise becomes a dead letter.
    pub is_handled: bool,
    /// The maximum size of the step's response, in bytes.
    pub response_bytes_max: usize,
}

/// The response of a step that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepResponse {
    /// The full name of the service.
    pub service: String,
    /// The name of the method in the release that started the workflow.
    pub method: String,
    /// The encoded response.
    pub response: Bytes,
}

impl CallContext {
    /// The context of a call with a trace and an error, unless it has neither.
    #[must_use]
    pub fn of(trace: Option<Trace>, error: Option<Rejection>) -> Option<Arc<Self>> {
        (trace.is_some() || error.is_some())
            .then(|| Arc::new(Self { trace, error, ..Self::default() }))
    }

    /// The approximate encoded size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The bytes counted for the trace and the step.
        const OVERHEAD: usize = 48;
        let result = |it: &StepResponse| it.service.len() + it.method.len() + it.response.len();
        let error = self.error.as_ref().map_or(0, |it| it.message.len() + it.details.len());
        self.results.iter().map(result).sum::<usize>() + error + OVERHEAD
    }
}

/// Encodes the flags of a call, and its context.
pub(super) fn put(to: &mut Writer<'_>, is_lenient: bool, context: Option<&CallContext>) {
    let flags = if is_lenient { LENIENT } else { 0 };
    let Some(context) = context else { return to.put_u8(flags) };
    to.put_u8(flags | HAS_CONTEXT);
    to.put_option(context.trace, |to, trace| trace.put(to));
    to.put_option(context.step, |to, step| {
        to.put_varint(step.workflow);
        to.put_count(step.index);
        to.put_bool(step.is_undo);
        to.put_bool(step.is_handled);
        to.put_count(step.response_bytes_max);
    });
    to.put_option(context.error.as_ref(), |to, error| error.put(to));
    to.put_many(&context.results, |to, result| {
        to.put_bytes(result.service.as_bytes());
        to.put_bytes(result.method.as_bytes());
        to.put_bytes(&result.response);
    });
}

/// Decodes whether a call is lenient, and its context.
pub(super) fn take(from: &mut Reader) -> Result<(bool, Option<Arc<CallContext>>), DecodeError> {
    let flags = from.take_u8()?;
    let context = match flags & !LENIENT {
        0 => None,
        HAS_CONTEXT => Some(Arc::new(CallContext {
            trace: from.take_option(Trace::take)?,
            step: from.take_option(take_step)?,
            error: from.take_option(Rejection::take)?,
            results: from.take_many(3, |from| {
                let (service, method) = (from.take_text()?, from.take_text()?);
                Ok(StepResponse { service, method, response: from.take_bytes()? })
            })?,
        })),
        _ => return Err(from.unknown("flags of a pending call", flags)),
    };
    Ok((flags & LENIENT != 0, context))
}

fn take_step(from: &mut Reader) -> Result<StepRef, DecodeError> {
    Ok(StepRef {
        workflow: from.take_varint()?,
        index: from.take_number()?,
        is_undo: from.take_bool()?,
        is_handled: from.take_bool()?,
        response_bytes_max: from.take_number()?,
    })
}
