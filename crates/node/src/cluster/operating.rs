//! Operator commands that change the cluster: draining nodes, moving leaders off them, and setting
//! the number of replicas.

use breccia_meta::{MetaRefusal, MetaReply, MetaWrite, Settings};
use breccia_types::limits::REPLICAS_MAX;
use breccia_types::{Member, MemberStatus, RequestError, Right};
use futures::future::BoxFuture;

use crate::base::meta::unexpected;
use crate::base::view::is_called;
use crate::handles::ClusterHandle;

impl ClusterHandle {
    /// Starts or cancels the draining of a node, and returns that member. `name` is the node's id,
    /// in its short or its 40-digit form, or one of its addresses.
    ///
    /// The replicas of a draining node move to other nodes, as far as there are any. The node is
    /// removed from the cluster once it holds no replicas and has stopped. The cluster does not
    /// wait for a node that has already stopped.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such node or it is the last active one, or
    /// any error of writing to the meta shard.
    pub fn mark<'a>(
        &'a self,
        name: &'a str,
        status: MemberStatus,
    ) -> BoxFuture<'a, Result<Member, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            self.node.refresh().await?;
            let member = self.member_called(name)?;
            match self
                .node
                .access()
                .change_audited(&MetaWrite::Mark { node: member.node, status })
                .await?
            {
                MetaReply::Done => Ok(Member { status, ..member }),
                MetaReply::Refused { refusal: MetaRefusal::UnknownNode } => Err(unknown_node(name)),
                MetaReply::Refused { refusal: MetaRefusal::LastNode } => {
                    Err(invalid_node(name, "is the last active node; add another node first"))
                }
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Keeps leaders off a node or, with `undo`, allows them again, and returns that member. The node
    /// keeps its replicas, and still leads the shards that no other node can lead.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such node or no other node could lead;
    /// any error of writing to the meta shard.
    pub fn step_down<'a>(
        &'a self,
        name: &'a str,
        undo: bool,
    ) -> BoxFuture<'a, Result<Member, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let state = self.node.inner.cluster.meta.current_state().await?;
            let member = self.member_called(name)?;
            let mut others = state.members.keys().filter(|other| **other != member.node);
            if !undo && others.all(|other| state.has_stepped_down(*other)) {
                return Err(RequestError::rejected(format!(
                    "{name} is the last node that may lead; add a node, or run `breccia step-down \
                     --undo` for another one"
                )));
            }
            match self
                .node
                .access()
                .change_audited(&MetaWrite::StepDown { node: member.node, undo })
                .await?
            {
                MetaReply::Done => Ok(member),
                MetaReply::Refused { .. } => Err(unknown_node(name)),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Sets the number of replicas of each shard, which applies as far as there are enough nodes.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if `replicas` is 0 or above [`REPLICAS_MAX`], or any error
    /// of writing to the meta shard.
    pub fn set_replicas(&self, replicas: u8) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            check_replica_count(replicas)?;
            let settings = Settings { replicas };
            match self.node.access().change_audited(&MetaWrite::Configure { settings }).await? {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the configured number of replicas of each shard; `None` if this node has not
    /// received the cluster state yet.
    #[must_use]
    pub fn replicas_wanted(&self) -> Option<u8> {
        Some(self.node.inner.shared.view.state()?.settings.replicas)
    }

    /// Finds a member by its id or one of its addresses.
    pub(crate) fn member_called(&self, name: &str) -> Result<Member, RequestError> {
        let members = self.node.members();
        if let Some(member) = members.iter().find(|member| is_called(member, name)) {
            return Ok(member.clone());
        }
        if !name.is_empty() && members.iter().any(|member| member.zone == name) {
            let reason = "is a zone, not a node; `safe-to-stop` and `maintenance` accept `--zone`";
            return Err(invalid_node(name, reason));
        }
        Err(unknown_node(name))
    }
}

pub(crate) fn check_replica_count(replicas: u8) -> Result<(), RequestError> {
    if (1..=REPLICAS_MAX).contains(&replicas) {
        return Ok(());
    }
    let reason = format!("{replicas} is out of range; choose 1 to {REPLICAS_MAX}");
    Err(RequestError::InvalidArgument { argument: "replicas", reason })
}

fn unknown_node(name: &str) -> RequestError {
    invalid_node(name, "is not a node of this cluster; `breccia nodes` lists the nodes")
}

fn invalid_node(name: &str, reason: &str) -> RequestError {
    RequestError::InvalidArgument { argument: "node", reason: format!("{name:?} {reason}") }
}
