//! Ends the transactions that were under way when a majority was lost.
//!
//! The home of a transaction may have lost its decision with the end of its log. The remaining parts
//! are then aborted although others were applied, so the operator must learn of them.

use breccia_types::{NodeId, RequestError};

use super::Coordinator;
use super::protocol::{RecoveryRequest, RecoveryResponse};

impl Coordinator {
    /// Has the survivors resolve their parts, and describes those that were aborted.
    pub(super) async fn resolve_transactions(
        &self,
        survivors: Vec<NodeId>,
    ) -> Result<Vec<String>, RequestError> {
        let mut aborted = Vec::new();
        let requests = survivors.into_iter().map(|node| (node, RecoveryRequest::Transactions));
        for response in self.ask_survivors(requests.collect()).await? {
            if let RecoveryResponse::Transactions { aborted: parts } = response {
                aborted.extend(parts);
            }
        }
        aborted.sort_unstable();
        aborted.dedup();
        Ok(aborted)
    }
}
