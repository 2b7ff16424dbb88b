//! Lets a service run its reads and reductions on threads of its own.

use std::any::Any;
use std::pin::Pin;

use breccia_types::RequestError;
use bytes::Bytes;

/// The result of a [`Job`], whose type only the job's creator knows.
pub type Output = Box<dyn Any + Send>;
/// Work that may block, and may never return.
pub type Job = Box<dyn FnOnce() -> Output + Send>;
/// A job in progress. Dropping it cancels the job unless the job has started.
pub type Execution = Pin<Box<dyn Future<Output = Result<Output, Unfinished>> + Send>>;

/// Runs the job of one request.
pub struct Executor(Box<dyn FnOnce(Job) -> Execution + Send>);

/// What the caller of a job that did not finish receives.
#[derive(Debug)]
pub enum Unfinished {
    /// This response or partial result, in the service's encoding.
    Response(Bytes),
    /// An error.
    Failed(RequestError),
}

impl Executor {
    /// Creates an executor from the function that runs the job.
    pub fn new(run: impl FnOnce(Job) -> Execution + Send + 'static) -> Self {
        Self(Box::new(run))
    }

    /// Runs `work`. If it does not finish, `respond` converts the service's response into a result.
    ///
    /// # Errors
    /// The error of `work`, or of [`Unfinished::Failed`].
    pub async fn run<T: Send + 'static, E: From<RequestError> + Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
        respond: impl FnOnce(Bytes) -> T,
    ) -> Result<T, E> {
        match (self.0)(Box::new(move || Box::new(work()))).await {
            Ok(output) => *output
                .downcast::<Result<T, E>>()
                .map_err(|_| RequestError::internal("an executor returned another job's result"))?,
            Err(Unfinished::Response(response)) => Ok(respond(response)),
            Err(Unfinished::Failed(error)) => Err(error.into()),
        }
    }
}
