//! The settings of the S3 client.

use std::error::Error as _;
use std::num::NonZeroUsize;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::HttpError;
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};

use crate::limits::{
    OPERATION_TIMEOUT, PROBE_RETRIES_MAX, PROBE_RETRY_TIMEOUT, REQUEST_TIMEOUT, RETRIES_MAX,
    RETRY_PAUSE_GROWTH, RETRY_PAUSE_MAX, RETRY_TIMEOUT,
};
use crate::s3_retries::{RetryingConnector, added_timeout};

/// A setting of Amazon's own tools, which the library does not read.
const MAX_ATTEMPTS: &str = "AWS_MAX_ATTEMPTS";

/// What a client is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Testing the endpoint, so that a mistyped one is reported without waiting for an outage to end.
    Probe,
    General,
    /// Writing to a server that has asked for checksums.
    ChecksummedWrites,
}

/// Builds a client from `options`, or else from the environment. An error describes the setting
/// that is invalid.
pub(super) fn client(
    bucket: &str,
    options: Option<&[(String, String)]>,
    purpose: Purpose,
) -> Result<AmazonS3, String> {
    let mut retries = RETRIES_MAX;
    let mut builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT))
        .with_http_connector(RetryingConnector)
        // Objects are deleted one at a time anyway, and some servers lack bulk deletion.
        .with_disable_bulk_delete(true);
    for (name, value) in options.map_or_else(aws_variables, <[_]>::to_vec) {
        match name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            Ok(key) => builder = builder.with_config(key, value),
            Err(_) if name == MAX_ATTEMPTS => {
                let invalid = |_| format!("{MAX_ATTEMPTS} must be a positive integer");
                retries = value.parse::<NonZeroUsize>().map_err(invalid)?.get() - 1;
            }
            Err(error) if options.is_some() => return Err(error.to_string()),
            // The environment may contain variables for other programs.
            Err(_) => {}
        }
    }
    // Object Lock requires a checksum. Amazon always accepts one, but other servers may not.
    let is_set = |key| builder.get_config_value(&key).is_some();
    let is_amazon = !is_set(AmazonS3ConfigKey::Endpoint) && !is_set(AmazonS3ConfigKey::S3Endpoint);
    if (is_amazon || purpose == Purpose::ChecksummedWrites) && !is_set(AmazonS3ConfigKey::Checksum)
    {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let retry_timeout = RETRY_TIMEOUT.saturating_add(added_per_attempt(options));
    let builder =
        builder.with_bucket_name(bucket).with_retry(retry(purpose, retries, retry_timeout));
    builder.build().map_err(|error| error.to_string())
}

/// Returns how long an operation may take, which suffices for two attempts that time out.
pub(super) fn operation_timeout(options: Option<&[(String, String)]>) -> Duration {
    OPERATION_TIMEOUT.saturating_add(added_per_attempt(options).saturating_mul(2))
}

/// Returns the time that the settings add to [`REQUEST_TIMEOUT`].
fn added_per_attempt(options: Option<&[(String, String)]>) -> Duration {
    let settings = options.map_or_else(aws_variables, <[_]>::to_vec);
    let timeout = settings.iter().rfind(|(name, _)| {
        let key = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>();
        matches!(key, Ok(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout)))
    });
    added_timeout(timeout.map(|(_, value)| value.as_str()), REQUEST_TIMEOUT)
}

fn aws_variables() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("AWS_"))
        .collect()
}

fn retry(purpose: Purpose, retries: usize, retry_timeout: Duration) -> RetryConfig {
    let backoff = BackoffConfig::default();
    if purpose == Purpose::Probe {
        let max_retries = retries.min(PROBE_RETRIES_MAX);
        return RetryConfig { backoff, max_retries, retry_timeout: PROBE_RETRY_TIMEOUT };
    }
    let backoff =
        BackoffConfig { max_backoff: RETRY_PAUSE_MAX, base: RETRY_PAUSE_GROWTH, ..backoff };
    RetryConfig { backoff, max_retries: retries, retry_timeout }
}

/// Whether a request failed without any response from the server.
pub(super) fn is_unanswered(error: &object_store::Error) -> bool {
    std::iter::successors(error.source(), |&cause| cause.source())
        .any(|cause| cause.is::<HttpError>())
}

/// Whether the server rejected a write because it had no checksum.
pub(super) fn asks_for_checksum(error: &object_store::Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.contains("400 bad request") && (text.contains("content-md5") || text.contains("checksum"))
}
