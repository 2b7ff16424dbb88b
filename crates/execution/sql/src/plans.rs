//! Caches the plans of recent queries, so that a node plans each query once for all its shards.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use breccia_functions::Modules;
use datafusion::prelude::SessionConfig;
use parking_lot::Mutex;

use crate::cut::StagePlan;
use crate::limits::{BATCH_ROWS, PLAN_QUERY_BYTES_MAX, PLAN_TEXT_BYTES_MAX, PLANS_KEPT};

/// A query as this node has planned it.
pub(crate) struct QueryPlan {
    pub(crate) stages: Vec<StagePlan>,
    pub(crate) config: SessionConfig,
}

/// The cache slot of a plan. The thread that creates the plan holds the lock, and others wait.
pub(crate) type Place = Arc<Mutex<Option<QueryPlan>>>;

struct Kept {
    query: Vec<u8>,
    /// Tells the nodes of one process apart.
    modules: Weak<Modules>,
    place: Place,
}

static KEPT: Mutex<VecDeque<Kept>> = Mutex::new(VecDeque::new());

/// The place for the plan of an encoded query.
pub(crate) fn place_of(query: Vec<u8>, modules: &Arc<Modules>) -> Place {
    let (mut kept, modules) = (KEPT.lock(), Arc::downgrade(modules));
    if let Some(known) = kept.iter().find(|it| it.query == query && it.modules.ptr_eq(&modules)) {
        return Arc::clone(&known.place);
    }
    let place = Place::default();
    let is_long = |plan: &QueryPlan| {
        let text_bytes: usize = plan.stages.iter().map(|stage| stage.text_bytes).sum();
        // The text shows only the start of binary constants, but those make batches short.
        text_bytes > PLAN_TEXT_BYTES_MAX || plan.config.batch_size() < BATCH_ROWS
    };
    let is_large = |it: &Kept| {
        it.query.len() > PLAN_QUERY_BYTES_MAX
            || it.place.try_lock().is_some_and(|plan| plan.as_ref().is_some_and(is_long))
    };
    // A query that is still running here needs its plan for each of its requests.
    kept.retain(|it| Arc::strong_count(&it.place) > 1 || !is_large(it));
    kept.truncate(PLANS_KEPT - 1);
    kept.push_front(Kept { query, modules, place: Arc::clone(&place) });
    place
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_with_long_constants_goes_with_the_next_query() {
        let modules = Arc::default();
        for (query, batch_rows) in [(1, BATCH_ROWS), (2, 1), (3, BATCH_ROWS)] {
            let config = SessionConfig::new().with_batch_size(batch_rows);
            *place_of(vec![query], &modules).lock() = Some(QueryPlan { stages: vec![], config });
        }
        let is_kept = |query| place_of(vec![query], &modules).lock().is_some();
        assert_eq!([1, 2, 3].map(is_kept), [true, false, true]);
    }
}
