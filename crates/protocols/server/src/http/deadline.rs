//! Request deadlines, and the context in which the node processes a request.

use std::future::Future;
use std::time::Duration;

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use breccia_api::{FUTURE_VERSIONS_METADATA, PAGE_TIMEOUT_METADATA};
use breccia_node::RequestContext;
use breccia_types::RequestError;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use tokio::time::{Instant, timeout_at};

use super::admission::RequestMemory;
use super::grpc;
use super::rest::Problem;

/// The query parameter that sets the timeout of a REST request.
pub(crate) const TIMEOUT_PARAMETER: &str = "timeout_ms";
const TIMEOUT_HEADER: &str = "grpc-timeout";
/// The suffix of routes that run for as long as their client keeps sending.
const UPLOAD_SUFFIX: &str = "/import";
/// The route of SQL queries, which run for as long as they make progress.
const QUERY_ROUTE: &str = "/v1/sql";
/// The route of SQL writes, which may change every row of a table.
const STATEMENT_ROUTE: &str = "/v1/statements";

/// The deadline that the client set, if any, together with the rest of the request's context.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Deadline {
    context: RequestContext,
    /// How long each page of a stream may take, if the stream has no deadline as a whole.
    page_timeout: Option<Duration>,
}

impl Deadline {
    /// Runs the future in the request's context, until the deadline at the latest. All work that a
    /// handler streams or spawns must go through this method; otherwise the node applies its
    /// defaults.
    pub(crate) async fn limit<F: Future>(self, future: F) -> Result<F::Output, RequestError> {
        let context = self.or_after(self.page_timeout).context;
        match context.deadline() {
            None => Ok(context.scope(future).await),
            Some(at) => {
                let ended = timeout_at(at, context.scope(future)).await;
                ended.map_err(|_| RequestError::DeadlineExceeded)
            }
        }
    }

    /// Sets the deadline to a timeout from now, unless there is one already.
    fn or_after(self, timeout: Option<Duration>) -> Self {
        let timeout = timeout.filter(|_| self.context.deadline().is_none());
        match timeout.and_then(|timeout| Instant::now().checked_add(timeout)) {
            Some(at) => Self { context: self.context.with_deadline(at), ..self },
            None => self,
        }
    }

    /// The time until the deadline, if the client set one.
    pub(crate) fn time_left(self) -> Option<Duration> {
        self.context.deadline().map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// The deadline for a step of a stream that starts now.
    #[cfg(feature = "sql")]
    pub(crate) fn of_step(self) -> Self {
        self.or_after(self.page_timeout)
    }

    /// Returns the deadline of a call that arrived on a stream of calls, with this metadata.
    pub(crate) fn of_call(metadata: &HeaderMap, timeout: Duration) -> Result<Self, RequestError> {
        Ok(Self { context: context(metadata)?, page_timeout: None }.or_after(Some(timeout)))
    }

    /// Returns the deadline that [`enforce`] stored in a request's extensions.
    pub(crate) fn of(extensions: &axum::http::Extensions) -> Self {
        extensions.get().copied().unwrap_or_default()
    }
}

/// Responds by the deadline, even if the handler has not finished. A response body that is streamed
/// afterward is limited only if the client set a deadline; handlers enforce that with
/// [`Deadline::limit`].
pub(crate) async fn enforce<F: Future<Output = Response>>(
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let is_grpc = grpc::is_grpc(request.headers());
    let refuse = |error: RequestError| match is_grpc {
        true => grpc::status_of(&error).into_http(),
        false => Problem::from(error).into_response(),
    };
    let asked = match asked_by(&request, is_grpc) {
        Ok(asked) => asked,
        Err(error) => return refuse(error),
    };
    let route = request.extensions().get::<MatchedPath>();
    let is_open_ended = |route: &str| {
        route.ends_with(UPLOAD_SUFFIX) || matches!(route, QUERY_ROUTE | STATEMENT_ROUTE)
    };
    let default = (!route.map(MatchedPath::as_str).is_some_and(is_open_ended))
        .then_some(REQUEST_DEADLINE_DEFAULT);
    request.extensions_mut().insert(asked);
    // Several waits for memory could outlast the default deadline, whose error names no cause.
    let has_default_deadline =
        default.is_some() && asked.context.deadline().is_none() && asked.page_timeout.is_none();
    let memory = request.extensions().get::<RequestMemory>().filter(|_| has_default_deadline);
    let _wait_limit = memory.map(|memory| memory.account().limit_total_wait());
    match asked.or_after(asked.page_timeout.or(default)).limit(next(request)).await {
        Ok(response) => response,
        Err(error) => refuse(error),
    }
}

fn asked_by(request: &Request, is_grpc: bool) -> Result<Deadline, RequestError> {
    let headers = request.headers();
    let (timeout, page_timeout) = match is_grpc {
        true => (from_header(headers)?, page_timeout(headers)?),
        false => (from_query(request.uri())?, None),
    };
    Ok(Deadline { context: context(headers)?, page_timeout }.or_after(timeout))
}

fn context(headers: &HeaderMap) -> Result<RequestContext, RequestError> {
    match headers.get(FUTURE_VERSIONS_METADATA) {
        None => Ok(RequestContext::default()),
        Some(value) if value == "allow" => Ok(RequestContext::default().allowing_future_versions()),
        Some(_) => Err(RequestError::InvalidArgument {
            argument: FUTURE_VERSIONS_METADATA,
            reason: "the only valid value is `allow`".to_owned(),
        }),
    }
}

fn from_query(uri: &Uri) -> Result<Option<Duration>, RequestError> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut values = pairs.filter_map(|pair| pair.split_once('='));
    let found = values.find(|(name, _)| *name == TIMEOUT_PARAMETER);
    found.map(|(_, text)| parse_millis(TIMEOUT_PARAMETER, text)).transpose()
}

