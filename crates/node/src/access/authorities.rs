//! What an admin has to do with the CA of the cluster: let nodes join, and rotate it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_service::meta::{MetaReply, MetaWrite};
use breccia_tls::Invitation;
use breccia_types::{Authorities, RequestError, Right, Timestamp};
use futures::future::BoxFuture;
use rustls::sign::CertifiedKey;

use crate::cluster::meta::unexpected;
use crate::node::Node;

/// How many nodes a join token names: enough to find one that runs.
const NAMED_MAX: usize = 3;
const NO_CA: &str = "an open cluster has none: `breccia secure mixed` or `required` makes one";

/// All that a new node needs to join the cluster.
pub struct JoinToken {
    /// What it is started with, as `--join TOKEN`. Secret.
    pub token: String,
    /// The nodes that it leads to.
    pub addresses: Vec<String>,
    /// When it ends.
    pub expires_at: Timestamp,
}

/// The CA of a cluster, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterKeys {
    /// What is agreed on.
    pub agreed: Authorities,
    /// The certificates for clients to trust, in PEM form.
    pub certificates: String,
}

impl Node {
    /// The CA of the cluster; `None` if it has none, or this node has not got it yet.
    #[must_use]
    pub fn cluster_keys(&self) -> Option<ClusterKeys> {
        let agreed = self.inner.shared.view.state()?.authorities.clone()?;
        let used = self.inner.cluster.keys.used()?;
        let certificates = used.agreed(None, &agreed).as_ref().unwrap_or(&used).certificates();
        Some(ClusterKeys { agreed, certificates })
    }

    /// A certificate of the cluster's CA for clients that have reached this node at this address; `None`
    /// without a CA. Nobody's rights are asked for: it is for front ends.
    #[must_use]
    pub fn certificate_at(&self, address: IpAddr) -> Option<Arc<CertifiedKey>> {
        let made = self.inner.cluster.keys.certificate_at(address, self.inner.shared.clock.now());
        made.inspect_err(|error| tracing::error!(%error, "no certificate for clients")).ok()?
    }

    /// Lets nodes join for a while.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if nodes do without, [`RequestError::NotPermitted`], or what
    /// asking the cluster reports.
    pub fn create_join_token(
        &self,
        lasts: Duration,
    ) -> BoxFuture<'_, Result<JoinToken, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.refresh().await?;
            // A token counts only if it is by the newest key. One that no node can give is as good as lost.
            self.inner.cluster.follow_keys.catch_up().await;
            let own = self.peer_address();
            let agreed = self.cluster_keys().map(|keys| keys.agreed).filter(|it| it.is_required);
            let Some((agreed, used)) = agreed.zip(self.inner.cluster.keys.used()) else {
                let reason = format!("nodes join this cluster without one: use --join {own}");
                return Err(RequestError::InvalidArgument { argument: "join token", reason });
            };
            let others = self.members().into_iter().map(|member| member.peer);
            let others = others.filter(|peer| *peer != own && !peer.is_empty());
            let addresses = [own.clone()].into_iter().chain(others).take(NAMED_MAX).collect();
            let expires_at = self.inner.shared.clock.now().saturating_add(lasts);
            let newer = used.agreed(None, &agreed);
            let token = Invitation::new(newer.as_ref().unwrap_or(&used), addresses, expires_at);
            let token = token.map_err(RequestError::internal)?;
            self.audit(format!("make a join token for {} s", lasts.as_secs())).await;
            Ok(JoinToken { addresses: token.addresses.clone(), token: token.into(), expires_at })
        })
    }

    /// Begins to replace the CA of the cluster, which goes on by itself. Join tokens from before end.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is none, or it is being replaced; or as
    /// [`Node::create_join_token`].
    pub fn replace_cluster_keys(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.refresh().await?;
            let refused = |reason: &str| RequestError::InvalidArgument {
                argument: "CA",
                reason: reason.to_owned(),
            };
            let state = self.inner.shared.view.state();
            let found = state.and_then(|state| Some((state.id, state.authorities.clone()?)));
            let (cluster, present) = found.ok_or_else(|| refused(NO_CA))?;
            if !present.is_settled() {
                return Err(refused("it is being replaced, which waits for every node to run"));
            }
            let made =
                Arc::clone(&self.inner.cluster.keys).on_disk(move |keys| keys.make(cluster)).await;
            let to = present.with_successor(made.map_err(RequestError::internal)?);
            match self
                .change_audited(&MetaWrite::SetAuthorities { from: Some(present), to })
                .await?
            {
                MetaReply::Done => {
                    // From now on it gives the new key to the others.
                    self.inner.cluster.follow_keys.catch_up().await;
                    Ok(())
                }
                MetaReply::Refused { .. } => Err(refused("somebody else is replacing it")),
                other => Err(unexpected(&other)),
            }
        })
    }
}
