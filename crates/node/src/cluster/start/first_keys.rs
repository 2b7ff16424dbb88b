//! How a starting node obtains the keys of its cluster.

use std::sync::Arc;
use std::time::Duration;

use breccia_tls::Invitation;
use breccia_transport::TcpTransport;

use super::{OpenError, Starting};
use crate::access::key_exchange::ask_for_first_keys;
use crate::cluster::join::{JOIN_WITHIN, JoinError};

impl Starting {
    /// Secures the transport with the node's stored keys, before any connection is made.
    pub(super) fn use_kept_keys(&self, tcp: Option<&TcpTransport>) -> Result<(), OpenError> {
        let state = self.cluster.state();
        let agreed = state.as_ref().and_then(|state| state.authorities.as_ref());
        if let Some(agreed) = agreed {
            self.keys.follow(agreed, None)?;
        }
        let is_required = match &state {
            Some(_) => agreed.is_some_and(|agreed| agreed.is_required),
            // The node may have stopped after it received the keys but before it joined.
            None => self.joining.invitation.is_some() || self.keys.used().is_some(),
        };
        let is_alone = state.as_ref().is_some_and(|state| state.members.len() == 1);
        if self.options.is_secured && !is_required && !is_alone {
            let error = if state.is_some() { JoinError::OpenCluster } else { JoinError::NoToken };
            return Err(error.into());
        }
        Ok(self.keys.secure(tcp, is_required || self.options.is_secured, Duration::ZERO)?)
    }

    /// Fetches the cluster's keys from the nodes named in the join token, unless this node already
    /// has them.
    pub(super) async fn get_keys(&self, tcp: &TcpTransport) -> Result<(), OpenError> {
        let state = self.cluster.state();
        let held = self.keys.told().held;
        let is_new = |invitation: &&Invitation| !held.contains(&invitation.authority);
        let Some(invitation) = self.joining.invitation.as_ref().filter(is_new) else {
            let needs_keys = state.is_some_and(|state| {
                state.members.len() > 1 && state.authorities.as_ref().is_some_and(|a| a.is_required)
            });
            if held.is_empty() && needs_keys {
                return Err(JoinError::KeysLost { path: self.keys.path() }.into());
            }
            return Ok(());
        };
        // The token that a member joined with may remain in its settings long after it expires.
        let can_do_without = state.is_some() && !held.is_empty();
        let within = if can_do_without { Duration::ZERO } else { JOIN_WITHIN };
        let given = match ask_for_first_keys(&self.member, &self.joining, invitation, within).await
        {
            Err(_) if can_do_without => return Ok(()),
            given => given?,
        };
        let begun = self.directory.as_ref().and_then(|directory| directory.cluster);
        if let Some(ours) = state.map(|state| state.id).or(begun)
            && ours != given.cluster()
        {
            let (ours, theirs) = (ours.to_string(), given.cluster().to_string());
            let address = self.joining.addresses.join(", ");
            return Err(JoinError::OtherCluster { ours, address, theirs }.into());
        }
        Arc::clone(&self.keys).on_disk(|keys| keys.adopt(given)).await?;
        Ok(self.keys.secure(Some(tcp), true, Duration::ZERO)?)
    }
}
