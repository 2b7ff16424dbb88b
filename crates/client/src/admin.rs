//! Inspecting and operating a cluster. The responses are the messages of the gRPC services `Admin`,
//! `Inventory`, `InferredColumns`, `Operations`, `Maintenance`, `Leadership` and `Splits`.

use std::time::Duration;

use breccia_api::v1;

use crate::client::Client;
use crate::request::Request;
use crate::service::{Asks, Call, Repeats, Sets};

pub use breccia_api::v1::{
    BlockedSplit, CheckRequest, CheckResponse, CheckedReplica, ConfigureResponse, DoctorResponse,
    DrainResponse, Finding, IndexesResponse, LeaderLoad, LoadAction, LoadReport, MaintenancePeriod,
    MaintenanceResponse, MemoryStatus, NewShard, NodeDetail, NodeDetailsResponse, NodeMetrics,
    NodeName, NodeStatus, NodeSummary, NodeVersion, NodesResponse, PlanRequest, PlanResponse,
    PlannedMove, RecoverRequest, RecoverResponse, RecoveredShard, RecoveryBackup, Replica,
    SafeToStopResponse, Severity, Shard, ShardStatus, ShardsResponse, SplitPolicyRequest,
    SplitResponse, SplitStatusResponse, StepDownResponse, StuckShard, UpgradeResponse,
};

/// A request `Q` with the response `A` that is always safe to retry.
type Question<Q, A> = Request<Call<Q, A, Repeats>>;
/// An idempotent change `Q` with the response `A`.
type Order<Q, A> = Request<Call<Q, A, Sets>>;

