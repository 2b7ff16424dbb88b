//! Connects to S3 buckets, and waits for the asynchronous calls of object stores.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, RetryConfig};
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
const RETRIES_MAX: usize = 5;
/// The time after which a request is no longer retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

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

pub(crate) fn connect(bucket: &str, credentials: Credentials) -> io::Result<Arc<dyn ObjectStore>> {
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIMEOUT,
        ..Default::default()
    };
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    let has_credentials = CREDENTIAL_VARIABLES.iter().any(|name| std::env::var_os(name).is_some());
    let builder = match credentials {
        Credentials::Anonymous if !has_credentials => builder.with_skip_signature(true),
        _ => builder,
    };
    Ok(Arc::new(builder.build().map_err(|error| failed(&error))?))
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
            io::Error::other(format!(
                "{text}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                 --instance-credentials"
            ))
        }
        _ => io::Error::other(text),
    }
}
