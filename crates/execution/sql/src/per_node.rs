//! State that the stages and the queries of one node share.

use std::sync::{Arc, Weak};

use breccia_functions::Modules;
use parking_lot::Mutex;

/// One value for each node in the process. Stages and [`Sql`](crate::Sql) are created separately, so
/// both identify their node by its set of modules.
pub(crate) struct PerNode<T>(Mutex<Vec<(Weak<Modules>, Arc<T>)>>);

impl<T> PerNode<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the value of the node that has these modules, and creates it on the first call.
    pub(crate) fn get(&self, modules: &Arc<Modules>, create: impl FnOnce() -> Arc<T>) -> Arc<T> {
        let (mut nodes, modules) = (self.0.lock(), Arc::downgrade(modules));
        if let Some((_, value)) = nodes.iter().find(|(known, _)| known.ptr_eq(&modules)) {
            return Arc::clone(value);
        }
        nodes.retain(|(known, _)| known.strong_count() > 0);
        let value = create();
        nodes.push((modules, Arc::clone(&value)));
        value
    }
}
