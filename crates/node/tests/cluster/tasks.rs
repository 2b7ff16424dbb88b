//! A cluster in which a background task of one node has panicked.

use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::wait_until;
use breccia_types::TableOptions;

use crate::support::put;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_failed_task_loses_its_leaders_and_the_others_report_it() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    let (healthy, failed) = (&cluster.nodes[0], &cluster.nodes[2]);
    failed.reports().task_monitor().run("reclaim", || panic!("overflow"));
    assert!(!failed.is_ready());
    wait_until("another node reports the task", async || {
        let findings = healthy.reports().doctor().await.expect("findings");
        findings.iter().any(|finding| finding.message.contains("`reclaim` panicked: overflow"))
    })
    .await;
    let leads_nothing = async || !failed.placement().shards().any(|(shard, _)| failed.leads(shard));
    wait_until("its leaders have moved", leads_nothing).await;
    let table = failed.create_table("t", TableOptions::default()).await.expect("creates");
    put(failed, &table, 1).await;
    assert_eq!(healthy.reports().task_failure(), None);
    cluster.shut_down().await;
}
