//! Disables a method that has crashed, until the program changes or an operator enables it.
//!
//! The crashed thread disables the method on its node, and writes a file to the data directory in
//! case the process ends. The supervisor then moves the record to the meta shard.
//!
//! ```text
//! crash-<digest of the method's name>    "1\n" | build ID | "\n" | cause | "\n" | key
//! request to enable a method             version u8 = 1 | JSON [service or null, method]
//! ```

use std::ffi::{CString, OsStr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use breccia_meta::DisabledMethod;
use breccia_node::program::build_id;
use breccia_node::{Lead, Node};
use breccia_ring::key::shown;
use breccia_shard::Route;
use breccia_types::id::digest;
use breccia_types::{RequestError, Slot};
use bytes::Bytes;
use futures::future::join_all;
use rustix::fs::{Mode, OFlags};
use tokio::time::{Instant, timeout};

use super::compartment::Compartment;
use super::crash::Cause;
use super::supervisor::CHECKED_EVERY;
use super::{Isolation, Name};
use crate::calls::Calls;
use crate::registry::Registry;

/// The start of the error of a disabled method. Other nodes recognize it, so it must not change.
const DISABLED: &str = "the method is disabled because it crashed";
const VERSION: u8 = 1;
/// The time for which a node tries to reach the meta shard or another leader.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);

/// Whether a call has failed because its method is disabled, so that a retry is pointless.
pub(crate) fn is_disabled(error: &str) -> bool {
    error.starts_with(DISABLED)
}

/// Whether a method is disabled. Each number is a [`Cause`], or 0.
pub(super) struct Switch {
    /// A crash on this node that the meta shard has not recorded yet.
    local: AtomicU8,
    /// A crash that the meta shard has recorded.
    recorded: AtomicU8,
    /// The path of the crash file, unless the node has no disk.
    file: Option<CString>,
    header: String,
}

impl Switch {
    /// Creates the switch of a method, and applies the crash file that an earlier process has left.
    pub(super) fn load(directory: Option<&Path>, (service, method): Name<'_>) -> Self {
        let name = u128::from_be_bytes(digest(format!("{service}/{method}").as_bytes()));
        let path = directory.map(|directory| directory.join(format!("crash-{name:032x}")));
        let header = format!("{VERSION}\n{}\n", build_id());
        let stored = path.as_ref().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        let cause = stored.strip_prefix(header.as_bytes()).map(|crash| {
            let mut lines = crash.splitn(2, |byte| *byte == b'\n');
            let cause = Cause::parse(lines.next().unwrap_or_default());
            let key = shown(lines.next().unwrap_or_default());
            tracing::error!(
                %service, %method, %key, cause = cause.name(),
                "a method crashed before this node restarted, and stays disabled"
            );
            cause as u8
        });
        Self {
            local: AtomicU8::new(cause.unwrap_or_default()),
            recorded: AtomicU8::new(0),
            file: path.and_then(|path| CString::new(path.into_os_string().into_vec()).ok()),
            header,
        }
    }

    /// Records a crash. Safe to call in a signal handler. The file only has to outlive the process,
    /// so it is not synced, and the method is disabled even if the file cannot be written.
    pub(super) fn trip(&self, cause: Cause, key: &[u8]) {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        if let Some(path) = self.file.as_deref()
            && let Ok(file) = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)
        {
            let parts = [self.header.as_bytes(), cause.name().as_bytes(), b"\n", key];
            let _ = rustix::io::writev(file, &parts.map(std::io::IoSlice::new));
        }
        self.local.store(cause as u8, SeqCst);
    }

    pub(super) fn cause(&self) -> Option<Cause> {
        cause_in(&self.local).or_else(|| cause_in(&self.recorded))
    }

    async fn forget_local(&self) {
        if let Some(path) = &self.file {
            // The file may never have been written.
            let _ = tokio::fs::remove_file(OsStr::from_bytes(path.as_bytes())).await;
        }
        self.local.store(0, SeqCst);
    }
}

fn cause_in(stored: &AtomicU8) -> Option<Cause> {
    Cause::ALL.get(usize::from(stored.load(SeqCst)).checked_sub(1)?).copied()
}

impl Compartment {
    /// Waits until the method is disabled, and returns the error for its calls.
    pub(crate) async fn disabled(&self) -> String {
        loop {
            tokio::time::sleep(CHECKED_EVERY).await;
            if let Err(reason) = self.check_enabled() {
                return reason;
            }
        }
    }

    /// Returns the error for the calls of a disabled method.
    pub(crate) fn check_enabled(&self) -> Result<(), String> {
        let Some(cause) = self.switch.cause() else { return Ok(()) };
        Err(format!(
            "{DISABLED} ({}): release a fix, or enable it with `breccia calls retry --method {}`",
            cause.name(),
            self.method
        ))
    }
}

