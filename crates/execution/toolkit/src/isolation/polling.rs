//! Runs the future of an asynchronous method.
//!
//! Each poll is a job for the method's threads, so a future that blocks occupies one of them and
//! delays no other call. A future that awaits occupies none.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Interrupted;
use super::compartment::Compartment;
use super::threads::TaskRuntime;
use crate::limits::ASYNC_STUCK_AFTER;

/// The interval at which a waiting call checks whether its method has crashed. The call may be
/// waiting for the very task that crashed.
const CRASH_CHECKED_EVERY: Duration = Duration::from_secs(1);

/// A value whose destructor is user code, and therefore runs on a thread of its method.
pub(crate) struct Confined<T: Send + 'static> {
    value: Option<T>,
    compartment: Arc<Compartment>,
}

/// What the polls of one future share.
struct Call {
    key: Vec<u8>,
    woken: Notify,
}

impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.woken.notify_one();
    }
}

/// Polls a future until it is ready. Dropping the returned future cancels it at its next `await`.
pub(super) async fn drive<T: Send + 'static>(
    compartment: &Arc<Compartment>,
    key: &[u8],
    future: BoxFuture<'static, T>,
) -> Result<T, Interrupted> {
    // A future that has never been polled has run no user code, and can be dropped anywhere.
    compartment.admit(&[]).map_err(Interrupted::Failed)?;
    let runtime = compartment.task_runtime()?;
    let mut future = Confined::new(future, compartment);
    let call = Arc::new(Call { key: key.to_vec(), woken: Notify::new() });
    loop {
        let (polled, runtime) = (Arc::clone(&call), runtime.clone());
        match compartment.execute(Duration::MAX, move || future.poll(&polled, &runtime)).await?? {
            ControlFlow::Break(output) => return Ok(output),
            ControlFlow::Continue(pending) => future = pending,
        }
        while timeout(CRASH_CHECKED_EVERY, call.woken.notified()).await.is_err() {
            compartment.check_enabled().map_err(Interrupted::Failed)?;
        }
    }
}

impl Compartment {
    fn task_runtime(self: &Arc<Self>) -> Result<Handle, Interrupted> {
        let mut runtime = self.runtime.lock();
        if let Some(runtime) = &*runtime {
            return Ok(runtime.handle.clone());
        }
        let new = TaskRuntime::new(self.threads.cores, Arc::downgrade(self))
            .map_err(|error| Interrupted::Failed(format!("cannot start a runtime: {error}")))?;
        Ok(runtime.insert(new).handle.clone())
    }
}

impl<T: Send + 'static> Confined<T> {
    pub(crate) fn new(value: T, compartment: &Arc<Compartment>) -> Self {
        Self { value: Some(value), compartment: Arc::clone(compartment) }
    }

    pub(crate) const fn get(&self) -> Option<&T> {
        self.value.as_ref()
    }
}

impl<T: 'static> Confined<BoxFuture<'static, T>> {
    fn poll(
        mut self,
        call: &Arc<Call>,
        runtime: &Handle,
    ) -> Result<ControlFlow<T, Self>, Interrupted> {
        self.compartment.check_enabled().map_err(Interrupted::Failed)?;
        let (_runtime, waker) = (runtime.enter(), Waker::from(Arc::clone(call)));
        let output = self.compartment.enter(&call.key, ASYNC_STUCK_AFTER, || {
            let mut future = self.value.take()?;
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(output);
            }
            self.value = Some(future);
            None
        });
        Ok(output.map_or(ControlFlow::Continue(self), ControlFlow::Break))
    }
}

impl<T: Send + 'static> Drop for Confined<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            let entered = Arc::clone(&self.compartment);
            self.compartment.detach(move || entered.enter(&[], ASYNC_STUCK_AFTER, || drop(value)));
        }
    }
}