fn page_timeout(headers: &HeaderMap) -> Result<Option<Duration>, RequestError> {
    let text = headers.get(PAGE_TIMEOUT_METADATA).map(|value| value.to_str().unwrap_or_default());
    text.map(|text| parse_millis(PAGE_TIMEOUT_METADATA, text)).transpose()
}

fn parse_millis(argument: &'static str, text: &str) -> Result<Duration, RequestError> {
    match text.parse() {
        Ok(millis) if millis > 0 => Ok(Duration::from_millis(millis)),
        _ => Err(RequestError::InvalidArgument {
            argument,
            reason: format!("{text:?} is not a number of milliseconds greater than 0"),
        }),
    }
}

/// Reads `grpc-timeout`: at most eight digits and a unit.
fn from_header(headers: &HeaderMap) -> Result<Option<Duration>, RequestError> {
    let Some(value) = headers.get(TIMEOUT_HEADER) else {
        return Ok(None);
    };
    let timeout = value.to_str().ok().and_then(parse_grpc_timeout);
    timeout.map(Some).ok_or_else(|| RequestError::InvalidArgument {
        argument: TIMEOUT_HEADER,
        reason: "use up to eight digits followed by a unit: H, M, S, m, u or n".to_owned(),
    })
}

fn parse_grpc_timeout(text: &str) -> Option<Duration> {
    let unit_at = text.len().checked_sub(1)?;
    let (digits, unit) = text.split_at_checked(unit_at)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3_600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::Extension;
    use axum::http::StatusCode;
    use axum::middleware::{Next, from_fn};
    use breccia_resources::memory::{Account, MemoryPool};

    use super::*;

    async fn enforcing(request: Request, next: Next) -> Response {
        enforce(request, |request| next.run(request)).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_import_and_a_query_have_no_default_deadline_but_a_row_named_import_has() {
        let slow =
            axum::routing::get(async || tokio::time::sleep(2 * REQUEST_DEADLINE_DEFAULT).await);
        let routes = axum::Router::new()
            .route("/t/import", slow.clone())
            .route(QUERY_ROUTE, slow.clone())
            .route("/rows/{key}", slow);
        let mut routes = routes.layer(from_fn(enforcing));
        for (path, status) in
            [("/t/import", 200), (QUERY_ROUTE, 200), ("/rows/import", 504), ("/rows/a", 504)]
        {
            let request = Request::get(path).body(axum::body::Body::empty()).expect("a request");
            let Ok(response) = tonic::codegen::Service::call(&mut routes, request).await;
            assert_eq!(response.status(), status, "{path}");
        }
    }

    /// Waits for memory three times. Another request holds it for 12 seconds each time.
    async fn wait_for_memory_repeatedly(Extension(memory): Extension<RequestMemory>) -> StatusCode {
        const BYTES: usize = 8 << 20;
        for _ in 0..3 {
            let other = Account::new(memory.account().pool(), 0).reservation();
            assert!(other.try_grow(BYTES));
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(12)).await;
                drop(other);
            });
            if memory.account().reservation().grow(BYTES).await.is_err() {
                return StatusCode::SERVICE_UNAVAILABLE;
            }
        }
        StatusCode::OK
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_waits_for_memory_are_rejected_before_the_default_deadline() {
        let handler = axum::routing::get(wait_for_memory_repeatedly);
        let routes = axum::Router::new().route("/", handler.clone()).route("/t/import", handler);
        let mut routes = routes.layer(from_fn(enforcing));
        for (path, status) in [("/", 503), ("/?timeout_ms=60000", 200), ("/t/import", 200)] {
            let account = Account::new(&MemoryPool::new(1 << 20), 0);
            let memory = RequestMemory::new(&account, Arc::default());
            let request = Request::get(path).extension(memory);
            let request = request.body(axum::body::Body::empty()).expect("a request");
            let Ok(response) = tonic::codegen::Service::call(&mut routes, request).await;
            assert_eq!(response.status(), status, "{path}");
        }
    }

    /// Seconds that the node would be given.
    async fn seconds_left() -> Option<u64> {
        RequestContext::current().deadline().map(|at| (at - Instant::now()).as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_gets_the_deadline_of_the_client_in_the_handler_and_in_its_stream() {
        let handler = axum::routing::get(async |request: Request| {
            let (deadline, in_handler) = (Deadline::of(request.extensions()), seconds_left().await);
            tokio::time::sleep(Duration::from_secs(10)).await;
            let streamed = tokio::spawn(deadline.limit(seconds_left())).await.expect("runs");
            axum::Json((in_handler, streamed.expect("in time")))
        });
        let routes = axum::Router::new().route("/", handler);
        let mut routes = routes.layer(from_fn(enforcing));
        let grpc = |name, value| {
            Request::get("/").header("content-type", "application/grpc").header(name, value)
        };
        for (request, expected) in [
            (Request::get("/"), "[30,null]"),
            (Request::get("/?timeout_ms=20000"), "[20,10]"),
            (Request::get("/?timeout_ms=120000"), "[120,110]"),
            (grpc(TIMEOUT_HEADER, "2M"), "[120,110]"),
            (grpc(PAGE_TIMEOUT_METADATA, "120000"), "[120,120]"),
        ] {
            let request = request.body(axum::body::Body::empty()).expect("a request");
            let Ok(response) = tonic::codegen::Service::call(&mut routes, request).await;
            let body = axum::body::to_bytes(response.into_body(), 1 << 10).await.expect("a body");
            assert_eq!(body, expected);
        }
    }

    #[test]
    fn grpc_timeouts_have_digits_and_a_unit() {
        assert_eq!(parse_grpc_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_grpc_timeout("99999999H"), Some(Duration::from_secs(359_999_996_400)));
        for text in ["", "S", "123456789S", "+1S", "1", "1x", "1ü"] {
            assert_eq!(parse_grpc_timeout(text), None, "{text}");
        }
    }

    #[test]
    fn a_timeout_of_the_query_is_more_than_nothing() {
        let parse = |query: &str| from_query(&format!("/v1?{query}").parse().expect("a uri"));
        assert_eq!(parse("limit=2&timeout_ms=250"), Ok(Some(Duration::from_millis(250))));
        assert_eq!(parse("limit=2"), Ok(None));
        assert!(parse("timeout_ms=0").is_err());
        assert!(parse("timeout_ms=soon").is_err());
    }
}
