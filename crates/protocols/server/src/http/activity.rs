//! Offers each request to the node's records of slow requests and busy keys.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::extract::ConnectInfo;
use axum::http::Extensions;
use breccia_activity::{Source, Subject, Trace};

use super::app::App;
use super::listener::ClientAddress;

/// The operations that run SQL. They name no table, because they can read several.
const QUERIES: [&str; 4] = [
    "POST /v1/sql",
    "POST /v1/statements",
    "breccia.v1.Sql/Query",
    "breccia.v1.ParameterizedSql/Query",
];

/// The address of the client that sent a request.
pub(super) fn client_of(request: &Extensions) -> Option<IpAddr> {
    request.get().map(|ConnectInfo(ClientAddress(address))| *address)
}

/// Records a request that has ended, unless it was an administrative one.
pub(super) fn record(
    app: &App,
    (protocol, operation): (&str, &str),
    client: Option<IpAddr>,
    (ended, took): (Instant, Duration),
    trace: &Trace,
) {
    if !trace.has_subject() && !QUERIES.contains(&operation) {
        return;
    }
    let activity = app.node.activity();
    let describe = |_| Some(trace.subject().unwrap_or(Subject::EMPTY));
    activity.sampler.on_requests(1, (ended, took), describe);
    if activity.slow.is_slow(took) {
        activity.slow.record(source(protocol, operation, client), trace.subject(), took, trace);
    }
}

#[cold]
fn source(protocol: &str, operation: &str, client: Option<IpAddr>) -> Source {
    Source {
        protocol: protocol.to_owned(),
        operation: operation.to_owned(),
        commands: 1,
        client: client.map(|address| address.to_string()).unwrap_or_default(),
        ..Source::default()
    }
}
