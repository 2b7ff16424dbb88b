//! The findings of `doctor` about slow or unavailable storage.

use breccia_store::{WriteStall, transient_remedy};

use crate::report::doctor::{Finding, Severity};
use crate::storage::health::RESTART;

/// The advice for a node that rejects writes for this reason.
pub(super) fn read_only_advice(reason: &str) -> &'static str {
    if reason.contains(RESTART) {
        return RESTART;
    }
    transient_remedy(reason).unwrap_or("free disk space, or enlarge the disk of the data directory")
}

/// Explains slow writes, if RocksDB is holding back those of a database.
pub(super) fn stall_finding(database: &str, stall: WriteStall) -> Option<Finding> {
    let effect = match (stall.is_stopped, stall.delayed_bytes_per_second) {
        (true, _) => "blocked".to_owned(),
        (false, 0) => return None,
        (false, rate) => format!("throttled to {} KiB/s", rate.div_ceil(1_024)),
    };
    Some(Finding {
        severity: Severity::Warning,
        subject: "node".into(),
        message: format!(
            "writes to its {database} database are {effect} until flushes and compactions catch up"
        ),
        advice: "if this persists, check the node's log for failed compactions; otherwise reduce \
                 the write rate, use a faster disk, or raise --threads and --memory"
            .into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_follows_the_cause() {
        let table = [
            ("write failed temporarily: IO error: 7.log: Too many open files", "ulimit -n"),
            ("the disk quota is used up: IO error: Disk quota exceeded", "raise the quota"),
            ("the disk of data has 7 bytes left", "free disk space"),
            ("Input/output error; fix the cause, then restart the node", "restart"),
        ];
        for (reason, advice) in table {
            assert!(read_only_advice(reason).contains(advice), "{reason}");
        }
    }

    #[test]
    fn a_write_stall_is_reported_with_its_database() {
        let message = |stall| stall_finding("log", stall).map(|finding| finding.message);
        let mut stall = WriteStall::default();
        assert_eq!(message(stall), None);
        stall.delayed_bytes_per_second = 16 << 10;
        assert!(message(stall).is_some_and(|text| text.contains("throttled to 16 KiB/s")));
        stall.is_stopped = true;
        assert!(message(stall).is_some_and(|text| text.contains("log database are blocked")));
    }
}
