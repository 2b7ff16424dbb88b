//! What `doctor` must say about a fault.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use breccia_api::v1::Finding;
use breccia_testkit::faults::Operator;

use super::fault::Fault;

/// How long `doctor` may take to name a fault.
pub(super) const DIAGNOSED_WITHIN: Duration = Duration::from_secs(30);

/// A fault, with the names by which `doctor` knows its nodes.
#[derive(Debug, Clone)]
pub(super) struct Diagnosis {
    pub(super) fault: Fault,
    /// The ID of the victim.
    pub(super) id: String,
    /// The peer address of the victim.
    pub(super) peer: SocketAddr,
    /// The peer address at the other end of a broken link.
    pub(super) other: SocketAddr,
}

impl Diagnosis {
    /// Fails unless `doctor` names the victim and the cause now.
    pub(super) async fn check(&self, operator: &Operator) -> Result<()> {
        let findings = operator.doctor().await?;
        let lines = findings.iter().map(|it| format!("{}: {}", it.subject, it.message));
        ensure!(
            findings.iter().any(|finding| self.is_given_by(finding)),
            "doctor does not name {} on {}; its findings are {:?}",
            self.fault,
            self.peer,
            lines.collect::<Vec<_>>()
        );
        Ok(())
    }

    fn is_given_by(&self, Finding { subject, message, .. }: &Finding) -> bool {
        let node = format!("node {}", self.peer);
        let says = |cause: &str| *subject == node && message.starts_with(cause);
        match self.fault {
            Fault::Kill | Fault::Terminate | Fault::Pause | Fault::Partition | Fault::OneWay => {
                says("does not respond")
            }
            Fault::Link | Fault::OneWayLink => says(&format!("cannot connect to {}", self.other)),
            Fault::Disk => {
                says("rejects writes") && (message.contains("disk") || message.contains("space"))
            }
            Fault::Clock => says("its clock is"),
            Fault::SlowDisk => says("its disk is slow"),
            Fault::HungDisk => says("its disk is hung"),
            // The finding depends on what read the block first: a check, a request or a compaction.
            Fault::Corrupt => {
                let names_cause = ["corrupt", "damaged"].iter().any(|it| message.contains(it));
                let is_on = |name: &str| message.starts_with(&format!("the replica on {name} "));
                names_cause && (is_on(&node) || is_on(&self.short_id()) || says("rejects writes"))
            }
            _ => false,
        }
    }

    /// The victim's name in logs, which has the last twelve digits of its ID.
    fn short_id(&self) -> String {
        let digits = self.id.get(self.id.len().saturating_sub(12)..).unwrap_or_default();
        format!("n{}", digits.trim_start_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diagnosis_needs_both_the_right_node_and_the_right_cause() {
        let (victim, bystander) = ("node 127.0.0.1:1", "node 127.0.0.1:2");
        let table = [
            (Fault::HungDisk, victim, "its disk is hung: for 3 s", true),
            (Fault::HungDisk, bystander, "its disk is hung: for 3 s", false),
            (Fault::HungDisk, victim, "its disk is slow", false),
            (Fault::HungDisk, victim, "does not respond", false),
            (Fault::OneWayLink, victim, "cannot connect to 127.0.0.1:2", true),
            (Fault::OneWayLink, victim, "cannot connect to 127.0.0.1:3", false),
            (Fault::OneWayLink, bystander, "cannot connect to 127.0.0.1:1", false),
            (Fault::Corrupt, "s1", "the replica on node 127.0.0.1:1 is damaged: 9.sst", true),
            (Fault::Corrupt, "s1", "the replica on node 127.0.0.1:2 is damaged: 9.sst", false),
            (Fault::Corrupt, "s1", "the replica on nab is out of service: s1 is corrupt", true),
            (Fault::Corrupt, "s1", "the replica on nab is 9 s and 2 entries behind", false),
        ];
        for (fault, subject, message, expected) in table {
            let [peer, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            let diagnosis = Diagnosis { fault, id: format!("{:040x}", 0xab), peer, other };
            let finding =
                Finding { subject: subject.into(), message: message.into(), ..Finding::default() };
            assert_eq!(diagnosis.is_given_by(&finding), expected, "{fault}: {finding:?}");
        }
    }
}
