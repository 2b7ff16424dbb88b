//! Connects to S3 buckets, and waits for the asynchronous calls of object stores.

use std::error::Error as _;
use std::io;
use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use breccia_backup::s3_retries::{RetryingConnector, added_timeout};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::HttpError;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

const SCHEME: &str = "s3://";
/// The variables that each select a source of credentials.
const CREDENTIAL_VARIABLES: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];
/// How long a request of an import may take, unless `AWS_TIMEOUT` is set. A download that times out
/// continues where it stopped.
pub(crate) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request of an export may take, unless `AWS_TIMEOUT` is set. An upload that times out
/// starts over, so this is enough for a whole chunk at 0.5 Mbit/s.
pub(crate) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a request is still retried after the time at which its first attempt would time out.
const RETRY_MARGIN: Duration = Duration::from_secs(60);
/// How often a request is retried, unless `AWS_MAX_ATTEMPTS` is set.
const RETRIES_MAX: usize = 25;
/// With this base, the random pauses soon stay near their maximum, and add up to about 45 seconds.
const BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(100),
    max_backoff: Duration::from_secs(2),
    base: 10.0,
};
/// How often the request that tests an endpoint is retried, after short pauses.
const PROBE_RETRIES_MAX: usize = 5;
/// The time after which the request that tests an endpoint is no longer retried.
const PROBE_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The credentials to use if the `AWS_…` environment variables provide none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Credentials {
    /// Requests are not signed, which suffices for a public bucket.
    #[default]
    Anonymous,
    /// The credentials come from the metadata service of the cloud instance.
    Instance,
}

/// Splits an S3 URL into its bucket and the rest. Returns `None` for any other text.
pub(crate) fn split(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix(SCHEME)?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

/// Connects with the settings of the environment. `timeout` is the default for each request.
pub(crate) fn connect(
    bucket: &str,
    credentials: Credentials,
    timeout: Duration,
) -> io::Result<Arc<dyn ObjectStore>> {
    let is_set = |name: &str| std::env::var_os(name).is_some();
    let mut builder =
        AmazonS3Builder::from_env().with_bucket_name(bucket).with_http_connector(RetryingConnector);
    if credentials == Credentials::Anonymous && !CREDENTIAL_VARIABLES.into_iter().any(is_set) {
        builder = builder.with_skip_signature(true);
    }
    // Object Lock requires a checksum. Amazon always accepts one, but other servers may not.
    let overrides =
        [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Checksum];
    if overrides.iter().all(|key| builder.get_config_value(key).is_none()) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let attempts = std::env::var("AWS_MAX_ATTEMPTS").ok().map(|text| text.parse::<NonZeroUsize>());
    let invalid = |_| io::Error::other("AWS_MAX_ATTEMPTS must be a positive integer");
    let retries = attempts.transpose().map_err(invalid)?.map_or(RETRIES_MAX, |all| all.get() - 1);
    probe(builder.clone(), retries)?;
    if !is_set("AWS_TIMEOUT") {
        let key = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
        builder = builder.with_config(key, format!("{}s", timeout.as_secs()));
    }
    let added = added_timeout(std::env::var("AWS_TIMEOUT").ok().as_deref(), timeout);
    let retry = RetryConfig {
        backoff: BACKOFF,
        max_retries: retries,
        retry_timeout: added.saturating_add(timeout + RETRY_MARGIN),
    };
    Ok(Arc::new(builder.with_retry(retry).build().map_err(|error| failed(&error))?))
}

/// Fails soon if the endpoint does not respond at all, because it is then probably mistyped.
fn probe(builder: AmazonS3Builder, retries: usize) -> io::Result<()> {
    let retry = RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: retries.min(PROBE_RETRIES_MAX),
        retry_timeout: PROBE_RETRY_TIMEOUT,
    };
    let store = builder.with_retry(retry).build().map_err(|error| failed(&error))?;
    wait(async move {
        let Err(error) = store.head(&Path::default()).await else { return Ok(()) };
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        if causes.any(|cause| cause.is::<HttpError>()) { Err(error) } else { Ok(()) }
    })
}

/// Starts a call on a runtime of its own, so that the caller may block whatever thread it is on.
pub(crate) fn start<T: Send + 'static>(
    call: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> io::Result<Started<T>> {
    static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
        Builder::new_multi_thread().worker_threads(1).thread_name("objects").enable_all().build()
    });
    let runtime = RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(Started(runtime.spawn(call)))
}

/// Runs a call to its end.
pub(crate) fn wait<T: Send + 'static>(
    call: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> io::Result<T> {
    start(call)?.wait()
}

/// A call in progress.
pub(crate) struct Started<T>(JoinHandle<object_store::Result<T>>);

impl<T> Started<T> {
    pub(crate) fn wait(self) -> io::Result<T> {
        // The caller may be a task that has used up its budget, and would never be woken.
        let ended = futures::executor::block_on(tokio::task::unconstrained(self.0));
        ended?.map_err(|error| failed(&error))
    }
}

fn failed(error: &object_store::Error) -> io::Error {
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    match error {
        object_store::Error::NotFound { .. } => io::Error::new(io::ErrorKind::NotFound, text),
        object_store::Error::Precondition { .. } => {
            io::Error::other("the file changed while it was being read")
        }
        // The client exposes the status of most responses only as text.
        _ if text.contains("403 Forbidden") || text.contains("401 Unauthorized") => {
            let message = format!(
                "{text}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                 --instance-credentials"
            );
            io::Error::new(io::ErrorKind::PermissionDenied, message)
        }
        _ if text.contains("404 Not Found") => io::Error::new(io::ErrorKind::NotFound, text),
        _ => io::Error::other(text),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    /// Starts a server that has one response for all requests, and returns the settings for it.
    fn server(response: &'static str) -> AmazonS3Builder {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let lines = BufReader::new(&client).lines().map_while(Result::ok);
                lines.take_while(|line| !line.is_empty()).for_each(drop);
                client.write_all(response.as_bytes()).unwrap();
            }
        });
        AmazonS3Builder::new()
            .with_endpoint(&endpoint)
            .with_allow_http(true)
            .with_bucket_name("bucket")
            .with_access_key_id("test")
            .with_secret_access_key("test")
            // These two override any HTTP proxy that the environment names.
            .with_proxy_url(&endpoint)
            .with_proxy_excludes("127.0.0.1")
    }

    #[test]
    fn a_silent_endpoint_is_given_up_early_but_an_overloaded_one_is_not() {
        let error = probe(server(""), RETRIES_MAX).unwrap_err();
        assert!(error.to_string().contains("after 5 retries"), "{error}");
        probe(server("HTTP/1.1 503 Slow Down\r\nConnection: close\r\n\r\n"), 1).unwrap();
    }
}