/// The node or the zone to which a maintenance period applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaintenanceTarget<'a> {
    /// A node's id, or one of its addresses.
    Node(&'a str),
    /// The name of a zone.
    Zone(&'a str),
}

impl Client {
    /// Returns the status of the node that receives the request. To choose that node, create the
    /// client with [`connect_to`](crate::ClientBuilder::connect_to).
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), breccia_client::Error> {
    /// let node = breccia_client::Client::builder().connect_to("10.0.0.1:7400").await?;
    /// println!("ready: {}", node.status().await?.ready);
    /// # Ok(())
    /// # }
    /// ```
    pub fn status(&self) -> Question<v1::StatusRequest, NodeStatus> {
        Call::new(self, "/breccia.v1.Admin/Status", None, v1::StatusRequest {})
    }

    /// Lists the nodes of the cluster with their status.
    pub fn nodes(&self) -> Question<v1::NodesRequest, NodesResponse> {
        Call::new(self, "/breccia.v1.Admin/Nodes", None, v1::NodesRequest {})
    }

    /// Returns the release, the weight and the step-down of each node.
    pub fn node_details(&self) -> Question<v1::NodeDetailsRequest, NodeDetailsResponse> {
        Call::new(self, "/breccia.v1.Inventory/NodeDetails", None, v1::NodeDetailsRequest {})
    }

    /// Lists the tables that are indexes of services.
    pub fn indexes(&self) -> Question<v1::IndexesRequest, IndexesResponse> {
        Call::new(self, "/breccia.v1.Inventory/Indexes", None, v1::IndexesRequest {})
    }

    /// Lists the columns of a table whose types an import chose.
    pub fn inferred_columns(
        &self,
        table: &str,
    ) -> Question<v1::DescribeTableRequest, v1::GetInferredResponse> {
        let message = v1::DescribeTableRequest { name: table.to_owned() };
        Call::new(self, "/breccia.v1.InferredColumns/GetInferred", None, message)
    }

    /// Like [`Client::set_columns`], and also records the names of the columns whose types an
    /// import chose.
    pub fn set_inferred_columns(
        &self,
        table: &str,
        columns: &[crate::Column],
        key_template: Option<String>,
        names: Vec<String>,
    ) -> Order<v1::SetInferredRequest, v1::Table> {
        self.change_inferred_columns(table, None, columns, key_template, names)
    }

    /// Like [`Client::set_inferred_columns`], but is rejected if the table's columns are no longer
    /// the `expected` ones.
    #[doc(hidden)]
    pub fn change_inferred_columns(
        &self,
        table: &str,
        expected: Option<&[crate::Column]>,
        columns: &[crate::Column],
        key_template: Option<String>,
        names: Vec<String>,
    ) -> Order<v1::SetInferredRequest, v1::Table> {
        let expected = expected.map(|columns| v1::ExpectedColumns {
            columns: columns.iter().map(Into::into).collect(),
        });
        let columns = columns.iter().map(Into::into).collect();
        let table = Some(v1::SetColumnsRequest { name: table.to_owned(), columns, key_template });
        let message = v1::SetInferredRequest { table, names, expected };
        Call::new(self, "/breccia.v1.InferredColumns/SetInferred", None, message)
    }

    /// Returns the schema of a typed table in the form that an export carries.
    #[doc(hidden)]
    pub fn export_schema(
        &self,
        table: &str,
    ) -> Question<v1::DescribeTableRequest, v1::ExportSchemaResponse> {
        let message = v1::DescribeTableRequest { name: table.to_owned() };
        Call::new(self, "/breccia.v1.Tables/ExportSchema", None, message)
    }

    /// Creates a typed table with a schema from [`Client::export_schema`].
    #[doc(hidden)]
    pub fn create_from_schema(
        &self,
        table: &str,
        options: &crate::TableOptions,
        schema: String,
    ) -> Request<Call<v1::CreateFromSchemaRequest, v1::Table, Asks>> {
        let options = Some(options.into());
        let message = v1::CreateFromSchemaRequest { name: table.to_owned(), options, schema };
        Call::new(self, "/breccia.v1.Tables/CreateFromSchema", None, message)
    }

    /// Lists the shards with their leaders and replicas.
    pub fn shards(&self) -> Question<v1::ShardsRequest, ShardsResponse> {
        Call::new(self, "/breccia.v1.Admin/Shards", None, v1::ShardsRequest {})
    }

    /// Lists findings that an operator should know about, most severe first, each with a
    /// recommended action.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// for finding in client.doctor().await?.findings {
    ///     println!("{}: {} {}", finding.subject, finding.message, finding.what_to_do);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn doctor(&self) -> Question<v1::DoctorRequest, DoctorResponse> {
        Call::new(self, "/breccia.v1.Admin/Doctor", None, v1::DoctorRequest {})
    }

    /// Starts to move all shards off a node, given by its id or one of its addresses. Returns the
    /// node's id immediately; [`Client::shards`] shows when the node is empty.
    pub fn drain(&self, node: &str) -> Order<v1::DrainRequest, DrainResponse> {
        self.set_drained(node, true)
    }

    /// Cancels the drain of a node, so that it stays in the cluster.
    pub fn cancel_drain(&self, node: &str) -> Order<v1::DrainRequest, DrainResponse> {
        self.set_drained(node, false)
    }

    fn set_drained(&self, node: &str, drained: bool) -> Order<v1::DrainRequest, DrainResponse> {
        let message = v1::DrainRequest { node: node.to_owned(), stay: !drained };
        Call::new(self, "/breccia.v1.Admin/Drain", None, message)
    }

    /// Keeps leaders off a node, which keeps its replicas, or with `undo` allows them again. Returns
    /// immediately; [`Client::shards`] shows the leaders.
    pub fn step_down(
        &self,
        node: &str,
        undo: bool,
    ) -> Order<v1::StepDownRequest, StepDownResponse> {
        let message = v1::StepDownRequest { node: node.to_owned(), undo };
        Call::new(self, "/breccia.v1.Leadership/StepDown", None, message)
    }

    /// Sets the target number of replicas per shard, from 1 to 9, which applies as far as there are
    /// enough nodes. With `None`, only returns the current setting.
    pub fn replicas(&self, count: Option<u32>) -> Order<v1::ConfigureRequest, ConfigureResponse> {
        let message = v1::ConfigureRequest { replicas: count, balance_load: None };
        Call::new(self, "/breccia.v1.Admin/Configure", None, message)
    }

    /// Turns balancing by load on or off. With `None`, only returns the current setting.
    pub fn balance_load(
        &self,
        is_enabled: Option<bool>,
    ) -> Order<v1::ConfigureRequest, ConfigureResponse> {
        let message = v1::ConfigureRequest { replicas: None, balance_load: is_enabled };
        Call::new(self, "/breccia.v1.Admin/Configure", None, message)
    }

    /// Splits a shard, such as `s3`, into two while it serves requests. `at` becomes the first slot
    /// of the upper one; by default, each gets half of the data.
    pub fn split(&self, shard: &str, at: Option<u32>) -> Order<v1::SplitRequest, SplitResponse> {
        let message = v1::SplitRequest { shard: shard.to_owned(), at };
        Call::new(self, "/breccia.v1.Splits/Split", None, message)
    }

    /// Reports the progress of splits, and the conditions under which shards are split.
    pub fn split_status(&self) -> Question<v1::SplitStatusRequest, SplitStatusResponse> {
        Call::new(self, "/breccia.v1.Splits/SplitStatus", None, v1::SplitStatusRequest {})
    }

    /// Changes the conditions under which shards are split.
    pub fn set_split_policy(
        &self,
        policy: SplitPolicyRequest,
    ) -> Order<SplitPolicyRequest, SplitStatusResponse> {
        Call::new(self, "/breccia.v1.Splits/SetSplitPolicy", None, policy)
    }

    /// Reports the progress of a rolling upgrade.
    pub fn upgrade(&self) -> Order<v1::UpgradeRequest, UpgradeResponse> {
        let message = v1::UpgradeRequest { finish: false };
        Call::new(self, "/breccia.v1.Operations/Upgrade", None, message)
    }

    /// Enables the features of the new version, once all nodes run it. Afterward, the cluster
    /// rejects nodes that run older versions.
    pub fn finish_upgrade(&self) -> Order<v1::UpgradeRequest, UpgradeResponse> {
        let message = v1::UpgradeRequest { finish: true };
        Call::new(self, "/breccia.v1.Operations/Upgrade", None, message)
    }

    /// Returns the moves that a change of the cluster would cause, and changes nothing.
    pub fn plan(&self, change: PlanRequest) -> Question<PlanRequest, PlanResponse> {
        Call::new(self, "/breccia.v1.Maintenance/Plan", None, change)
    }

    /// Reports whether every shard would keep its majority if a node were stopped now. `node` is
    /// the node's id or one of its addresses.
    pub fn safe_to_stop(&self, node: &str) -> Question<v1::SafeToStopRequest, SafeToStopResponse> {
        let message = v1::SafeToStopRequest { node: node.to_owned() };
        Call::new(self, "/breccia.v1.Maintenance/SafeToStop", None, message)
    }

    /// Reports whether every shard would keep its majority if all nodes of a zone were stopped now.
    pub fn safe_to_stop_zone(
        &self,
        zone: &str,
    ) -> Question<v1::SafeToStopZoneRequest, SafeToStopResponse> {
        let message = v1::SafeToStopZoneRequest { zone: zone.to_owned() };
        Call::new(self, "/breccia.v1.Maintenance/SafeToStopZone", None, message)
    }

    /// Begins a period of one second to 24 hours during which the replicas of a node or a zone are
    /// not rebuilt, in place of any earlier period of that target. Returns all active periods.
    pub fn start_maintenance(
        &self,
        target: MaintenanceTarget<'_>,
        duration: Duration,
    ) -> Order<v1::StartMaintenanceRequest, MaintenanceResponse> {
        let mut message =
            v1::StartMaintenanceRequest { seconds: duration.as_secs(), ..Default::default() };
        match target {
            MaintenanceTarget::Node(node) => message.node = node.to_owned(),
            MaintenanceTarget::Zone(zone) => message.zone = zone.to_owned(),
        }
        Call::new(self, "/breccia.v1.Maintenance/StartMaintenance", None, message)
    }

    /// Ends the maintenance period of a node or a zone, if it has one. Returns those that remain.
    pub fn end_maintenance(
        &self,
        target: MaintenanceTarget<'_>,
    ) -> Order<v1::EndMaintenanceRequest, MaintenanceResponse> {
        let mut message = v1::EndMaintenanceRequest::default();
        match target {
            MaintenanceTarget::Node(node) => message.node = node.to_owned(),
            MaintenanceTarget::Zone(zone) => message.zone = zone.to_owned(),
        }
        Call::new(self, "/breccia.v1.Maintenance/EndMaintenance", None, message)
    }

    /// Lists the active maintenance periods.
    pub fn maintenance(&self) -> Question<v1::ListMaintenanceRequest, MaintenanceResponse> {
        let message = v1::ListMaintenanceRequest {};
        Call::new(self, "/breccia.v1.Maintenance/ListMaintenance", None, message)
    }

    /// Continues from the surviving replicas after a majority was lost for good, and bans the lost
    /// nodes. Acknowledged writes that only they had are lost. Unless the request confirms the
    /// recovery, the response is a plan and nothing changes.
    pub fn recover(&self, request: RecoverRequest) -> Question<RecoverRequest, RecoverResponse> {
        Call::new(self, "/breccia.v1.Maintenance/Recover", None, request)
    }

    /// Compares the replicas of one shard by content, and optionally rebuilds those that differ.
    /// Each replica reads all its rows, so give a large shard a long
    /// [`deadline`](Request::deadline).
    pub fn check(&self, request: CheckRequest) -> Question<CheckRequest, CheckResponse> {
        Call::new(self, "/breccia.v1.Maintenance/Check", None, request)
    }
}
