//! The gRPC service `Inventory`.

use breccia_api::v1;
use breccia_api::v1::inventory_server::Inventory;
use breccia_node::Weight;
use breccia_types::{Partition, RequestError};
use tonic::Request;

use crate::http::app::App;

type Result<T> = std::result::Result<T, RequestError>;

impl Inventory for App {
    methods! {
        node_details [Observe]: v1::NodeDetailsRequest => v1::NodeDetailsResponse,
        indexes []: v1::IndexesRequest => v1::IndexesResponse,
    }
}

async fn node_details(
    app: App,
    _: Request<v1::NodeDetailsRequest>,
) -> Result<v1::NodeDetailsResponse> {
    let nodes = app.node.node_details().await.into_iter().map(|details| v1::NodeDetail {
        id: details.node.to_cluster_name(),
        release: details.release,
        weight: details.weight.map(Weight::get),
        stepped_down: details.has_stepped_down,
    });
    Ok(v1::NodeDetailsResponse { nodes: nodes.collect() })
}

async fn indexes(app: App, _: Request<v1::IndexesRequest>) -> Result<v1::IndexesResponse> {
    let mut tables = app.node.tables().await?;
    tables.retain(|table| table.options.partition == Partition::SECOND_COMPONENT);
    Ok(v1::IndexesResponse { names: tables.iter().map(|table| table.name.clone()).collect() })
}
