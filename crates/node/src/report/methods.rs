//! The methods of services that are stuck or have crashed.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};

use super::doctor::{Finding, Severity};
use crate::cluster::control::{Answer, Ask};
use crate::handles::ReportsHandle;

/// How long a node may take to respond.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// Returns the methods that have a problem on this node. It must not block.
pub(crate) type MethodMonitor = Box<dyn Fn() -> Vec<MethodHealth> + Send + Sync>;

/// The problems of one method on one node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MethodHealth {
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The number of calls that have held a thread for too long.
    pub stuck_calls: u64,
    /// The time for which the oldest of those calls has run.
    pub longest_seconds: u64,
    /// Whether stuck calls hold all the threads that the method may use.
    pub is_exhausted: bool,
    /// The number of threads that crashed calls hold.
    pub crashed_threads: u64,
    /// The cause of the crash for which the cluster has disabled the method.
    pub disabled: Option<String>,
}

/// A problem of a method, and its remedy.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct MethodFault {
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// `disabled`, `stuck` or `crashed`.
    pub state: &'static str,
    /// What `doctor` reports.
    pub finding: Finding,
}

/// The result of [`ReportsHandle::method_faults`].
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct MethodFaults {
    /// The problems on all nodes that responded.
    pub faults: Vec<MethodFault>,
    /// The peer address and the error of each other node.
    pub missing: Vec<(String, String)>,
}

impl ReportsHandle {
    /// Sets the source of [`ReportsHandle::method_health`]. Only the first call has an effect.
    #[doc(hidden)]
    pub fn monitor_methods(&self, monitor: MethodMonitor) {
        self.node.inner.shared.method_monitor.get_or_init(|| monitor);
    }

    /// The methods that have a problem on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn method_health(&self) -> Vec<MethodHealth> {
        self.node.inner.shared.method_monitor.get().map(|monitor| monitor()).unwrap_or_default()
    }

    /// Asks every node for its stuck and crashed methods.
    #[doc(hidden)]
    pub fn method_faults(&self) -> BoxFuture<'_, MethodFaults> {
        Box::pin(async move {
            let members = self.node.members();
            let asking: Vec<_> = members
                .iter()
                .map(|it| self.node.cluster().ask_node(it.node, Ask::Backlog, RESPONSE_WITHIN))
                .collect();
            let mut all = MethodFaults::default();
            for (member, answer) in members.into_iter().zip(join_all(asking).await) {
                match answer {
                    Ok(Answer::Backlog { methods, .. }) => all.add(&member.peer, &methods),
                    Ok(_) => all.missing.push((member.peer, "unexpected response".to_owned())),
                    Err(error) => all.missing.push((member.peer, error.to_string())),
                }
            }
            all
        })
    }
}

impl MethodFaults {
    /// Adds the report of a node. Every node reports a disabled method, which is listed once.
    pub(super) fn add(&mut self, peer: &str, methods: &[MethodHealth]) {
        let node = if peer.is_empty() { "this node".to_owned() } else { format!("node {peer}") };
        for health in methods {
            let MethodHealth { service, method, .. } = health;
            let is_listed = self.faults.iter().any(|fault| {
                fault.state == "disabled" && (&fault.service, &fault.method) == (service, method)
            });
            for (state, finding) in [
                ("disabled", health.disabled_finding().filter(|_| !is_listed)),
                ("stuck", health.stuck_finding(&node)),
                ("crashed", health.crashed_finding(&node)),
            ] {
                let (service, method) = (service.clone(), method.clone());
                self.faults.extend(finding.map(|finding| MethodFault {
                    service,
                    method,
                    state,
                    finding,
                }));
            }
        }
    }
}

impl MethodHealth {
    fn disabled_finding(&self) -> Option<Finding> {
        let (Self { service, method, .. }, cause) = (self, self.disabled.as_ref()?);
        Some(Finding {
            severity: Severity::Critical,
            subject: "cluster".into(),
            message: format!("has disabled {service}/{method} because a call crashed: {cause}"),
            advice: format!(
                "fix the method, or drop the call that crashes it (see `breccia calls --dead`), \
                 then run `breccia calls retry --service {service} --method {method}`"
            ),
        })
    }

    fn stuck_finding(&self, node: &str) -> Option<Finding> {
        let Self { service, method, stuck_calls, longest_seconds, is_exhausted, .. } = self;
        let exhausted = if *is_exhausted { "; the method has no thread left" } else { "" };
        (*stuck_calls > 0).then(|| Finding {
            severity: if *is_exhausted { Severity::Critical } else { Severity::Warning },
            subject: node.to_owned(),
            message: format!(
                "has {} of {service}/{method}, running for up to {longest_seconds} s{exhausted}",
                counted(*stuck_calls, "stuck call")
            ),
            advice: "look for an endless loop or a blocking call in the method; if the calls do \
                     not return, restart the node"
                .into(),
        })
    }

    fn crashed_finding(&self, node: &str) -> Option<Finding> {
        let Self { service, method, crashed_threads, .. } = self;
        (*crashed_threads > 0).then(|| Finding {
            severity: Severity::Warning,
            subject: node.to_owned(),
            message: format!(
                "has lost {} to crashes of {service}/{method}",
                counted(*crashed_threads, "thread")
            ),
            advice: "find the crash in the node's log, and restart the node to release the memory \
                     and locks that the call held"
                .into(),
        })
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disabled_method_is_listed_once_and_other_faults_for_each_node() {
        let disabled = MethodHealth {
            service: "a.B".into(),
            method: "C".into(),
            disabled: Some("stack overflow".into()),
            ..MethodHealth::default()
        };
        let mut all = MethodFaults::default();
        all.add("x", &[MethodHealth { crashed_threads: 1, ..disabled.clone() }]);
        all.add("y", &[MethodHealth { stuck_calls: 1, ..disabled.clone() }]);
        all.add("z", &[MethodHealth { stuck_calls: 8, is_exhausted: true, ..disabled }]);
        let found: Vec<_> = all
            .faults
            .iter()
            .map(|it| (it.state, &*it.finding.subject, it.finding.severity))
            .collect();
        let expected = [
            ("disabled", "cluster", Severity::Critical),
            ("crashed", "node x", Severity::Warning),
            ("stuck", "node y", Severity::Warning),
            ("stuck", "node z", Severity::Critical),
        ];
        assert_eq!(found, expected);
        assert!(all.faults.iter().all(|fault| fault.finding.message.contains("a.B/C")));
    }
}
