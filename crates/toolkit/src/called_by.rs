//! Who has made the call that a function serves.

use breccia_node::Node;
use breccia_types::Level;

tokio::task_local! {
    static CALLED_BY: CalledBy;
}

/// Who has made a call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CalledBy {
    /// Somebody who has not signed in, where that is allowed.
    #[default]
    Anonymous,
    /// The user of this name.
    User(String),
    /// A function of this program: it is a call for later, or one between methods.
    Service,
}

/// Who has made the call that this function serves. Threads and tasks that it starts are not told.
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
    /// The user's name, if it is one.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        if let Self::User(name) = self { Some(name) } else { None }
    }

    /// Runs something for which this is the [`caller`], such as a call in a test with
    /// [`Alone`](crate::Alone).
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        CALLED_BY.sync_scope(self.clone(), work)
    }

    pub(crate) fn run_async<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CALLED_BY.scope(self, work)
    }

    /// A service, once all nodes can be told so.
    pub(crate) fn service_at(node: &Node) -> Self {
        if node.cluster_level() >= Level::ACCESS_CONTROL { Self::Service } else { Self::Anonymous }
    }
}
