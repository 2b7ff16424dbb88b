//! Charges the results of scalar functions to the query that the current thread is working for.
//!
//! DataFusion passes no context to a function, and the shards of a node share one plan, so the
//! account is kept in a thread-local variable.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::{Result, exec_err};

use super::{Account, Charge};

thread_local! {
    static SCOPE: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

struct Scope {
    account: Arc<Account>,
    /// The results computed for the current batch; `None` where they are not tracked.
    results: Option<Vec<Charge>>,
}

/// Restores the enclosing scope, also after a panic.
struct Enclosing(Option<Scope>);

impl Drop for Enclosing {
    fn drop(&mut self) {
        SCOPE.set(self.0.take());
    }
}

/// Charges the functions that `work` calls to an account, until it returns.
pub(crate) fn within<T>(account: &Arc<Account>, work: impl FnOnce() -> T) -> T {
    // An operator that polls its input has finished with the previous batch.
    release();
    let scope = Scope { account: Arc::clone(account), results: Some(Vec::new()) };
    let _enclosing = Enclosing(SCOPE.replace(Some(scope)));
    work()
}

/// Sets the account for calls on this thread outside any scope, as in the tasks that a sort spawns.
/// They are charged only while they run.
pub(crate) fn set_default(account: Arc<Account>) {
    SCOPE.set(Some(Scope { account, results: None }));
}

/// Reserves memory for the result of a function.
pub(crate) fn charge(bytes: usize) -> Result<Option<Charge>> {
    let account = SCOPE.with_borrow(|scope| scope.as_ref().map(|it| Arc::clone(&it.account)));
    account.map(|account| account.charge(bytes)).transpose()
}

/// Fails if the query that this thread is working for has been canceled.
pub(crate) fn check_cancelled() -> Result<()> {
    if SCOPE.with_borrow(|scope| scope.as_ref().is_some_and(|it| it.account.is_cancelled())) {
        return exec_err!("the query was canceled");
    }
    Ok(())
}

/// Keeps a charge until the current batch is finished.
pub(crate) fn keep(charge: Charge) {
    with_results(|results| results.push(charge));
}

/// Releases the charges of the current batch.
pub(crate) fn release() {
    with_results(Vec::clear);
}

fn with_results(change: impl FnOnce(&mut Vec<Charge>)) {
    SCOPE.with_borrow_mut(|scope| scope.as_mut().and_then(|it| it.results.as_mut()).map(change));
}
