//! The files of the console, and the sessions with which it signs in.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_node::Credentials;
use breccia_types::{AccessMode, Grant, Right};
use serde_json::json;

use crate::support::Running;

const USES_SESSION: (&str, &str) = ("breccia-session", "1");
const PASSWORD: &str = "first password";

async fn secured() -> Running {
    let server = Running::start().await;
    server.node.access().create_user("anna").await.expect("created");
    server
        .node
        .access()
        .set_grant("anna", Grant::everywhere(Right::Admin), true)
        .await
        .expect("granted");
    server.node.access().set_password("anna", Some(PASSWORD.to_owned())).await.expect("set");
    server.node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    server
}

async fn sign_in(server: &Running, authorization: &str) -> String {
    let response =
        server.send("POST", "/v1/session", &[("authorization", authorization)], b"").await;
    assert_eq!(response.ok()["user"], "anna");
    let (cookie, attributes) = response.headers["set-cookie"].split_once(';').expect("attributes");
    assert!(attributes.contains("Secure; HttpOnly; SameSite=Strict"), "{attributes}");
    format!("other=1; {cookie}")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_need_no_credentials_and_are_revalidated() {
    let server = secured().await;
    for path in ["/", "/console"] {
        let response = server.send("GET", path, &[("accept", "text/html,*/*")], b"").await;
        assert_eq!((response.status, response.headers["location"].as_str()), (307, "console/"));
    }
    let page = server.get("/console/").await;
    assert!(page.headers["content-security-policy"].starts_with("default-src 'self'"));
    let again =
        server.send("GET", "/console/", &[("if-none-match", &page.headers["etag"])], b"").await;
    assert_eq!((page.status, again.status), (200, 304));
    for path in ["/", "/console/../v1/tables", "/console/types.d.ts"] {
        server.get(path).await.problem(401, "unauthenticated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_needs_its_header_and_ends_with_its_credential() {
    let server = secured().await;
    let token = server.node.access().create_token("anna", None).await.expect("a token");
    let basic = format!("Basic {}", STANDARD.encode(format!("anna:{PASSWORD}")));
    let by_token = sign_in(&server, &format!("Bearer {}", token.secret)).await;
    let by_password = sign_in(&server, &basic).await;
    let send = async |method, path, cookie: &str| {
        server.send(method, path, &[("cookie", cookie), USES_SESSION], b"").await
    };

    let users = send("GET", "/v1/users", &by_token).await.ok();
    assert!(users["users"][0]["tokens"][0]["last_used_at_micros"].is_i64(), "{users}");
    send("GET", "/v1/audit", &by_password).await.ok();
    let without_header = server.send("GET", "/v1/users", &[("cookie", &by_token)], b"").await;
    without_header.problem(401, "unauthenticated");
    send("POST", "/v1/session", &by_token).await.problem(401, "unauthenticated");

    server.node.access().remove_token("anna", token.id).await.expect("revoked");
    let ended = send("GET", "/v1/users", &by_token).await;
    ended.problem(401, "unauthenticated");
    send("GET", "/v1/users", &by_password).await.ok();
    server
        .node
        .access()
        .set_password("anna", Some("second password".to_owned()))
        .await
        .expect("set");
    send("GET", "/v1/users", &by_password).await.problem(401, "unauthenticated");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_lists_the_parts_of_each_permission() {
    let server = secured().await;
    let grant = Grant { right: Right::Read, on: Some("offers".into()), prefix: Some("a b".into()) };
    server.node.access().set_grant("anna", grant, true).await.expect("granted");
    let token = server.node.access().create_token("anna", None).await.expect("a token");
    let bearer = format!("Bearer {}", token.secret);
    let session = server.send("GET", "/v1/session", &[("authorization", &bearer)], b"").await.ok();
    let expected = json!([{"right": "admin"}, {"right": "read", "on": "offers", "prefix": "a b"}]);
    assert_eq!(session["permissions"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_expires() {
    let server = secured().await;
    let node = &server.node;
    let credentials =
        Credentials { user: Some("anna".into()), secret: PASSWORD.into(), from: None };
    let anna = node.asked_by(node.access().sign_in(credentials).await.expect("signs in"));
    for (lasts, is_valid) in [(Duration::from_secs(600), true), (Duration::ZERO, false)] {
        let secret = anna.access().begin_session(lasts).expect("a session");
        assert_eq!(node.access().resume_session(&secret, None).is_some(), is_valid);
    }
}
