//! A row interpreter for queries that read no user table.

/// The memory and time that a query may use.
pub trait Budget {
    /// Reserves memory, or fails if the query may not use that much more.
    fn charge(&self, bytes: usize) -> Result<()>;

    /// Returns memory that `charge` reserved.
    fn release(&self, bytes: usize);

    /// Fails if the query was canceled or has timed out. Called for every row, so it must be cheap.
    fn check(&self) -> Result<()>;
}

/// Returns whether [`run`] supports the query. Other queries must be translated.
pub fn can_run(analyzed: &Analyzed) -> bool {
    todo!()
}

/// Runs the query on the calling thread, and returns its rows. Everything that was charged is
/// released on return, so a caller that keeps the rows must charge them itself.
pub fn run(
    analyzed: &Analyzed,
    parameters: &[Value],
    scope: &Scope<'_>,
    budget: &dyn Budget,
) -> Result<Vec<Vec<Value>>> {
    todo!()
}
