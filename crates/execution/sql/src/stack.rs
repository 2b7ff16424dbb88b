//! A large stack for planning, which recurses over expressions and operators.

use std::thread;

use datafusion::common::{Result, exec_datafusion_err};

/// The stack of a thread that plans, in bytes.
const PLANNING_STACK_BYTES: usize = 64 << 20;

/// Runs `work`, which may recurse deeply, on a thread with a large stack, and waits for it.
pub(crate) fn on_large_stack<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(PLANNING_STACK_BYTES);
        let working = thread.name("sql-plan".to_owned()).spawn_scoped(scope, work);
        let working = working
            .map_err(|error| exec_datafusion_err!("cannot start the planner thread: {error}"))?;
        working.join().unwrap_or_else(|_| Err(exec_datafusion_err!("planning panicked")))
    })
}
