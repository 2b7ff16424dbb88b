//! Offers each request to the node's records of slow requests and busy keys.

use std::net::IpAddr;
use std::time::Instant;

use axum::extract::ConnectInfo;
use axum::http::Extensions;
use breccia_activity::{Source, trace};

use super::app::App;
use super::listener::ClientAddress;

/// The operations that run SQL. They name no table, because they can read several.
const QUERIES: [&str; 2] = ["POST /v1/sql", "breccia.v1.Sql/Query"];

/// The address of the client that sent a request.
pub(super) fn client_of(request: &Extensions) -> Option<IpAddr> {
    request.get().map(|ConnectInfo(ClientAddress(address))| *address)
}

/// Records the request of the current trace, unless it was an administrative one.
pub(super) fn record(
    app: &App,
    (protocol, operation): (&str, &str),
    client: Option<IpAddr>,
    began: Instant,
) {
    let (trace, ended, activity) = (trace::take(), Instant::now(), app.node.activity());
    if trace.subject.is_none() && !QUERIES.contains(&operation) {
        return;
    }
    activity.sampler.on_requests(1, began..ended, |_| {
        Some(trace.subject.clone().unwrap_or_else(|| trace::Subject::new("", None, false)))
    });
    if activity.slow.is_slow(ended - began) {
        let source = Source {
            protocol: protocol.to_owned(),
            operation: operation.to_owned(),
            commands: 1,
            client: client.map(|address| address.to_string()).unwrap_or_default(),
        };
        activity.slow.record(source, ended - began, trace);
    }
}
