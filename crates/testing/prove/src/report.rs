//! The report of a run, in Markdown.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::nemesis::{AdviceCounts, Fault};
use crate::run::scale::{ScaleEvent, ScaleReport};
use crate::run::{DrillReport, Report, RunConfig};

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary(f)?;
        self.faults(f)?;
        self.found(f)
    }
}

impl fmt::Display for DrillReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.summary(f)?;
        self.report.faults(f)?;
        let mut pairs: BTreeMap<_, usize> = BTreeMap::new();
        for pair in &self.pairs {
            *pairs.entry(pair).or_default() += 1;
        }
        if !pairs.is_empty() {
            writeln!(f, "\n| overlapping faults | count |\n|---|---|")?;
        }
        for ((first, second), count) in pairs {
            writeln!(f, "| {first} + {second} | {count} |")?;
        }
        if self.advice != AdviceCounts::default() {
            let AdviceCounts { yes, no, diagnoses } = self.advice;
            writeln!(f, "\n| advice checked | count |\n|---|---|")?;
            writeln!(f, "| safe-to-stop said yes, and writes continued after the stop | {yes} |")?;
            writeln!(f, "| safe-to-stop said no, and yes after the fault | {no} |")?;
            writeln!(f, "| doctor named the node and the cause | {diagnoses} |")?;
        }
        write_checks(f, "transactions", &self.transactions)?;
        write_checks(f, "statements", &self.statements)?;
        self.report.found(f)
    }
}

fn write_checks(f: &mut fmt::Formatter<'_>, title: &str, checks: &[(&str, usize)]) -> fmt::Result {
    if !checks.is_empty() {
        writeln!(f, "\n| {title} | count |\n|---|---|")?;
    }
    for (check, count) in checks {
        let warning = if *count == 0 { " (NOT CHECKED in this run)" } else { "" };
        writeln!(f, "| {check} | {count}{warning} |")?;
    }
    Ok(())
}

impl fmt::Display for ScaleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.summary(f)?;
        writeln!(f, "\n| event | time (s) | longest time without a write to a shard (s) |")?;
        writeln!(f, "|---|---|---|")?;
        for ScaleEvent { summary, took, gap } in &self.events {
            writeln!(f, "| {summary} | {:.1} | {:.1} |", took.as_secs_f64(), gap.as_secs_f64())?;
        }
        self.report.found(f)
    }
}

impl Report {
    fn summary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RunConfig { cluster, workload, faults, .. } = &self.config;
        let verdict = if self.findings.is_good() { "all guarantees held" } else { "FAILED" };
        writeln!(f, "# Fault test of a cluster of {} nodes: {verdict}\n", cluster.nodes)?;
        let faults: Vec<&str> = faults.iter().map(|fault| fault.name()).collect();
        writeln!(
            f,
            "- seed {}, {} shards, {:.0} s",
            workload.seed,
            cluster.shards,
            self.took.as_secs_f64()
        )?;
        if !faults.is_empty() {
            writeln!(f, "- faults requested: {}", faults.join(", "))?;
        }
        let (keys, operations) = (self.findings.keys, self.findings.operations);
        writeln!(f, "- {operations} operations on {keys} keys were checked")?;
        if let Some(rotations) = self.findings.rotations {
            writeln!(f, "- nodes used TLS, and their CA was rotated {rotations} times")?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "- logs and data are kept in {}", kept.display())?;
        }
        self.outcomes(f)
    }

    fn outcomes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n| protocol | completed | rejected | unknown |\n|---|---|---|---|")?;
        for (protocol, counts) in &self.counts {
            let (answered, refused, unknown) = (counts.answered, counts.refused, counts.unknown);
            writeln!(f, "| {protocol} | {answered} | {refused} | {unknown} |")?;
        }
        Ok(())
    }

    fn faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_fault: BTreeMap<Fault, (usize, Duration)> = BTreeMap::new();
        for happened in &self.happened {
            let (times, longest) = by_fault.entry(happened.fault).or_default();
            *times += 1;
            *longest = (*longest).max(happened.gap.length);
        }
        writeln!(
            f,
            "\n| fault | count | longest time without a write to a shard (s) |\n|---|---|---|"
        )?;
        for (fault, (times, longest)) in by_fault {
            writeln!(f, "| {fault} | {times} | {:.2} |", longest.as_secs_f64())?;
        }
        Ok(())
    }

    fn found(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for trouble in &self.findings.troubles {
            writeln!(f, "\nProblem: {trouble}")?;
        }
        for key in &self.findings.undecided {
            writeln!(f, "\nUndecided: the history of {key} has too many orders to search")?;
        }
        for violation in &self.findings.violations {
            writeln!(
                f,
                "\n## Violation at {}\n\n```text\n{}```",
                violation.key, violation.counterexample
            )?;
        }
        Ok(())
    }
}
