//! What an operator changes about the cluster: which nodes stay, and how many copies there are.

use breccia_service::meta::{MetaRefusal, MetaReply, MetaWrite, Settings};
use breccia_types::limits::REPLICAS_MAX;
use breccia_types::{Member, MemberStatus, RequestError, Right};
use futures::future::BoxFuture;

use crate::cluster::meta::unexpected;
use crate::node::Node;

impl Node {
    /// Tells a node to leave the cluster, or to stay after all. Its replicas are made on other
    /// nodes, as far as there are any, and go from it. Once it holds none and has ended it is
    /// forgotten; one that has ended already is given up at once. `name` is its identity as
    /// people or clusters write it, or one of its addresses. Returns the node.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such node, or no other that stays; or
    /// what writing reports.
    pub fn mark<'a>(
        &'a self,
        name: &'a str,
        status: MemberStatus,
    ) -> BoxFuture<'a, Result<Member, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            self.refresh().await?;
            let refused = |reason: &str| {
                let reason = format!("{name:?} {reason}");
                RequestError::InvalidArgument { argument: "node", reason }
            };
            let unknown = || refused("is no node of this cluster; `breccia nodes` lists them");
            let mut member = self.members().into_iter().find(|member| is_called(member, name));
            let member = member.as_mut().ok_or_else(unknown)?;
            match self.change_audited(&MetaWrite::Mark { node: member.node, status }).await? {
                MetaReply::Done => {
                    member.status = status;
                    Ok(member.clone())
                }
                MetaReply::Refused { refusal: MetaRefusal::UnknownNode } => Err(unknown()),
                MetaReply::Refused { refusal: MetaRefusal::LastNode } => {
                    Err(refused("is the last node that stays: let another one join first"))
                }
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Sets how many replicas each shard is to have, while there are nodes for them.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if it is 0 or above [`REPLICAS_MAX`], or what writing
    /// reports.
    pub fn set_replicas(&self, replicas: u8) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            if !(1..=REPLICAS_MAX).contains(&replicas) {
                let reason = format!("{replicas} is not possible; choose 1 to {REPLICAS_MAX}");
                return Err(RequestError::InvalidArgument { argument: "replicas", reason });
            }
            let settings = Settings { replicas };
            match self.change_audited(&MetaWrite::Configure { settings }).await? {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// How many replicas each shard is to have; `None` if this node does not know the cluster yet.
    #[must_use]
    pub fn replicas_wanted(&self) -> Option<u8> {
        Some(self.inner.shared.view.state()?.settings.replicas)
    }
}

fn is_called(member: &Member, name: &str) -> bool {
    let Member { node, peer, http, resp, .. } = member;
    let addresses = [peer, http, resp].into_iter().filter(|address| !address.is_empty());
    addresses.into_iter().any(|address| address == name)
        || node.to_string() == name
        || node.to_cluster_name() == name
}
