//! Administration of the cluster's CA: creating join tokens and rotating the CA.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{MetaReply, MetaWrite};
use breccia_tls::Invitation;
use breccia_types::{Authorities, RequestError, Right, Timestamp};
use futures::future::BoxFuture;
use rustls::sign::CertifiedKey;

use crate::base::meta::unexpected;
use crate::handles::AccessHandle;

/// How many nodes a join token names: enough to find one that is running.
const NAMED_MAX: usize = 3;
const NO_CA: &str = "an open cluster has no CA; `breccia secure mixed` or `required` creates one";

/// A token with which new nodes can join the cluster.
pub struct JoinToken {
    /// The secret token, which a new node receives as `--join TOKEN`.
    pub token: String,
    /// The peer addresses that the token contains.
    pub addresses: Vec<String>,
    /// When the token expires.
    pub expires_at: Timestamp,
}

/// The CA of a cluster, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterKeys {
    /// The trusted and signing CAs, as recorded in the meta shard.
    pub agreed: Authorities,
    /// The certificates for clients to trust, in PEM form.
    pub certificates: String,
}

impl AccessHandle {
    /// Returns the cluster's CA; `None` if the cluster has none or this node has not received it
    /// yet.
    #[must_use]
    pub fn cluster_keys(&self) -> Option<ClusterKeys> {
        let agreed = self.node.inner.shared.view.state()?.authorities.clone()?;
        let used = self.node.inner.cluster.keys.used()?;
        let certificates = used.agreed(None, &agreed).as_ref().unwrap_or(&used).certificates();
        Some(ClusterKeys { agreed, certificates })
    }

    /// Returns a certificate, signed by the cluster's CA, for clients that connected to this node
    /// at `address`; `None` if there is no CA. This method is meant for front ends and checks no
    /// permissions.
    #[must_use]
    pub fn certificate_at(&self, address: IpAddr) -> Option<Arc<CertifiedKey>> {
        let made = self
            .node
            .inner
            .cluster
            .keys
            .certificate_at(address, self.node.inner.shared.clock.now());
        made.inspect_err(|error| tracing::error!(%error, "cannot issue a certificate")).ok()?
    }

    /// Creates a join token that is valid for the duration `lasts`.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the cluster does not use join tokens,
    /// [`RequestError::NotPermitted`], or any error of reading the meta shard.
    pub fn create_join_token(
        &self,
        lasts: Duration,
    ) -> BoxFuture<'_, Result<JoinToken, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.node.refresh().await?;
            // A token is valid only if the newest key signs it. A key that no node can supply is
            // effectively lost.
            self.node.inner.cluster.follow_keys.catch_up().await;
            let own = self.node.cluster().peer_address();
            let agreed = self.cluster_keys().map(|keys| keys.agreed).filter(|it| it.is_required);
            let Some((agreed, used)) = agreed.zip(self.node.inner.cluster.keys.used()) else {
                let reason = format!("this cluster does not use join tokens; use --join {own}");
                return Err(RequestError::InvalidArgument { argument: "join token", reason });
            };
            let others = self.node.members().into_iter().map(|member| member.peer);
            let others = others.filter(|peer| *peer != own && !peer.is_empty());
            let addresses = [own.clone()].into_iter().chain(others).take(NAMED_MAX).collect();
            let expires_at = self.node.inner.shared.clock.now().saturating_add(lasts);
            let newer = used.agreed(None, &agreed);
            let token = Invitation::new(newer.as_ref().unwrap_or(&used), addresses, expires_at);
            let token = token.map_err(RequestError::internal)?;
            self.audit(format!("make a join token for {} s", lasts.as_secs())).await;
            Ok(JoinToken { addresses: token.addresses.clone(), token: token.into(), expires_at })
        })
    }

    /// Starts a rotation of the cluster's CA, which continues in the background. The rotation
    /// revokes existing join tokens.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the cluster has no CA or a rotation is in progress;
    /// otherwise as [`AccessHandle::create_join_token`].
    pub fn replace_cluster_keys(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Admin)?;
            self.node.refresh().await?;
            let refused = |reason: &str| RequestError::InvalidArgument {
                argument: "CA",
                reason: reason.to_owned(),
            };
            let state = self.node.inner.shared.view.state();
            let found = state.and_then(|state| Some((state.id, state.authorities.clone()?)));
            let (cluster, present) = found.ok_or_else(|| refused(NO_CA))?;
            if !present.is_settled() {
                return Err(refused(
                    "a rotation is already in progress, and it cannot finish until every node is \
                     running",
                ));
            }
            let made = Arc::clone(&self.node.inner.cluster.keys)
                .on_disk(move |keys| keys.make(cluster))
                .await;
            let to = present.with_successor(made.map_err(RequestError::internal)?);
            match self
                .change_audited(&MetaWrite::SetAuthorities { from: Some(present), to })
                .await?
            {
                MetaReply::Done => {
                    // From now on, this node gives the new key to the others.
                    self.node.inner.cluster.follow_keys.catch_up().await;
                    Ok(())
                }
                MetaReply::Refused { .. } => Err(refused("a rotation was started concurrently")),
                other => Err(unexpected(&other)),
            }
        })
    }
}
