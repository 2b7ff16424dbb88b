//! Passes stuck and crashed methods to the node, which reports them to operators.

use std::sync::Arc;

use breccia_node::{MethodHealth, Node};

use crate::isolation::Fault;
use crate::registry::Registry;

pub(crate) fn register(node: &Node, registry: &Arc<Registry>) {
    let registry = Arc::downgrade(registry);
    node.reports().monitor_methods(Box::new(move || {
        let faults = registry.upgrade().map(|registry| registry.isolation.faults());
        faults.into_iter().flatten().map(health_of).collect()
    }));
}

fn health_of(fault: Fault) -> MethodHealth {
    MethodHealth {
        service: fault.service,
        method: fault.method,
        stuck_calls: fault.stuck_calls,
        longest_seconds: fault.longest_seconds,
        is_exhausted: fault.is_exhausted,
        crashed_threads: fault.crashed_threads,
        disabled: fault.disabled,
    }
}