impl Isolation {
    /// Tells the cluster about this node's crashes, and applies those of the other nodes.
    pub(crate) async fn exchange_crashes(&self, node: &Node) {
        let _alone = self.disabling.lock().await;
        self.apply(&node.services().known_disabled_methods());
        let mut recording = Vec::new();
        for compartment in self.all() {
            let cause = cause_in(&compartment.switch.local);
            recording.extend(cause.map(|cause| record(node, compartment, cause)));
        }
        join_all(recording).await;
    }

    fn apply(&self, records: &[DisabledMethod]) {
        for compartment in self.all() {
            let mut own = records.iter().filter(|it| it.build == build_id());
            let record = own.find(|it| (&*it.service, &*it.method) == compartment.name());
            let cause = record.map_or(0, |it| Cause::parse(it.cause.as_bytes()) as u8);
            compartment.switch.recorded.store(cause, SeqCst);
        }
    }

    /// Forgets this node's own crashes of a method, and catches up with the cluster's records.
    async fn enable(
        &self,
        node: &Node,
        service: Option<&str>,
        method: &str,
    ) -> Result<(), RequestError> {
        let _alone = self.disabling.lock().await;
        let selected: Vec<_> =
            self.all().filter(|it| matches(it.name(), service, method)).collect();
        for compartment in selected {
            compartment.switch.forget_local().await;
        }
        let records = timeout(REQUEST_TIME_MAX, node.services().disabled_methods()).await;
        self.apply(&records.map_err(|_| RequestError::DeadlineExceeded)??);
        Ok(())
    }
}

/// Moves the record of a crash to the meta shard. After a failure, the next exchange tries again.
async fn record(node: &Node, compartment: &Compartment, cause: Cause) {
    let record = DisabledMethod {
        service: compartment.service.to_owned(),
        method: compartment.method.clone(),
        build: build_id().to_owned(),
        cause: cause.name().to_owned(),
    };
    if let Ok(Ok(())) =
        timeout(REQUEST_TIME_MAX, node.services().disable_method(record, false)).await
    {
        compartment.switch.recorded.store(cause as u8, SeqCst);
        compartment.switch.forget_local().await;
    }
}

fn matches(name: Name<'_>, service: Option<&str>, method: &str) -> bool {
    name == (service.unwrap_or(name.0), method)
}

impl Calls {
    /// Enables the disabled methods with this name on all nodes, and returns their full names.
    pub(crate) async fn enable_method(
        &self,
        service: Option<&str>,
        method: &str,
    ) -> Result<Vec<String>, RequestError> {
        let (node, isolation) = (self.node(), &self.registry().isolation);
        isolation.exchange_crashes(node).await;
        let mut enabled = Vec::new();
        for record in node.services().disabled_methods().await? {
            if matches((&record.service, &record.method), service, method) {
                enabled.push(format!("{}/{method}", record.service));
                node.services().disable_method(record, true).await?;
            }
        }
        enabled.sort();
        enabled.dedup();
        isolation.enable(node, service, method).await?;
        // The leaders must know before the parked calls are retried, or they would park them again.
        // One that does not respond learns it from the meta shard.
        let mut request = vec![VERSION];
        serde_json::to_writer(&mut request, &(service, method)).map_err(RequestError::internal)?;
        let (request, deadline) = (Bytes::from(request), Instant::now() + REQUEST_TIME_MAX);
        let (mut leaders, mut requests) = (Vec::new(), Vec::new());
        for (shard, slots) in node.placement().shards() {
            let leader = node.leader(shard);
            if leader.is_none_or(|leader| !leaders.contains(&leader)) {
                leaders.extend(leader);
                let tell = |slot| node.route_until::<Enabling>(slot, request.clone(), deadline);
                requests.extend(Slot::new(*slots.start()).map(tell));
            }
        }
        join_all(requests).await;
        Ok(enabled)
    }
}

/// Enables a method on the leader of a shard.
pub(crate) struct Enabling(pub(crate) Lead, pub(crate) Arc<Registry>);

impl Route for Enabling {
    const NAME: &'static str = "service-enable";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        let json = request.strip_prefix(&[VERSION]).unwrap_or_default();
        let (service, method): (Option<String>, String) =
            serde_json::from_slice(json).map_err(RequestError::internal)?;
        self.1.isolation.enable(&self.0.node()?, service.as_deref(), &method).await?;
        Ok(Bytes::new())
    }

    fn may_repeat(_: &[u8]) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_crash_file_disables_its_method_after_a_restart_of_the_same_build() {
        let directory = tempfile::tempdir().expect("a directory");
        let load = |method| Switch::load(Some(directory.path()), ("a.B", method));
        load("C").trip(Cause::StackOverflow, b"k\ney");
        assert_eq!((load("C").cause(), load("D").cause()), (Some(Cause::StackOverflow), None));

        let path = load("C").file.expect("a path").into_string().expect("UTF-8");
        let stored = std::fs::read_to_string(&path).expect("reads");
        assert_eq!(stored, format!("1\n{}\nstack overflow\nk\ney", build_id()));
        load("C").forget_local().await;
        assert_eq!(load("C").cause(), None);

        std::fs::write(path, stored.replace(build_id(), "another")).expect("writes");
        assert_eq!(load("C").cause(), None);
    }
}
