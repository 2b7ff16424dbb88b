//! Calls methods that panic, recurse, block and spin, and requires that no other client notices.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::Client;
use breccia_client::service_admin::CallFilter;
use futures::future::join_all;
use tokio::time::sleep;

use super::inject::Patience;
use super::plan::Step;
use crate::clients::Targets;
use crate::cluster::{Cluster, ShardLeader};
use crate::example::connect;
use crate::retry::retry;
use crate::workload::Workload;

const SERVICE: &str = "prove.Faults";
/// The methods that a client calls, each with the method that then misbehaves.
const METHODS: [(&str, &str); 6] = [
    ("Write", "Write"),
    ("Read", "Read"),
    ("Here", "Here"),
    ("Route", "Route"),
    ("Send", "Receive"),
    ("Cause", "Effect"),
];
/// The mistakes, each with its number of concurrent calls.
const MISTAKES: [(&str, usize); 4] = [("panic", 10), ("recurse", 6), ("block", 100), ("spin", 100)];
/// How long the leaders must stay in place beforehand. Earlier faults cause splits and rebalancing.
const SETTLED_FOR: Duration = Duration::from_secs(6);

/// The request of every method.
#[derive(Clone, PartialEq, prost::Message)]
struct Mistake {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    fault: String,
    #[prost(uint64, tag = "3")]
    millis: u64,
}

/// One method of the faulty service.
struct Method {
    targets: Targets,
    admin: Client,
    called: &'static str,
    faulty: &'static str,
}

/// Makes each mistake in turn, in a method that the form of the step selects.
pub(super) async fn call_bad_code(
    cluster: &Cluster,
    workload: &Workload,
    step: Step,
    patience: Patience,
) -> Result<()> {
    let admin = connect(&cluster.addresses()).await?;
    let leaders = retry(patience.whole, || settled_leaders(cluster)).await?;
    let failures = || workload.counts().iter().map(|(_, it)| it.refused + it.unknown).sum::<u64>();
    let failed_before = failures();
    let methods = METHODS.into_iter().cycle().skip(step.form as usize);
    for ((mistake, calls), (called, faulty)) in MISTAKES.into_iter().zip(methods) {
        let method =
            Method { targets: cluster.targets(step.hold), admin: admin.clone(), called, faulty };
        let checked = async {
            let calling = join_all((0..calls).map(|number| method.call(number, mistake)));
            if matches!(mistake, "block" | "spin") {
                tokio::join!(calling, sleep(step.hold));
            } else {
                let have_failed = calling.await.iter().all(Result::is_err);
                ensure!(have_failed || called != faulty, "a call succeeded");
            }
            if mistake == "recurse" {
                retry(patience.writable, || method.check_diagnosis(cluster)).await?;
            }
            retry(patience.whole, || method.repair()).await?;
            let (now, failed) = (cluster.leaders().await, failures() - failed_before);
            ensure!(now == leaders, "the leaders changed from {leaders:?} to {now:?}");
            ensure!(failed == 0, "{failed} requests of other clients failed");
            Ok(())
        };
        checked.await.with_context(|| format!("{calls} calls to {faulty} that {mistake}"))?;
    }
    Ok(())
}

async fn settled_leaders(cluster: &Cluster) -> Result<Vec<ShardLeader>> {
    let before = cluster.leaders().await;
    sleep(SETTLED_FOR).await;
    ensure!(!before.is_empty() && cluster.leaders().await == before, "the leaders keep moving");
    Ok(before)
}

impl Method {
    /// Makes a call on a key of its own. If the method blocks or spins, it does so until the
    /// client's deadline.
    async fn call(&self, number: usize, fault: &str) -> Result<()> {
        let millis = u64::try_from(self.targets.deadline.as_millis())?;
        let request = Mistake { key: format!("{fault}-{number}"), fault: fault.to_owned(), millis };
        let node = number % self.targets.nodes.len();
        self.targets.call_service(node, (SERVICE, self.called), request).await
    }

    async fn check_diagnosis(&self, cluster: &Cluster) -> Result<()> {
        let name = format!("{SERVICE}/{}", self.faulty);
        let findings = cluster.operator(0)?.doctor().await?;
        let mut lines = findings.iter().map(|it| format!("{}: {}", it.subject, it.message));
        let is_named = lines.any(|line| line.contains(&name) && line.contains("disabled"));
        ensure!(is_named, "doctor does not report that {name} is disabled: {findings:?}");
        Ok(())
    }

    /// Drops the method's pending calls and enables it, as an operator would. Fails unless the
    /// method then works through every node.
    async fn repair(&self) -> Result<()> {
        let (service, method) = (Some(SERVICE.to_owned()), Some(self.faulty.to_owned()));
        let filter = CallFilter { service, method, ..CallFilter::default() };
        self.admin.drop_calls(filter.clone(), false).await?;
        let pending = self.admin.list_calls(filter.clone(), None).await?.total;
        ensure!(pending == 0, "{pending} calls are still pending");
        self.admin.retry_calls(filter).await?;
        let calls = (0..self.targets.nodes.len()).map(|number| self.call(number, "none"));
        join_all(calls).await.into_iter().collect()
    }
}
