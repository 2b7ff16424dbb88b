//! Requests from pages on other origins.

use super::{LISTED, PUT, secure, start};
use crate::support::{Answer, JSON, Running};

const ALLOWED: &str = "access-control-allow-origin";

async fn preflight(server: &Running, origin: &str) -> Answer {
    let headers = [
        ("origin", origin),
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "*,authorization, Breccia-Session,content-type"),
    ];
    server.send("OPTIONS", PUT, &headers, b"").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preflight_succeeds_only_for_a_listed_origin_and_never_approves_the_session() {
    let server = start().await;
    secure(&server.node).await;
    let approved = preflight(&server, LISTED.1).await;
    assert_eq!((approved.status, approved.headers[ALLOWED].as_str()), (204, LISTED.1));
    assert_eq!(approved.headers["access-control-allow-headers"], "authorization, content-type");
    assert!(!approved.headers.contains_key("access-control-allow-credentials"));

    for origin in
        ["http://app.example", "https://app.example:1", "https://app.example.test", "null"]
    {
        let rejected = preflight(&server, origin).await;
        assert!(rejected.problem(403, "cross-origin").contains("--cors-origins"));
        let read = server.send("GET", "/health/live", &[("origin", origin)], b"").await;
        assert!(!rejected.headers.contains_key(ALLOWED) && !read.headers.contains_key(ALLOWED));
        assert_eq!(read.headers["vary"], "origin");
    }
    preflight(&Running::start().await, LISTED.1).await.problem(403, "cross-origin");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_origin_can_read_every_response_but_still_cannot_submit_forms() {
    let server = start().await;
    let status = async |path, content_type| {
        let response = server.send("POST", path, &[LISTED, content_type], br#"{"name":"a"}"#).await;
        assert_eq!(response.headers[ALLOWED], LISTED.1, "{path}");
        assert_eq!(response.headers["access-control-expose-headers"], "*");
        response.status
    };
    for (path, expected) in [(PUT, 200), ("/x", 404), ("/metrics", 405), ("/?timeout_ms=x", 400)] {
        assert_eq!(status(path, JSON).await, expected, "{path}");
    }
    assert_eq!(status("/v1/transactions", JSON).await, 400);
    assert_eq!(status("/v1/transactions", ("content-type", "text/plain")).await, 403);
    assert_eq!(status(PUT, ("content-type", "text/plain")).await, 403);
    secure(&server.node).await;
    assert_eq!(status(PUT, JSON).await, 401);
}
