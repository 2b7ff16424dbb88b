//! Counts and times requests.

use std::collections::HashSet;
use std::mem::take;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Instant;

use axum::extract::{MatchedPath, Request};
use axum::response::Response;
use breccia_activity::trace;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tonic::Code;

use super::Metrics;
use crate::http::app::App;
use crate::http::{activity, grpc};

/// The upper bounds of the latency buckets, in seconds.
const LATENCY_BUCKETS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(non_camel_case_types, reason = "the names are the labels' values")]
enum Protocol {
    grpc,
    rest,
}

/// The labels for one kind of request. The number of routes bounds their values.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Method {
    protocol: Protocol,
    method: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    protocol: Protocol,
    method: String,
    status: u16,
}

/// The metrics of requests.
#[derive(Debug, Clone)]
pub(crate) struct Requests {
    total: Family<Outcome, Counter>,
    seconds: Family<Method, Histogram, fn() -> Histogram>,
    in_flight: Gauge,
    /// The only gRPC methods that become labels, because a client can invent any number of others.
    grpc_methods: HashSet<String>,
}

impl Requests {
    pub(super) fn register(registry: &mut Registry, grpc_methods: HashSet<String>) -> Self {
        let new_histogram: fn() -> Histogram = || Histogram::new(LATENCY_BUCKETS);
        let requests = Self {
            total: Family::default(),
            seconds: Family::new_with_constructor(new_histogram),
            in_flight: Gauge::default(),
            grpc_methods,
        };
        registry.register(
            "http_requests",
            "Requests by method and status (for gRPC, the numeric status code)",
            requests.total.clone(),
        );
        registry.register_with_unit(
            "http_request_duration",
            "Time until the response is ready or, for a stream, until it begins",
            Unit::Seconds,
            requests.seconds.clone(),
        );
        registry.register(
            "http_requests_in_flight",
            "Requests that are being processed",
            requests.in_flight.clone(),
        );
        requests
    }
}

/// A request that is being timed. It counts as in flight until it is dropped, so that a request
/// whose client disconnects does not stay counted.
pub(crate) struct Measurement<'a> {
    requests: &'a Requests,
    method: Method,
    started: Instant,
}

impl Metrics {
    /// Starts to measure a gRPC call of the method with this path.
    pub(crate) fn start_call(&self, path: &str) -> Measurement<'_> {
        let known = self.requests.grpc_methods.get(path.trim_start_matches('/'));
        self.start(Protocol::grpc, known.cloned())
    }

    fn start(&self, protocol: Protocol, method: Option<String>) -> Measurement<'_> {
        self.requests.in_flight.inc();
        let method = Method { protocol, method: method.unwrap_or_else(|| "unknown".to_owned()) };
        Measurement { requests: &self.requests, method, started: Instant::now() }
    }
}

impl Measurement<'_> {
    /// Counts a gRPC call with its status code, and records the current trace.
    pub(crate) fn finish_call(self, app: &App, client: Option<IpAddr>, code: Code) {
        self.finish(app, client, code as u16);
    }

    fn finish(mut self, app: &App, client: Option<IpAddr>, status: u16) {
        let name = if self.method.protocol == Protocol::grpc { "grpc" } else { "rest" };
        let ended = Instant::now();
        let (operation, took) = ((name, self.method.method.as_str()), ended - self.started);
        trace::finish(|trace| activity::record(app, operation, client, (ended, took), trace));
        self.requests.seconds.get_or_create(&self.method).observe(took.as_secs_f64());
        let (protocol, method) = (self.method.protocol, take(&mut self.method.method));
        self.requests.total.get_or_create(&Outcome { protocol, method, status }).inc();
    }
}

impl Drop for Measurement<'_> {
    fn drop(&mut self) {
        self.requests.in_flight.dec();
    }
}

/// Counts and times one request.
pub(crate) async fn measure<F: Future<Output = Response>>(
    app: &App,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let client = activity::client_of(request.extensions());
    if grpc::is_grpc(request.headers()) {
        let measurement = app.metrics.start_call(request.uri().path());
        let response = trace::scope(pin!(next(request))).await;
        measurement.finish_call(app, client, grpc_status(&response));
        return response;
    }
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let method = match (request.method().as_str(), route) {
        (verb @ ("GET" | "HEAD" | "PUT" | "POST" | "DELETE"), Some(route)) => {
            Some([verb, route].join(" "))
        }
        _ => None,
    };
    let measurement = app.metrics.start(Protocol::rest, method);
    let response = trace::scope(pin!(next(request))).await;
    measurement.finish(app, client, response.status().as_u16());
    response
}

/// A call that failed immediately has its status in the headers. Any other call counts as
/// successful.
fn grpc_status(response: &Response) -> Code {
    let status = response.headers().get("grpc-status");
    status.map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()))
}
