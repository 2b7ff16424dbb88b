//! Records the stages of slow requests that other nodes forward to this node.

use std::sync::Arc;
use std::time::Instant;

use breccia_activity::{Activity, trace};
use breccia_router::Router;
use breccia_transport::{Duplex, Handler, Method, Peer, Refusal};
use bytes::Bytes;
use futures::future::BoxFuture;

/// The router's handler, with a trace around each request.
pub(crate) struct TracedRouter {
    pub(crate) router: Router,
    pub(crate) activity: Arc<Activity>,
}

impl Handler for TracedRouter {
    fn on_call(
        &self,
        from: Peer,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        if !breccia_activity::is_enabled() {
            return self.router.on_call(from, method, body);
        }
        let (activity, began) = (Arc::clone(&self.activity), Instant::now());
        let responding = self.router.on_call(from, method, body.clone());
        Box::pin(async move {
            let response = trace::scope(responding).await;
            let took = began.elapsed();
            trace::finish(|trace| {
                if activity.slow.is_slow(took) {
                    activity.slow.record_forwarded(trace::fingerprint(&body), trace.stages(took));
                }
            });
            response
        })
    }

    fn on_open(
        &self,
        from: Peer,
        method: Method,
        header: Bytes,
        stream: Duplex,
    ) -> BoxFuture<'static, ()> {
        self.router.on_open(from, method, header, stream)
    }
}
