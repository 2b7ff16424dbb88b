//! Watches the certificates that an operator has supplied, which the cluster cannot renew itself.

use std::sync::Weak;

use breccia_types::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::cluster::probe::Probes;
use crate::node::Node;
use crate::report::doctor::{Finding, Severity, name_of};
use crate::report::overview::ClusterOverview;

/// How long before a certificate expires it is reported.
const WARNING_SECONDS: i64 = 14 * 24 * 60 * 60;
const RENEW: &str = "renew it and replace the file, which the node reloads within five seconds";

/// The certificates that a node's front ends present instead of those of the cluster's CA.
#[derive(Default)]
pub struct Certificates(Mutex<Vec<Weak<dyn CertificateSource>>>);

/// A certificate that can be replaced while the node runs.
pub trait CertificateSource: Send + Sync {
    /// Describes the current certificate, unless its dates cannot be read.
    fn status(&self) -> Option<CertificateStatus>;
}

/// The state of a certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// The first second in which the certificate is valid.
    pub not_before: i64,
    /// The last second in which the certificate is valid.
    pub not_after: i64,
    /// The earliest expiry among the certificates of its issuers, if the file has any.
    pub issuers_not_after: Option<i64>,
    /// Why the files cannot be loaded as they are now, if they cannot.
    pub reload_failure: Option<String>,
}

impl Certificates {
    /// Returns the certificates of a node.
    #[must_use]
    pub fn of(node: &Node) -> &Self {
        &node.inner.shared.certificates
    }

    /// Reports on a certificate until it is dropped.
    pub fn watch(&self, source: Weak<dyn CertificateSource>) {
        let mut sources = self.0.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(source);
    }

    /// Returns the certificate that expires first, if the node has any.
    #[must_use]
    pub fn first_to_expire(&self) -> Option<CertificateStatus> {
        let sources = self.0.lock().clone();
        let statuses = sources.iter().filter_map(|source| source.upgrade()?.status());
        statuses.min_by_key(|status| status.not_after)
    }
}

/// Reports the certificates of all nodes that clients reject, now or soon.
pub(super) fn certificate_findings(
    overview: &ClusterOverview,
    probes: &Probes,
    now: Timestamp,
) -> Vec<Finding> {
    let of_nodes = overview.nodes.iter().filter_map(|node| {
        let status = probes.0.get(&node.member.node)?.certificate.as_ref()?;
        Some(findings(&name_of(node), status, now.as_millis() / 1_000))
    });
    of_nodes.flatten().collect()
}

fn findings(subject: &str, status: &CertificateStatus, now: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut find = |severity, problem: String, advice: &str| {
        let message = format!("its certificate (--tls-cert) {problem}");
        findings.push(Finding {
            severity,
            subject: subject.into(),
            message,
            advice: advice.into(),
        });
    };
    let soon = now + WARNING_SECONDS;
    if status.not_after < now {
        let problem = format!("expired at {}: TLS clients cannot connect", show(status.not_after));
        find(Severity::Critical, problem, RENEW);
    } else if now < status.not_before {
        let start = show(status.not_before);
        let problem = format!("is not valid before {start}: TLS clients cannot connect");
        find(Severity::Critical, problem, "check the clock, or put the previous certificate back");
    } else if status.not_after < soon {
        find(Severity::Warning, format!("expires at {}", show(status.not_after)), RENEW);
    }
    // This is never critical, because a client may not need that issuer to reach a trusted root.
    if let Some(end) = status.issuers_not_after.filter(|end| *end < soon) {
        let problem = format!("has an issuer that is valid only until {}", show(end));
        find(
            Severity::Warning,
            problem,
            "get the current chain from your CA, and replace the file",
        );
    }
    if let Some(reason) = &status.reload_failure {
        let advice = "correct the files: the node keeps its certificate, but could not restart";
        find(Severity::Warning, format!("cannot be reloaded: {reason}"), advice);
    }
    findings
}

fn show(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 60 * 60;

    #[test]
    fn a_certificate_is_reported_from_two_weeks_before_its_end() {
        let table = [
            (0, None, vec![Severity::Critical]),
            (DAY, None, vec![]),
            (76 * DAY, None, vec![]),
            (76 * DAY + 1, None, vec![Severity::Warning]),
            (90 * DAY, None, vec![Severity::Warning]),
            (90 * DAY + 1, None, vec![Severity::Critical]),
            (DAY, Some(20 * DAY), vec![]),
            (10 * DAY, Some(20 * DAY), vec![Severity::Warning]),
            (30 * DAY, Some(20 * DAY), vec![Severity::Warning]),
        ];
        for (now, issuers_not_after, expected) in table {
            let status = CertificateStatus {
                not_before: DAY,
                not_after: 90 * DAY,
                issuers_not_after,
                reload_failure: None,
            };
            let found: Vec<_> = findings("n", &status, now).iter().map(|it| it.severity).collect();
            assert_eq!(found, expected, "at {now}");
        }
    }
}
