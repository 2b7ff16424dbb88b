//! The health checks of a node that has services.

use std::sync::Arc;

use breccia_node::{Node, NodeConfig};
use breccia_server::Extensions;
use breccia_server::http::Config;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{AnyService, Service, Services, Tables};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::Running;

/// Whether each of the ways to ask says that the node is ready.
async fn signals(server: &Running) -> [bool; 4] {
    let mut health = HealthClient::new(server.channel().await);
    let grpc = health.check(HealthCheckRequest::default()).await.expect("responds");
    [
        server.get("/health/ready").await.status == 200,
        server.get("/health/serving").await.status == 200,
        grpc.get_ref().status() == ServingStatus::Serving,
        server.get("/metrics").await.text().contains("\nbreccia_ready 1\n"),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_ready_until_its_services_are_open_and_never_with_a_conflict() {
    let open = |tables: &mut Tables| tables.plain::<String, u64>("counts");
    let service: Arc<dyn AnyService> = Arc::new(Service::new("test.Counts", &[], open));
    let extensions = Extensions::default().with_services(Services::new([service]));
    let mut config = NodeConfig::in_memory();
    extensions.extend(&mut config);
    let node = Node::open(config).await.expect("a node");
    let server = Running::serve(node, |it| Config { extensions: extensions.clone(), ..it }).await;
    server.create("counts", "plain").await;
    assert_eq!(signals(&server).await, [false; 4]);
    assert!(server.get("/health/ready").await.text().contains("services"));
    assert_eq!(server.get("/health/live").await.status, 200);

    extensions.open(&server.node).await.expect_err("the name of its table is taken");
    assert_eq!(signals(&server).await, [false; 4]);

    server.node.drop_table("counts").await.expect("drops");
    extensions.open(&server.node).await.expect("opens");
    wait_until("the node is ready", async || signals(&server).await == [true; 4]).await;
}
