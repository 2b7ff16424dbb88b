//! Corrects the retry policy of the S3 client, for backups as well as imports and exports.

use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

/// The codes of the transient errors that S3 reports with the status 400.
const TRANSIENT_CODES: [&str; 4] =
    ["RequestTimeout", "IncompleteBody", "ThrottlingException", "KMS.ThrottlingException"];

/// Makes a client retry the transient errors that have the status 400.
///
/// The library decides by the status alone, so these responses get the status 408. They then share
/// the attempts and pauses of all other failures, in every kind of request.
#[derive(Debug, Clone, Copy)]
pub struct RetryingConnector;

#[derive(Debug)]
struct Service(HttpClient);

impl HttpConnector for RetryingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(ReqwestConnector::default().connect(options)?)))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        if response.status() != StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let xml = String::from_utf8_lossy(&body);
        if TRANSIENT_CODES.iter().any(|code| xml.contains(&format!("<Code>{code}</Code>"))) {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Returns how far `setting`, the value of `AWS_TIMEOUT`, exceeds the `default` time for an attempt.
/// The time for retries must grow by as much, or an attempt that times out would be the last one.
/// An invalid setting counts as none, because building the client reports it.
#[must_use]
pub fn added_timeout(setting: Option<&str>, default: Duration) -> Duration {
    let timeout = setting.and_then(|text| humantime::parse_duration(text).ok());
    timeout.unwrap_or(default).saturating_sub(default)
}
