//! The steps that give a running cluster its CA, and that rotate the CA.
//!
//! Each step waits until every node has completed the previous one, including nodes that are
//! offline. A node can therefore always connect to the others when it returns.

use std::sync::Arc;

use breccia_meta::{MetaReply, MetaWrite};
use breccia_types::{AccessMode, Authorities, RequestError};

use super::Driver;
use super::look::Look;

impl Driver {
    /// Takes the next step of creating or rotating the CA. Returns whether there was one.
    pub(super) async fn renew_keys(&self, look: &Look) -> Result<bool, RequestError> {
        let state = &look.state;
        let (cluster, is_alone) = (state.id, state.members.len() == 1);
        let make = async |is_required| {
            let made = Arc::clone(&self.keys).on_disk(move |keys| keys.make(cluster)).await;
            let made = made.map_err(RequestError::internal)?;
            Ok::<_, RequestError>(Authorities::new(made, is_required))
        };
        let next = match &state.authorities {
            None if state.access == AccessMode::Open => None,
            None => Some(make(is_alone).await?),
            Some(present) => {
                let told = state.members.keys().map(|node| look.keys.get(node));
                let Some(told) = told.collect::<Option<Vec<_>>>() else { return Ok(false) };
                match present.without_lost(told.iter().copied()) {
                    Some(Some(without)) => Some(without),
                    // No member has the only key any more, so replacing it locks no node out.
                    Some(None) => {
                        tracing::warn!(
                            "the CA key is lost; creating a new CA, so clients need the new ca.pem"
                        );
                        Some(make(present.is_required).await?)
                    }
                    None => present.next(told.iter().copied()),
                }
            }
        };
        let Some(next) = next else { return Ok(false) };
        // A node that has registered since the members were listed has not reported its keys.
        self.meta.refresh().await?;
        if !self.cluster.state().is_some_and(|now| now.members.keys().eq(state.members.keys())) {
            return Ok(true);
        }
        let write = MetaWrite::SetAuthorities { from: state.authorities.clone(), to: next.clone() };
        if self.meta.change(&write).await? == MetaReply::Done {
            let Authorities { trusted, signing, is_required } = next;
            tracing::info!(trusted = trusted.len(), %signing, is_required, "the CA has changed");
        }
        Ok(true)
    }
}
