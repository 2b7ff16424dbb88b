//! The identity of the caller that a function is serving.

tokio::task_local! {
    static CALLED_BY: CalledBy;
}

/// The identity of a caller.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CalledBy {
    /// A client that has not signed in, in a cluster that allows this.
    #[default]
    Anonymous,
    /// The signed-in user with this name.
    User(String),
    /// A function of this program, through a scheduled call or a call between methods.
    Service,
}

/// Returns the caller that the current function is serving. Threads and tasks that the function
/// starts do not inherit the caller.
///
/// ```
/// use breccia_toolkit::{CalledBy, caller};
///
/// let is_anna = || caller().user() == Some("anna");
/// assert!(CalledBy::User("anna".to_owned()).run(is_anna) && !is_anna());
/// ```
#[must_use]
pub fn caller() -> CalledBy {
    CALLED_BY.try_with(CalledBy::clone).unwrap_or_default()
}

impl CalledBy {
    /// The user's name, if the caller is a signed-in user.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        if let Self::User(name) = self { Some(name) } else { None }
    }

    /// Runs `work` with this identity as the [`caller`], for example in a test with
    /// [`Alone`](crate::Alone).
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        CALLED_BY.sync_scope(self.clone(), work)
    }

    pub(crate) fn run_async<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CALLED_BY.scope(self, work)
    }
}
