//! The findings of `doctor` about staged tables and change feeds.

use std::time::Duration;

use breccia_types::table::live_name;

use crate::handles::ReportsHandle;
use crate::report::doctor::{Finding, Severity};

/// The age after which a staged copy is probably left over from a failed load.
const STAGED_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

impl ReportsHandle {
    pub(crate) fn table_findings(&self) -> Vec<Finding> {
        let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
        let (now, mut findings) = (self.node.clock().now(), Vec::new());
        let mut warn = |message, advice| {
            let (severity, subject) = (Severity::Warning, "cluster".to_owned());
            findings.push(Finding { severity, subject, message, advice });
        };
        for (name, table) in state.tables.iter().filter(|(name, _)| self.node.access().sees(name)) {
            let staged_at = state.rules.staged_at.get(&table.id);
            if let Some(live) = live_name(name)
                && staged_at.is_some_and(|at| at.saturating_add(STAGED_AGE_MAX) < now)
            {
                let loads = state.rules.loads.get(&table.id);
                let advice = match loads.and_then(|loads| loads.names.first()) {
                    Some(_) => "its load has not finished: load it again, or run".to_owned(),
                    None => format!("run `breccia table publish {live}` or"),
                };
                warn(
                    format!("has had a staged copy of table {live} for more than a day"),
                    format!("{advice} `breccia table drop {name}`"),
                );
            }
            let interval = state.backups.schedule.map(|schedule| schedule.interval_seconds);
            if let Some((retention, interval)) = state.rules.retention(table.id).zip(interval)
                && retention.as_secs() <= interval
            {
                warn(
                    format!(
                        "keeps the changes of table {name} for {} s, but makes a backup only every \
                         {interval} s, so the table cannot be restored to every moment",
                        retention.as_secs()
                    ),
                    format!("raise the retention with `breccia table alter {name} --changes`"),
                );
            }
        }
        findings
    }
}
