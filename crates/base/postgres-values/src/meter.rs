//! Lets the caller of a computation limit its temporary memory, and stop it.
//!
//! The meter belongs to the thread, so that every parser and routine reaches it without a further
//! argument. Outside [`run`], nothing is limited.

use std::cell::RefCell;
use std::sync::Arc;

use crate::{Error, Result, Value};

/// The memory that a computation may use without a grant.
const FREE_BYTES: usize = 64 << 10;
/// Smaller temporary values are not reported.
pub(crate) const LARGE_BYTES: usize = 16 << 10;
/// A computation that needs no more memory is checked for cancellation after this many reports.
const REPORTS_PER_CHECK: usize = 16;

thread_local! {
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
}

/// Reserves this many bytes in total, or fails if the computation must stop. It may block, but it
/// must not compute values.
pub type Grant = Box<dyn FnMut(usize) -> Result<()>>;

struct Meter {
    grant: Grant,
    granted_bytes: usize,
    held_bytes: usize,
    reports: usize,
    failure: Option<Error>,
}

/// Restores the thread's previous meter, even after a panic.
struct Previous(Option<Meter>);

/// Memory that counts until this is dropped.
#[derive(Debug, Default)]
pub struct Hold {
    bytes: usize,
}

/// Runs `work` with a meter.
///
/// # Errors
/// The first failure of `grant`, even if `work` has ignored it.
pub fn run<T>(grant: Grant, work: impl FnOnce() -> T) -> Result<T> {
    let meter = Meter { grant, granted_bytes: 0, held_bytes: 0, reports: 0, failure: None };
    let _previous = Previous(METER.replace(Some(meter)));
    let output = work();
    METER.take().and_then(|meter| meter.failure).map_or(Ok(output), Err)
}

/// Fails if the computation must stop. The failure can come a few calls late.
pub fn check() -> Result<()> {
    report(0, 0)
}

/// Reports memory that the current step needs.
pub fn need(bytes: usize) -> Result<()> {
    report(0, bytes)
}

/// Reports memory that is in use until the computation ends.
pub fn retain(bytes: usize) -> Result<()> {
    report(bytes, 0)
}

/// Reports an operand that is kept while others are computed. A shared value counts for its owner.
pub fn hold(value: &Value) -> Result<Hold> {
    let owners = match value {
        Value::Text(text) => Arc::strong_count(text),
        Value::Bytes(bytes) => Arc::strong_count(bytes),
        Value::Array(items) => Arc::strong_count(items),
        Value::Record(fields) => Arc::strong_count(fields),
        _ => 0,
    };
    let mut hold = Hold::default();
    if owners == 1 {
        hold.grow_to(value.size_bytes())?;
    }
    Ok(hold)
}

fn report(held_bytes: usize, temporary_bytes: usize) -> Result<()> {
    METER.with_borrow_mut(|meter| {
        let Some(meter) = meter else { return Ok(()) };
        meter.reports += 1;
        meter.held_bytes = meter.held_bytes.saturating_add(held_bytes);
        let bytes = meter.held_bytes.saturating_add(temporary_bytes);
        let grows = bytes > meter.granted_bytes.max(FREE_BYTES);
        if grows {
            meter.granted_bytes = bytes.saturating_add(FREE_BYTES);
        }
        if meter.failure.is_none() && (grows || meter.reports.is_multiple_of(REPORTS_PER_CHECK)) {
            meter.failure = (meter.grant)(meter.granted_bytes).err();
        }
        meter.failure.clone().map_or(Ok(()), Err)
    })
}

impl Hold {
    /// Raises the held memory to `bytes`.
    pub fn grow_to(&mut self, bytes: usize) -> Result<()> {
        if bytes <= self.bytes.max(LARGE_BYTES) {
            return Ok(());
        }
        retain(bytes - std::mem::replace(&mut self.bytes, bytes))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.bytes > 0 {
            METER.with_borrow_mut(|meter| {
                if let Some(meter) = meter {
                    meter.held_bytes = meter.held_bytes.saturating_sub(self.bytes);
                }
            });
        }
    }
}

impl Drop for Previous {
    fn drop(&mut self) {
        METER.set(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, Type, text};

    fn below(limit: usize) -> Grant {
        Box::new(move |bytes| if bytes < limit { Ok(()) } else { Err(Error::internal("stop")) })
    }

    #[test]
    fn operands_count_while_they_are_held_and_a_failure_cannot_be_ignored() {
        let value = Value::from("x".repeat(600_000));
        assert!(run(below(1 << 20), || (0..3).for_each(|_| drop(hold(&value)))).is_ok());
        assert!(run(below(1 << 20), || drop([hold(&value), hold(&value)])).is_err());
        assert!(need(usize::MAX).is_ok());
    }

    #[test]
    fn a_list_of_long_numbers_stops_before_its_end() {
        let items = "1e20000,".repeat(100);
        for (ty, input) in
            [(Type::NUMERIC.array(), format!("{{{items}1}}")), (Type::JSONB, format!("[{items}1]"))]
        {
            let parse = || assert!(text::parse(&input, ty, &Context::default()).is_err());
            assert!(run(below(0), parse).is_err());
        }
    }
}
