//! The in-memory state of route methods, for each shard that this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_router::LocalError;
use breccia_types::limits::ROUTE_BYTES_MAX;
use breccia_types::{RequestError, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Owns a route method's state for one shard, and serves requests from it.
pub(crate) type RouteHandler =
    Arc<dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, RequestError>> + Send + Sync>;

/// One route method's state for one term in which this node leads a shard.
pub(crate) struct Tenure {
    /// The shard's Raft term. No two leaders have the same term.
    term: u64,
    answer: RouteHandler,
    ended: CancellationToken,
}

impl Tenure {
    /// Serves a request, unless the tenure ends first.
    pub(crate) async fn answer(&self, request: Bytes) -> Result<Bytes, LocalError> {
        let answering = (self.answer)(request);
        match self.ended.run_until_cancelled(answering).await {
            Some(Ok(answer)) if answer.len() > ROUTE_BYTES_MAX => {
                Err(too_long("its response", answer.len()).into())
            }
            Some(Ok(answer)) => Ok(answer),
            // The router would take `ShuttingDown` to mean that the request had no effect.
            Some(Err(RequestError::ShuttingDown)) | None => Err(LocalError::Unknown),
            Some(Err(error)) => Err(error.into()),
        }
    }
}

/// The error for a route request or response that exceeds the size limit.
pub(crate) fn too_long(what: &str, bytes: usize) -> RequestError {
    let reason = format!("{what} has {bytes} bytes; at most {ROUTE_BYTES_MAX} are allowed");
    RequestError::InvalidArgument { argument: "request", reason }
}

/// Tenures by shard and method name.
type TenureMap = BTreeMap<(ShardId, &'static str), Arc<Tenure>>;

/// The tenures of this node; `None` after the node has stopped.
pub(crate) struct Tenures(Mutex<Option<TenureMap>>);

impl Default for Tenures {
    fn default() -> Self {
        Self(Mutex::new(Some(TenureMap::new())))
    }
}

impl Tenures {
    /// Returns the tenure of a shard and method in this term, and creates it if necessary.
    ///
    /// # Errors
    /// [`LocalError::NotNow`] while a tenure of another term exists, and
    /// [`RequestError::ShuttingDown`] after `close`. In both cases `make` is not called.
    pub(crate) fn open(
        &self,
        whose: (ShardId, &'static str),
        term: u64,
        make: impl FnOnce(CancellationToken) -> RouteHandler,
    ) -> Result<Arc<Tenure>, LocalError> {
        let mut tenures = self.0.lock();
        let tenures = tenures.as_mut().ok_or(RequestError::ShuttingDown)?;
        let tenure = tenures.entry(whose).or_insert_with(|| {
            let ended = CancellationToken::new();
            Arc::new(Tenure { term, answer: make(ended.clone()), ended })
        });
        match tenure.term == term {
            true => Ok(Arc::clone(tenure)),
            false => Err(LocalError::NotNow {
                reason: "the node is still releasing the state of an earlier term".into(),
            }),
        }
    }

    /// Ends the tenures whose shards are no longer led in their terms, before new ones can begin.
    /// Their state is dropped in the background, because it may be large and must not delay the
    /// next shard.
    pub(crate) fn end_unless(&self, is_led: impl Fn(ShardId, u64) -> bool) {
        let ended = match self.0.lock().as_mut() {
            Some(tenures) => {
                let is_over =
                    |whose: &(ShardId, _), tenure: &mut Arc<Tenure>| !is_led(whose.0, tenure.term);
                let ended: TenureMap = tenures.extract_if(.., is_over).collect();
                ended.values().for_each(|tenure| tenure.ended.cancel());
                ended
            }
            None => TenureMap::new(),
        };
        end(ended);
    }

    /// Ends all tenures, and prevents new ones.
    pub(crate) async fn close(&self) {
        let ended = self.0.lock().take().unwrap_or_default();
        ended.values().for_each(|tenure| tenure.ended.cancel());
        if let Some(dropping) = end(ended) {
            let _ = dropping.await;
        }
    }
}

/// Drops the state of ended tenures in the background. A request that is still in progress keeps
/// its tenure's state until it notices the end.
fn end(ended: TenureMap) -> Option<JoinHandle<()>> {
    if ended.is_empty() {
        return None;
    }
    for ((shard, method), tenure) in &ended {
        tracing::debug!(%shard, method, term = tenure.term, "dropping the state of a route method");
    }
    Some(tokio::spawn(async move {
        // A panic in the embedder's `Drop` code only ends this blocking task.
        if tokio::task::spawn_blocking(move || drop(ended)).await.is_err() {
            tracing::error!("a route method panicked after its node lost leadership");
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    const SHARD: ShardId = ShardId::new(3);
    const WHOSE: (ShardId, &str) = (SHARD, "m");

    /// Counts requests; one that says `wait` is never answered.
    fn counting() -> RouteHandler {
        let count = Arc::new(AtomicUsize::new(0));
        Arc::new(move |request| {
            let count = Arc::clone(&count);
            async move {
                if request == "wait" {
                    std::future::pending::<()>().await;
                }
                let count = count.fetch_add(1, Ordering::Relaxed) + 1;
                Ok(Bytes::from(count.to_string()))
            }
            .boxed()
        })
    }

    fn failing(error: &RequestError) -> RouteHandler {
        let error = error.clone();
        Arc::new(move |_| std::future::ready(Err(error.clone())).boxed())
    }

    async fn ask(tenures: &Tenures, term: u64) -> Result<Bytes, LocalError> {
        tenures.open(WHOSE, term, |_| counting())?.answer(Bytes::new()).await
    }

    #[tokio::test]
    async fn what_is_kept_lasts_as_long_as_the_lead_and_the_next_begins_anew() {
        let tenures = Tenures::default();
        assert_eq!(ask(&tenures, 1).await, Ok("1".into()));
        assert_eq!(ask(&tenures, 1).await, Ok("2".into()));
        tenures.end_unless(|shard, term| (shard, term) == (SHARD, 1));
        assert_eq!(ask(&tenures, 1).await, Ok("3".into()));
        let early = ask(&tenures, 2).await;
        assert!(matches!(early, Err(LocalError::NotNow { .. })), "{early:?}");
        tenures.end_unless(|_, term| term == 2);
        assert_eq!(ask(&tenures, 2).await, Ok("1".into()));
        let late = ask(&tenures, 1).await;
        assert!(matches!(late, Err(LocalError::NotNow { .. })), "{late:?}");
    }

    #[tokio::test]
    async fn a_request_under_way_ends_with_the_lead_and_its_outcome_is_unknown() {
        let tenures = Tenures::default();
        let answer = counting();
        let kept = Arc::downgrade(&answer);
        let tenure = tenures.open(WHOSE, 1, |_| answer).expect("begins");
        let waiting = tokio::spawn(async move { tenure.answer(Bytes::from("wait")).await });
        tenures.end_unless(|_, _| false);
        assert_eq!(waiting.await.expect("ends"), Err(LocalError::Unknown));
        let dropped = async {
            while kept.upgrade().is_some() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let dropped = tokio::time::timeout(Duration::from_secs(10), dropped).await;
        assert!(dropped.is_ok(), "what was kept is dropped");
    }

    #[tokio::test]
    async fn after_the_close_nothing_begins() {
        let tenures = Tenures::default();
        assert!(ask(&tenures, 1).await.is_ok());
        tenures.close().await;
        assert_eq!(ask(&tenures, 1).await, Err(RequestError::ShuttingDown.into()));
    }

    #[tokio::test]
    async fn errors_are_the_methods_own_except_that_it_was_shut_down_on_the_way() {
        let busy = RequestError::Busy { shard: SHARD };
        for (said, told) in
            [(&busy, busy.clone().into()), (&RequestError::ShuttingDown, LocalError::Unknown)]
        {
            let tenures = Tenures::default();
            let tenure = tenures.open(WHOSE, 1, |_| failing(said)).expect("begins");
            assert_eq!(tenure.answer(Bytes::new()).await, Err(told));
        }
    }
}
