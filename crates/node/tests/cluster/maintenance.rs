//! A zone that is down for maintenance.

use std::time::Duration;

use breccia_node::{Maintenance, MaintenanceTarget};
use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::wait_until;

const REPLACE_AFTER: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_keeps_its_replicas_until_its_maintenance_expires() {
    let mut cluster = Cluster::start(0).await;
    for zone in ["a", "b", "c", "c"] {
        cluster
            .join_with(&|config| {
                config.replace_after = REPLACE_AFTER;
                config.peering.as_mut().expect("a cluster").zone = zone.to_owned();
            })
            .await;
    }
    // The first node declares the period and then stops, so another driver must honor it.
    let away = cluster.nodes.remove(0);
    let zone = || MaintenanceTarget::Zone("a".to_owned());
    Maintenance::new(&away).start(zone(), Duration::from_secs(3_600)).await.expect("starts");
    let node = &cluster.nodes[0];
    let maintenance = Maintenance::new(node);
    let is_safe =
        async |zone: &str| maintenance.check_zone_stop(zone).await.expect("an answer").is_safe();
    wait_until("each zone may stop", async || {
        is_safe("c").await && is_safe("b").await && is_safe("a").await
    })
    .await;
    let held = || node.placement().held_by(away.id()).count();
    let before = held();
    assert!(before > 0);

    away.shutdown().await;
    tokio::time::sleep(3 * REPLACE_AFTER).await;
    assert_eq!(held(), before);
    assert!(!is_safe("b").await);
    let findings = node.reports().doctor().await.expect("findings");
    let is_reported =
        findings.iter().any(|it| it.subject == "zone a" && it.message.contains("are not rebuilt"));
    assert!(is_reported, "{findings:?}");

    let shorten = async || maintenance.start(zone(), Duration::from_secs(1)).await.is_ok();
    wait_until("the period is shortened", shorten).await;
    wait_until("the zone is rebuilt", async || held() == 0).await;
    cluster.shut_down().await;
}
