//! Authenticates requests by their `authorization` header or their session, and checks the permissions of routes.

mod origin;
pub(crate) mod session;

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts, MatchedPath, Request};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_api::CLUSTER_METADATA;
use breccia_node::{Credentials, Identity};
use breccia_types::{RequestError, Right};

use super::app::App;
use super::listener::ClientAddress;
use super::rest::{Problem, access_token, check_preconditions};
use super::{console, grpc};

/// Path prefixes that need no credentials, because load balancers send none.
const FOR_ANYBODY: [&str; 2] = ["/health/", "/grpc.health.v1.Health/"];
/// grpcurl needs reflection in order to call the health service.
const REFLECTION: &str = "/grpc.reflection.";
/// Makes browsers prompt for a name and a password.
const BASIC: HeaderValue = HeaderValue::from_static("Basic realm=\"Breccia\", charset=\"UTF-8\"");
/// The challenges of RFC 6750, for a request without a token and for one whose token is rejected.
const BEARER: HeaderValue = HeaderValue::from_static("Bearer realm=\"Breccia\"");
const BEARER_INVALID: HeaderValue =
    HeaderValue::from_static("Bearer realm=\"Breccia\", error=\"invalid_token\"");

/// The permission that each route requires, by path and method.
pub(crate) type Rights = Arc<[(&'static str, Method, Option<Right>)]>;

impl App {
    /// Returns an app that acts with the identity of the request's sender.
    pub(crate) fn of(&self, request: &Extensions) -> Self {
        match request.get::<Identity>() {
            Some(identity) => self.at(self.node.asked_by(identity.clone())),
            None => self.clone(),
        }
    }
}

impl FromRequestParts<Self> for App {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, app: &Self) -> Result<Self, Infallible> {
        Ok(app.of(&parts.extensions))
    }
}

/// Authenticates a request. If users must sign in, a request without credentials is rejected. In an
/// open cluster without users, the `authorization` header is ignored.
pub(crate) async fn sign_in<F: Future<Output = Response>>(
    app: &App,
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    if origin::is_foreign_form(&request) {
        return Problem::cross_origin().into_response();
    }
    if let Some(expected) = request.headers().get(CLUSTER_METADATA)
        && !app.node.cluster().is_in_cluster(expected.to_str().unwrap_or_default())
    {
        let reason = "this node belongs to another cluster".to_owned();
        let error = RequestError::InvalidArgument { argument: CLUSTER_METADATA, reason };
        let mut response = refuse(&request, error);
        response.headers_mut().insert(CLUSTER_METADATA, expected.clone());
        return response;
    }
    let is_internal = matches!(app.node.identity(), Identity::Internal);
    let path = request.uri().path();
    if is_internal
        || app.node.access().ignores_credentials()
        || FOR_ANYBODY.iter().any(|open| path.starts_with(open))
        || console::is_public(app, &request)
    {
        return next(request).await;
    }
    let from = request.extensions().get().map(|ConnectInfo(ClientAddress(from))| *from);
    let resume = |secret| app.node.access().resume_session(secret, from);
    let of_token = |secret| Credentials { user: None, secret, from };
    // A page's token takes precedence over a saved password, which the browser adds by itself.
    let given = access_token(&request).map(of_token).or_else(|| credentials(request.headers()));
    let signed_in = match given {
        Some(given) => app.node.access().sign_in(Credentials { from, ..given }).await.map(Some),
        None if let Some(identity) = session::secret(request.headers()).and_then(resume) => {
            Ok(Some(identity))
        }
        None if path.starts_with(REFLECTION) => Ok(None),
        None => app.node.access().check_signed_in().map(|()| None),
    };
    match signed_in {
        Ok(Some(identity)) => {
            request.extensions_mut().insert(identity);
        }
        Ok(None) => {}
        Err(error) => return refuse(&request, error),
    }
    next(request).await
}

/// Rejects a user who does not have a REST route's permission on any table or service, and a
/// precondition that the route would ignore. Requests for other routes pass.
pub(crate) fn permit(app: &App, rights: &Rights, request: &Request) -> Result<(), RequestError> {
    let path = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let method = if request.method() == Method::HEAD { &Method::GET } else { request.method() };
    let is_it = |(of, by, _): &&(&str, Method, _)| Some(*of) == path && by == method;
    let Some((route, _, right)) = rights.iter().find(is_it) else { return Ok(()) };
    if let Some(right) = right {
        app.of(request.extensions()).node.access().check_right(*right)?;
    }
    check_preconditions(method, route, request.headers())
}

/// Builds the gRPC or REST response for a rejected request.
pub(crate) fn refuse(request: &Request, error: RequestError) -> Response {
    if grpc::is_grpc(request.headers()) {
        return grpc::status_of(&error).into_http();
    }
    let is_unknown = matches!(error, RequestError::Unauthenticated { .. });
    let mut response = Problem::from(error).into_response();
    if is_unknown {
        let given = request.headers().get(header::AUTHORIZATION);
        let scheme = given.and_then(|given| given.as_bytes().split(|byte| *byte == b' ').next());
        let has_token = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer"));
        // One header each: browsers do not split a list of challenges.
        let basic = (!session::is_used(request.headers())).then_some(BASIC);
        for challenge in basic.into_iter().chain([if has_token { BEARER_INVALID } else { BEARER }])
        {
            response.headers_mut().append(header::WWW_AUTHENTICATE, challenge);
        }
    }
    response
}

/// Reads a bearer token, or a user name with a password or a token.
fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let given = headers.get(header::AUTHORIZATION)?;
    // Malformed credentials are treated as wrong ones.
    let wrong = Credentials { user: None, secret: String::new(), from: None };
    let Some((scheme, text)) = given.to_str().ok().and_then(|given| given.split_once(' ')) else {
        return Some(wrong);
    };
    let text = text.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credentials { user: None, secret: text.to_owned(), from: None });
    }
    let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let pair = decoded.filter(|_| scheme.eq_ignore_ascii_case("basic"));
    Some(match pair.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((user, secret)) => {
            let user = Some(user.to_owned()).filter(|user| !user.is_empty());
            Credentials { user, secret: secret.to_owned(), from: None }
        }
        None => wrong,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_clients_write_them_and_others_are_wrong() {
        for (header, expected) in [
            ("Bearer brc_1", (None, "brc_1")),
            ("bearer  brc_1 ", (None, "brc_1")),
            ("Basic YW5uYTpzOmVjcmV0", (Some("anna"), "s:ecret")),
            ("basic OmJyY18x", (None, "brc_1")),
            ("Basic YW5uYQ==", (None, "")),
            ("Basic ?", (None, "")),
            ("Digest x", (None, "")),
            ("brc_1", (None, "")),
        ] {
            let headers = [(header::AUTHORIZATION, HeaderValue::from_static(header))];
            let found = credentials(&headers.into_iter().collect()).expect(header);
            assert_eq!((found.user.as_deref(), found.secret.as_str()), expected, "{header}");
        }
        assert!(credentials(&HeaderMap::new()).is_none());
    }

    #[test]
    fn both_schemes_are_announced_and_a_rejected_token_is_named() {
        for (given, bearer) in [("Basic OmJyY18x", BEARER), ("bearer brc_1", BEARER_INVALID)] {
            let request = Request::builder().header(header::AUTHORIZATION, given);
            let request = request.body(axum::body::Body::empty()).expect("a request");
            let response = refuse(&request, RequestError::Unauthenticated { reason: "no".into() });
            let challenges = response.headers().get_all(header::WWW_AUTHENTICATE);
            assert_eq!(challenges.iter().cloned().collect::<Vec<_>>(), [BASIC, bearer]);
        }
    }
}
