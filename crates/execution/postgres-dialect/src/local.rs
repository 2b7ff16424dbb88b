//! The row executor, which runs small statements and queries that read no user table.
//!
//! Every column of the statement has one register. A producer loads a row into the registers and
//! calls its consumer, so correlated and lateral references need no special treatment. Joins are
//! nested loops whose inner sides are looked up or indexed, and any stored result is reused for as
//! long as the registers that it depends on keep their values.
//!
//! The interpreter is synchronous. It gets the rows of user tables in `rounds`.

mod reads;

mod bounds;
mod path;
mod plan;
mod planner;
mod semijoin;
mod suitability;

mod answers;
mod rounds;

mod counts;
mod explain;

mod machine;
mod memory;

mod query;
mod select;

mod join;
mod scan;
mod table;

mod cte;
mod frame;
mod group;
mod index;
mod subquery;
mod window;

use breccia_postgres_values::{Result, Value};

pub use self::explain::explain;
pub(crate) use self::index::have_same_keys;
use self::machine::{Halt, Machine, finish};
use self::planner::Plans;
pub(crate) use self::rounds::Plan;
pub use self::rounds::{Executed, execute, first_reads};
use crate::{Analyzed, Scope};

/// The memory and time that a query may use.
pub trait Budget {
    /// Reserves memory, or fails if the query may not use that much more.
    fn charge(&self, bytes: usize) -> Result<()>;

    /// Returns memory that `charge` reserved.
    fn release(&self, bytes: usize);

    /// Fails if the query was canceled or has timed out. Called for every row, so it must be cheap.
    fn check(&self) -> Result<()>;
}

/// Returns whether [`run`] supports the query. Other queries are offered to [`execute`].
pub fn can_run(analyzed: &Analyzed) -> bool {
    analyzed.tables.is_empty() && {
        let mut survey = reads::Survey::default();
        survey.query(&analyzed.query);
        !survey.needs_engine()
    }
}

/// Runs the query on the calling thread, and returns its rows. Everything that was charged is
/// released on return, so a caller that keeps the rows must charge them itself.
pub fn run(
    analyzed: &Analyzed,
    parameters: &[Value],
    scope: &Scope<'_>,
    budget: &dyn Budget,
) -> Result<Vec<Vec<Value>>> {
    let plans = Plans::new(&analyzed.query, false, budget)?;
    let machine = Machine::new(&plans, parameters, *scope, budget);
    Ok(machine.collect(&analyzed.query, usize::MAX)?.rows)
}

/// Like [`run`], but passes each row to `emit` instead of keeping it.
pub fn stream(
    analyzed: &Analyzed,
    parameters: &[Value],
    scope: &Scope<'_>,
    budget: &dyn Budget,
    emit: &mut dyn FnMut(Vec<Value>) -> Result<()>,
) -> Result<()> {
    let plans = Plans::new(&analyzed.query, false, budget)?;
    let machine = Machine::new(&plans, parameters, *scope, budget);
    finish(machine.query(&analyzed.query, &mut |row| emit(row).map_err(Halt::Failed)))
}
