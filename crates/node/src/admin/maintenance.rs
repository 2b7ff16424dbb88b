//! Planned downtime of nodes and zones.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_meta::maintenance::{MaintenancePeriod, MaintenanceScope};
use breccia_meta::{ClusterState, MetaReply, MetaWrite};
use breccia_types::limits::MAINTENANCE_MAX;
use breccia_types::{Member, RequestError, Right, Timestamp};
use futures::future::BoxFuture;

use crate::base::meta::unexpected;
use crate::cluster::probe::Probes;
use crate::cluster::stopping::GroupStopCheck;
use crate::node::Node;

/// Declares the periods during which the replicas of a node or a zone are not rebuilt, and checks
/// whether a zone can be stopped.
#[derive(Clone, Copy)]
pub struct Maintenance<'a> {
    node: &'a Node,
}

/// A node or a zone, as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaintenanceTarget {
    /// A node's id, or one of its addresses.
    Node(String),
    /// The name of a zone.
    Zone(String),
}

impl<'a> Maintenance<'a> {
    /// Acts through a node handle, with the permissions of that handle.
    #[must_use]
    pub const fn new(node: &'a Node) -> Self {
        Self { node }
    }

    /// Begins a period that replaces any earlier one of the target, and returns the active periods.
    /// `duration` is rounded down to whole seconds.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such target or the duration is not between
    /// one second and [`MAINTENANCE_MAX`]; any error of writing to the meta shard.
    pub fn start(
        self,
        target: MaintenanceTarget,
        duration: Duration,
    ) -> BoxFuture<'a, Result<Vec<MaintenancePeriod>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            if duration.as_secs() == 0 || duration > MAINTENANCE_MAX {
                return Err(RequestError::rejected(format!(
                    "a maintenance period lasts from 1 second to {} hours; to extend one, start \
                     it again before it expires",
                    MAINTENANCE_MAX.as_secs() / 3_600
                )));
            }
            let scope = self.resolve(target).await?;
            self.set(scope, Some(duration.as_secs())).await
        })
    }

    /// Ends the period of the target, if it has one, and returns the periods that remain. A node
    /// stays in maintenance for as long as its zone does.
    ///
    /// # Errors
    /// As [`Maintenance::start`].
    pub fn end(
        self,
        target: MaintenanceTarget,
    ) -> BoxFuture<'a, Result<Vec<MaintenancePeriod>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let scope = self.resolve(target).await?;
            self.set(scope, None).await
        })
    }

    /// Returns the active periods, the oldest first.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] without the permission `observe`, or any error of reading the
    /// meta shard.
    pub fn periods(self) -> BoxFuture<'a, Result<Vec<MaintenancePeriod>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let state = self.node.inner.cluster.meta.current_state().await?;
            Ok(self.active(&state))
        })
    }

    /// Returns when the maintenance of a member expires, as far as this node knows. Returns `None`
    /// if the member is not in maintenance, or the caller lacks the permission `observe`.
    #[must_use]
    pub fn until(self, member: &Member) -> Option<Timestamp> {
        let state = self.node.inner.shared.view.state()?;
        state
            .maintenance
            .until(member, self.node.clock().now())
            .filter(|_| self.node.access().may_observe())
    }

    /// Checks whether every shard would keep its majority if all nodes of a zone were stopped now.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such zone, or as
    /// [`ReportsHandle::overview`](crate::handles::ReportsHandle::overview).
    pub fn check_zone_stop(
        self,
        zone: &'a str,
    ) -> BoxFuture<'a, Result<GroupStopCheck, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let overview = self.node.reports().overview().await?;
            let mut members: Vec<_> = overview.nodes.iter().map(|it| it.member.clone()).collect();
            check_zone(&members, zone)?;
            members.retain(|member| member.zone == zone);
            let probes = Probes::collect(&self.node.inner, &overview).await;
            Ok(GroupStopCheck::new(members, &overview, &probes))
        })
    }

    async fn resolve(self, target: MaintenanceTarget) -> Result<MaintenanceScope, RequestError> {
        let state = self.node.inner.cluster.meta.current_state().await?;
        match target {
            MaintenanceTarget::Node(name) => {
                Ok(MaintenanceScope::Node(self.node.cluster().member_called(&name)?.node))
            }
            MaintenanceTarget::Zone(zone) => {
                let scope = MaintenanceScope::Zone(zone.clone());
                // A period can outlive the last node of its zone.
                if self.active(&state).iter().all(|period| period.scope != scope) {
                    check_zone(&self.node.members(), &zone)?;
                }
                Ok(scope)
            }
        }
    }

    async fn set(
        self,
        scope: MaintenanceScope,
        seconds: Option<u64>,
    ) -> Result<Vec<MaintenancePeriod>, RequestError> {
        let reply = self
            .node
            .access()
            .change_audited(&MetaWrite::SetMaintenance { scope, seconds })
            .await?;
        if reply != MetaReply::Done {
            return Err(unexpected(&reply));
        }
        let state = self.node.inner.shared.view.known_state()?;
        Ok(self.active(&state))
    }

    /// The active periods, except those of nodes that have left the cluster.
    fn active(self, state: &ClusterState) -> Vec<MaintenancePeriod> {
        let applies = |period: &&MaintenancePeriod| match &period.scope {
            MaintenanceScope::Node(node) => state.members.contains_key(node),
            MaintenanceScope::Zone(_) => true,
        };
        state.maintenance.active(self.node.clock().now()).filter(applies).cloned().collect()
    }
}

fn check_zone(members: &[Member], zone: &str) -> Result<(), RequestError> {
    let mut zones: BTreeSet<_> = members.iter().map(|member| member.zone.as_str()).collect();
    zones.remove("");
    if zones.contains(zone) {
        return Ok(());
    }
    let known = if zones.is_empty() {
        "no node was started with --zone".to_owned()
    } else {
        format!("its zones are {}", Vec::from_iter(zones).join(", "))
    };
    let reason = format!("{zone:?} is not a zone of this cluster; {known}");
    Err(RequestError::InvalidArgument { argument: "zone", reason })
}
